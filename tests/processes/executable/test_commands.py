"""Executables on the command line and in pytest, and their page."""

import errno
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest

from simharness.cli.main import main
from simharness.processes.executable.kind import KIND
from simharness.processes.executable.tracer_process import TracerProcess
from simharness.processes.tracer.abi.prctl import PR_SET_TSC
from simharness.processes.tracer.abi.ptrace import PTRACE_GETREGSET
from simharness.processes.tracer.abi.x86_64 import PTRACE_GETREGS
from simharness.processes.tracer.shared.installed import find_installed
from simharness.support.errors import OutsideError, UnavailableError
from tests.documents import block
from tests.processes.executable.sandboxes import Denial, run_command
from tests.processes.executable.support import needs, python, run, shell

PAGE = "docs/reference/executables.md"


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the working directory, with the files of the how-to."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(KIND, "traced", ())
    for file in ("numbers.sh", "shop.toml", "test_shop.py"):
        tmp_path.joinpath(file).write_text(block("docs/how-to/run_real_servers.md", "file", file).text, "utf-8")
    return tmp_path


def run_pytest(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pytest", "-rs", "--hypothesis-seed=0", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.slow
@needs("postgres", "initdb", "psql")
def test_the_postgresql_of_the_page_has_its_schema(project: Path) -> None:
    project.joinpath("schema.sql").write_text(
        "create table orders (\n  number int\n);\ninsert into orders values (7);\n"
    )
    (server,) = tomllib.loads(block(PAGE, "test", "postgres").text)["peers"]
    client = shell("sleep 1; psql -Atc 'select number from orders' postgresql://postgres@db/postgres")
    assert run({"db": server["kind_config"], "a": client}, seconds=2).printed() == ["7"]


def test_a_json_line_with_a_kind_is_an_event() -> None:
    """A kind of the simulator stays a printed line, and so does text that is no JSON."""
    lines = ['{"kind": "Paid", "amount": 1.5}', '{"kind": "Delivered"}', '{"kind": ']
    ran = run({"a": shell("; ".join(f"echo '{line}'" for line in lines))})
    assert ran.of("a", "Paid") == [{"kind": "Paid", "amount": {"$float": "1.5"}}]
    assert ran.printed() == lines[1:]


def test_a_missing_command_is_one_sentence(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """EX6."""
    assert main(["run", "--", "no-such-server"]) == 2
    assert "'no-such-server' of n1 is not installed. Install it" in capsys.readouterr().err
    assert not project.joinpath(".simharness", "programs").exists()


@pytest.mark.slow
@pytest.mark.parametrize("call", ["personality", "pidfd_getfd", "ptrace"])
def test_a_sandbox_that_denies_tracing_is_one_sentence(project: Path, call: str) -> None:
    """The default profile of Docker is such a seccomp filter."""
    done = run_command("run", "--", "true", denials=[Denial(call)])
    (line,) = done.stderr.splitlines()
    assert (done.returncode, call in line, "--security-opt seccomp=unconfined" in line) == (2, True, True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("denial", "name"),
    [
        (Denial("seccomp", errno.EINVAL), "seccomp"),
        (Denial("prctl", errno.EINVAL, (PR_SET_TSC,)), "PR_SET_TSC"),
        (Denial("ptrace", errno.EIO, (PTRACE_GETREGS, PTRACE_GETREGSET)), "ptrace"),
    ],
)
def test_an_emulated_processor_is_one_sentence(project: Path, denial: Denial, name: str) -> None:
    """QEMU and Rosetta fail in these ways. Without registers, the tracer would wait for ever."""
    done = run_command("run", "--", "true", denials=[denial])
    (line,) = done.stderr.splitlines()
    assert (done.returncode, f"need {name}" in line, "Rosetta" in line) == (2, True, True)


def test_another_system_is_one_sentence(monkeypatch: pytest.MonkeyPatch) -> None:
    """EX6."""
    monkeypatch.setattr(sys, "platform", "darwin")
    with pytest.raises(UnavailableError, match="Linux with an x86-64 or arm64 processor only"):
        TracerProcess()


@pytest.mark.slow
def test_pytest_skips_without_the_command(project: Path) -> None:
    """A property and a scenario file."""
    scenario = project / "shop.toml"
    header = "# reproduces: nothing\n# expected: pass-now\n# extends: none\n"
    scenario.write_text(header + scenario.read_text().replace("redis-server", "no-such-server"))
    done = run_pytest("test_shop.py", "shop.toml")
    assert (done.returncode, "2 skipped" in done.stdout, "is not installed" in done.stdout) == (0, True, True), (
        done.stdout
    )
    assert not project.joinpath(".simharness", "known").exists()


@pytest.mark.slow
def test_a_call_trace_changes_nothing(project: Path) -> None:
    """It has the virtual time of each call."""
    command = [sys.executable, "-m", "simharness", "run", "--peers=1", "--seconds=3"]
    plain, traced = (
        subprocess.run([*command, *more, "--", "sh", "-c", "sleep 2; date"], capture_output=True, text=True, check=True)
        for more in ([], ["--trace-calls=n1"])
    )
    assert traced.stdout == plain.stdout
    assert any(
        line.startswith("   2.0") and " n1 date[" in line and " write(1, " in line
        for line in traced.stderr.splitlines()
    )


def test_python_is_this_interpreter_under_any_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python3"))
    assert find_installed("python") == sys.executable


def test_a_replay_names_other_files(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """EX5."""
    scenario = project / "shop.toml"
    scenario.write_text(scenario.read_text().replace("redis-server", "true"))
    project.joinpath("numbers.sh").write_text("echo one")
    assert [main(["run", "shop.toml", "--out", "bundle"]), main(["replay", "bundle"])] == [0, 0]
    project.joinpath("numbers.sh").write_text("echo  one")
    assert main(["replay", "bundle"]) == 1
    assert "an executable or its files changed" in capsys.readouterr().out


def test_setup_runs_once_and_in_the_past(project: Path) -> None:
    """Its result is cached until a command or a file changes. Each run begins with that result."""
    setup = [["sh", "-c", "date +%F > made; cat seed >> made"]]
    project.joinpath("seed").write_text("one\n")
    peers = {"a": shell("cat made; echo more >> made", setup=setup, files={"seed": "seed"})}
    assert [run(peers).printed() for _ in range(2)] == [["2025-12-31", "one"]] * 2
    project.joinpath("seed").write_text("two\n")
    assert run(peers).printed() == ["2025-12-31", "two"]
    assert len(list(project.glob(".simharness/setup/*/"))) == 1


def test_setup_gives_one_digest_for_any_search_path(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Pytest adds the directory of the tests, and `simharness replay` does not."""
    peers = {"a": shell("cat made", setup=[["sh", "-c", "echo 1 > made"]])}
    first = run(peers).digest
    monkeypatch.syspath_prepend(project / "tests")
    assert run(peers).digest == first


def test_setup_runs_again_if_a_file_that_it_reads_changes(project: Path) -> None:
    """Also if a directory that it lists gets a file, as one with migrations does, or if it no longer tolerates a failure."""
    steps = project / "steps"
    steps.mkdir()
    peers = {"a": shell("cat made", setup=[["sh", "-c", f"cat {steps}/* > made"]])}
    for name, text, made in (("1", "a", ["a"]), ("1", "bb", ["bb"]), ("2", "c", ["bb", "c"])):
        steps.joinpath(name).write_text(f"{text}\n")
        assert run(peers).printed() == made
    run({"a": shell("true", setup=[["false"]], tolerate=["exit status 1"])})
    with pytest.raises(OutsideError, match="exit status 1"):
        run({"a": shell("true", setup=[["false"]])})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("config", "signature"),
    [
        (python("-c", "import atexit; atexit.register(lambda: 1 / 0)"), "ZeroDivisionError at <command>:1"),
        (
            python("-c", "import atexit, os; atexit.register(os._exit, 7); int('')", tolerate=["ValueError"]),
            "exit status 7",
        ),
    ],
)
def test_a_late_failure_is_seen(config: dict[str, Any], signature: str) -> None:
    """In the code of `-c`, and after a tolerated error."""
    assert [event["signature"] for event in run({"a": config}).of("a", "ProgramFailed")] == [signature]


@pytest.mark.slow
@pytest.mark.usefixtures("project")
def test_an_absolute_link_from_setup_leads_to_the_own_disk() -> None:
    peer = shell("echo $PEER >d/link; cat file", setup=[["sh", "-c", "mkdir d; touch file; ln -s /peer/file d/link"]])
    ran = run({"a": peer, "b": peer})
    assert (ran.printed("a"), ran.printed("b")) == (["a"], ["b"])
