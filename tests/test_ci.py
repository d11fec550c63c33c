"""The scripts of continuous integration parse; with stand-ins they run commands that exist, and see a difference."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from properties.real.entries import read_entries
from simharness.cli.main import build_parser
from tests.benchmarks import presets
from tests.documents import ROOT, block

SCRIPTS: Final = sorted(path for path in ROOT.joinpath(".ci").iterdir() if path.is_file())
WORKFLOWS: Final = sorted(ROOT.glob(".github/workflows/*.yml"))
STAND_IN: Final = """#!/bin/sh
line=$(printf "'%s' " "${0##*/}" "$@" | tr '\\n' ' ')
echo "$line" >> "$PLAYED"
if test "$1 $2" = "-m venv"; then mkdir -p "$4/bin" && ln -sf "$0" "$4/bin/pip"; fi
case "${0##*/} $WRONG $PATH" in
    "pytest skips "*) echo "3 skipped in 0.1s" ;;
    "pytest "*) echo "3 passed in 0.1s" ;;
    "simharness digest "*/.venv-ci/3.12/*) echo '{"digest": "bad"}' ;;
    *) echo '{"digest": "900d"}' ;;
esac
test "${0##*/}" != "$WRONG"
"""
VERSIONS: Final = ("3.11", "3.12", "3.13", "3.14")
TOOLS: Final = ("python", "python3", "pytest", "simharness", "ruff", "uv", "cmp", "apt-get", "sudo", "conda")


class Played:
    """One run of a script in which every program only records its call.

    `wrong` is a program that fails, `skips` if pytest skips all tests, or `digest` if Python 3.12 gives another digest.
    """

    def __init__(self, root: Path, script: str, *arguments: str, wrong: str = "none") -> None:
        programs = root.joinpath("bin")
        programs.mkdir()
        shutil.copytree(ROOT.joinpath(".ci"), root.joinpath(".ci"))
        for name in ("tests", "pyproject.toml"):
            root.joinpath(name).symlink_to(ROOT.joinpath(name))
        tools = [programs / tool for tool in (*TOOLS, *(f"python{version}" for version in VERSIONS))]
        for place in (*tools, root / ".ci/arm64"):
            place.write_text(STAND_IN, encoding="utf-8")
            place.chmod(0o755)
        played = root.joinpath("played")
        played.touch()
        surroundings = {
            "PATH": f"{programs}{os.pathsep}/usr/bin{os.pathsep}/bin",
            "PLAYED": str(played),
            "WRONG": wrong,
        }
        self.outcome = subprocess.run(
            [root / ".ci" / script, *arguments], env=surroundings, check=False, capture_output=True, text=True
        )
        self.commands = [shlex.split(line) for line in played.read_text(encoding="utf-8").splitlines()]

    def of(self, program: str) -> list[list[str]]:
        """Return the arguments of every call of a program."""
        return [words for name, *words in self.commands if name == program]


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.name)
def test_a_script_parses(script: Path) -> None:
    """`bash -n` reads it to the end; what is run by its name may be run."""
    assert subprocess.run(["bash", "-n", str(script)], check=False).returncode == 0
    assert os.access(script, os.X_OK) == script.read_text(encoding="utf-8").startswith("#!")


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.name)
def test_a_script_names_commands_that_exist(script: Path) -> None:
    """Each literal call of the command line is one that its parser takes; each path below properties/ or tests/ is there."""
    text = re.sub(r"\$\w+|\$\(+[^)\n]*\)+", "1", script.read_text(encoding="utf-8"))
    for line in re.findall(r"^ *simharness ([^|\n]*)", text, re.MULTILINE):
        build_parser(words := shlex.split(line)).parse_args(words)
    for path in re.findall(r"\b(?:properties|tests|scenarios)/[\w./]*", text):
        assert ROOT.joinpath(path).exists(), path


def test_the_workflows_call_each_script() -> None:
    called = {name for path in WORKFLOWS for name in re.findall(r"run: \.ci/(\w+)", path.read_text("utf-8"))}
    nightly = ROOT.joinpath(".github/workflows/nightly.yml").read_text("utf-8")
    assert 'run: .ci/"$LANE" "$JOB"' in nightly
    called.update(re.search(r"options: \[(.*)\]", nightly)[1].split(", "))
    assert called == {"run", "docs", "package", "nightly", "on_demand", "arm64"}
    assert called <= {script.name for script in SCRIPTS}


@pytest.mark.skipif(shutil.which("actionlint") is None, reason="needs actionlint")
def test_actionlint_accepts_the_workflows(tmp_path: Path) -> None:
    """Ours, and the one that the documentation shows."""
    shown = tmp_path / "simulate.yml"
    shown.write_text(block("docs/how-to/run_in_ci.md", "workflow", shown.name).text, "utf-8")
    subprocess.run(["actionlint", shown, *WORKFLOWS], check=True)


@pytest.mark.parametrize(
    ("user", "tools", "callers"),
    [(0, ["apt-get"], ["apt-get"] * 2), (1001, ["apt-get", "sudo"], ["sudo"] * 2), (1001, ["apt-get"], [])],
)
def test_packages_are_installed_as_root_or_through_sudo(
    user: int, tools: list[str], callers: list[str], tmp_path: Path
) -> None:
    """Without either, the error names the package."""
    for name, command in {"id": f"echo {user}", **{tool: f'echo {tool} "$@"' for tool in tools}}.items():
        tmp_path.joinpath(name).write_text(f"#!/bin/sh\n{command}\n", encoding="utf-8")
        tmp_path.joinpath(name).chmod(0o755)
    tmp_path.joinpath("env").symlink_to("/usr/bin/env")
    script = f"set -euo pipefail; PATH={tmp_path}; . .ci/environment; install_packages chromium"
    done = subprocess.run(["bash", "-c", script], cwd=ROOT, check=False, capture_output=True, text=True)
    assert [line.split()[0] for line in done.stdout.splitlines()] == callers
    assert (done.returncode, "chromium" in done.stdout + done.stderr) == (0 if callers else 1, True)


@pytest.mark.parametrize(
    ("functions", "code", "output"),
    [("good good", 0, "ok\nok\n"), ("bad good", 1, "begun\nok\n"), ("good bad", 1, "ok\nbegun\n")],
)
def test_two_commands_that_run_together_must_both_pass(functions: str, code: int, output: str) -> None:
    definitions = "good() { echo ok; }; bad() { echo begun; false; echo ended; }"
    script = f"set -euo pipefail; . .ci/environment; {definitions}; together {functions}"
    done = subprocess.run(["bash", "-c", script], cwd=ROOT, check=False, capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (code, output)


def play_all_jobs(root: Path, script: str) -> Played:
    """Play a whole lane, and check that each command parses and each test path exists."""
    lane = Played(root, script)
    assert lane.outcome.returncode == 0, lane.outcome.stderr
    assert lane.outcome.stdout.endswith("== all good\n")
    for words in lane.of("simharness"):
        build_parser(words).parse_args(words)
    for words in lane.of("pytest"):
        paths = [word.partition("::")[0] for word in words if word.startswith(("tests/", "properties/", "examples/"))]
        assert {ROOT.joinpath(path).exists() for path in paths} == {True}, words
    return lane


def selected_markers(lane: Played) -> set[str]:
    return {words[words.index("-m") + 1] for words in lane.of("pytest") if "-m" in words}


@pytest.mark.slow
def test_a_night_runs_the_long_tests_and_every_python(tmp_path: Path) -> None:
    night = play_all_jobs(tmp_path, "nightly")
    assert selected_markers(night) == {"", "nightly"}
    for version in VERSIONS:
        assert version == "3.11" or f"Python {version}" in night.outcome.stdout
        assert ["-m", "venv", "--clear", f"{tmp_path}/.venv-ci/{version}"] in night.of(f"python{version}")


@pytest.mark.slow
def test_the_on_demand_jobs_cover_every_seed_bug_and_preset(tmp_path: Path) -> None:
    lane = play_all_jobs(tmp_path, "on_demand")
    asked = [build_parser(words).parse_args(words) for words in lane.of("simharness")]
    sweeps = [args for args in asked if args.command == "sweep"]
    covered = [(args.target, args.seeds, args.option) for args in sweeps if args.fail_unreached and args.twice]
    assert covered == [("supervisor", f"{first}..{first + 12_500}", []) for first in range(0, 50_000, 12_500)]
    planted = subprocess.check_output([sys.executable, "-m", "simharness", "bugs", "--list"], text=True)
    assert {args.system for args in asked if args.command == "bugs"} == {
        line.split()[0] for line in planted.splitlines()
    }
    assert re.findall(r"== presets-(\w+):", lane.outcome.stdout) == [*presets.NAMES]
    assert "training" in [args.target for args in sweeps]
    assert selected_markers(lane) == {""}
    assert ["lowest-direct" in words for words in lane.of("uv")] == [True] * 3


def list_steps(script: str, *names: str) -> list[str]:
    output = subprocess.check_output([ROOT / ".ci" / script, "--list", *names], text=True)
    return [line.split()[0] for line in output.splitlines()]


def test_a_night_has_fewer_than_thirty_jobs() -> None:
    """Benchmarks and the long checks of finished parts belong in `.ci/on_demand`."""
    assert len(list_steps("nightly")) < 30


def test_each_entry_with_an_accepted_file_has_a_nightly_job() -> None:
    needed = {f"all_patches-{name}" for name, entry in read_entries().items() if entry.tests_with_accepted_file()}
    assert needed <= set(list_steps("nightly"))


def test_names_narrow_the_list() -> None:
    """The workflow builds its matrix this way."""
    assert list_steps("on_demand", "oldest", "torch") == [
        "oldest-core",
        "oldest-programs",
        "oldest-executables",
        "torch",
    ]


def test_a_lane_goes_on_after_another_digest(tmp_path: Path) -> None:
    """The step ends at once and names the cause. The next step runs at the asked size, and reuses an environment."""
    lane = Played(tmp_path, "nightly", "--percent", "1", "pythons-3.12-core", "pythons-3.13-core", wrong="digest")
    assert lane.outcome.returncode == 1
    assert "Python 3.12 changes what a run does" in lane.outcome.stderr
    assert lane.outcome.stdout.endswith("== failed: pythons-3.12-core\n")
    assert lane.of("simharness")[3:] == [["sweep", "supervisor", "--seeds", "0..10", "--json"]]
    assert len(lane.of("pytest")) == 1
    assert len(lane.of("pip")) == 3


@pytest.mark.parametrize("wrong", ["skips", "pytest"])
def test_a_job_fails_unless_its_tests_pass(wrong: str, tmp_path: Path) -> None:
    job = Played(tmp_path, "nightly", "long_tests-core", wrong=wrong).outcome
    assert job.returncode == 1
    assert ("no test has passed" in job.stderr) == (wrong == "skips")


@pytest.mark.parametrize(
    ("wrong", "code", "result"), [("none", 0, "passed"), ("python3.13", 1, "FAILED with exit code 1")]
)
def test_a_job_ends_with_its_result(wrong: str, code: int, result: str, tmp_path: Path) -> None:
    """A missing Python fails the job."""
    job = Played(tmp_path, "nightly", "--percent", "7", "pythons-3.13-core", wrong=wrong).outcome
    assert job.returncode == code
    assert re.fullmatch(rf"pythons-3.13-core +commit \S+ +size +7 % +\d+ s +{result}", job.stdout.splitlines()[-1])


def test_a_name_selects_its_parts_which_cover_all_tests(tmp_path: Path) -> None:
    calls = Played(tmp_path, "on_demand", "--percent", "1", "oldest").of("pytest")
    core, programs, executables = (words[3:] for words in calls)
    without_executables = [f"--ignore={path}" for path in executables]
    folders = [word for word in programs if not word.startswith("--")]
    assert programs == [*without_executables, *folders]
    assert core == [*(f"--ignore={path}" for path in folders), *without_executables, "tests/"]


@pytest.mark.parametrize(
    ("script", "job", "installer"), [("nightly", "pythons-3.13", "pip"), ("on_demand", "oldest", "uv")]
)
def test_executables_get_the_extra_for_servers(script: str, job: str, installer: str, tmp_path: Path) -> None:
    """Without it, the tests of real Python servers skip, and the job still passes."""
    calls = Played(tmp_path, script, f"{job}-executables").of(installer)
    assert "servers" in calls[-1][-1]


def test_a_run_ends_at_the_first_command_that_fails(tmp_path: Path) -> None:
    """Also if it is not the last command of its step."""
    run = Played(tmp_path, "run", wrong="ruff")
    assert (run.outcome.returncode, run.commands[-1]) == (1, ["ruff", "check", "."])


def test_an_unknown_step_is_refused_before_any_step_runs(tmp_path: Path) -> None:
    run = Played(tmp_path, "run", "lint", "lnit")
    assert (run.outcome.returncode, run.commands) == (2, [])
    assert "lnit: no such step" in run.outcome.stderr


@pytest.mark.parametrize("script", ["run", "nightly", "on_demand"])
def test_each_step_is_listed(script: str, tmp_path: Path) -> None:
    """A full run would leave out a function that is not declared as a step."""
    listed = [line.split()[0] for line in Played(tmp_path, script, "--list").outcome.stdout.splitlines()]
    assert [*dict.fromkeys(name.partition("-")[0] for name in listed)] == re.findall(
        r"^step_(\w+)\(\)", ROOT.joinpath(".ci", script).read_text("utf-8"), re.MULTILINE
    )
