"""A saved failure outlives edits of the code. It must not pass, or count as the known bug, for another reason."""

import re
from pathlib import Path

import pytest

import simharness as sim
from simharness.cli.main import main
from tests.stateful.running import project, run_pytest

_CODE = """
import logging, time

def main():
    time.sleep(0.9)
    logging.info({"kind": "Began"})
    start = time.monotonic()
    time.sleep(0.048)
    time.sleep(0.001)
    assert time.monotonic() - start < 0.05
"""
_SCENARIO = """
name = "late"
seed = 0
duration_ns = 9_000_000_000
peers = [{ id = "a", kind = "program" }]
default_link = { latency_ns = 1_000_000, bandwidth_bps = 1_000_000 }
program = { entry = "late:main" }
mutations = [{ kind = "peer_pause", peer = "a", duration_ns = 98_000_000, after = { event = "Began", delay_ns = 1 } }]
"""
_HEADER = "# reproduces: x\n# expected: {}\n# extends: none\n"
_ECHO = """
name = "echo"
seed = 0
duration_ns = 1
peers = [{ id = "a", kind = "echo" }]
default_tick = { period_ns = 1_000_000 }
default_link = { latency_ns = 1_000_000, bandwidth_bps = 1_000_000 }
"""


def outcomes(text: str) -> dict[str, str]:
    return {name: word for word, name in re.findall(r"^([A-Z]+) scenarios/(\w+)\.toml", text, re.MULTILINE)}


@pytest.mark.slow
def test_a_shrunk_file_after_edits_of_the_code(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A shrunk file expects its own failure, and is Inconclusive if the event behind its fault is gone."""
    fixed = _CODE.replace("< 0.05", "< 5")
    edits = {
        "same": (_CODE, "fail-until-fix", "XFAIL"),
        "moved": ("\n\n" + _CODE, "fail-until-fix", "XFAIL"),
        "later": (_CODE.replace("0.9", "1.4"), "pass-now", "FAILED"),
        "renamed": (_CODE.replace("Began", "Started"), "pass-now", "FAILED"),
        "unclear": (_CODE.replace("Began", "Started"), "fail-until-fix", "FAILED"),
        "typo": (_CODE.replace("time.sleep(0.001)", "time.slep(0.001)"), "fail-until-fix", "FAILED"),
        "other": (_CODE.replace("time.sleep(0.001)", "assert not start"), "fail-until-fix", "FAILED"),
        "fixed": (fixed, "pass-now", "PASSED"),
    }
    monkeypatch.chdir(project(tmp_path, late=_CODE))
    monkeypatch.syspath_prepend(tmp_path)
    Path("found.toml").write_text(_SCENARIO)
    assert main(["shrink", "found.toml", "--out", "shrunk.toml"]) == 0
    assert sim.load("shrunk.toml").duration_ns == 2_000_000_000
    assert "\n# effects: peer_pause\n" in Path("shrunk.toml").read_text()
    Path("scenarios").mkdir()
    for name, (code, expected, _) in edits.items():
        Path(f"late_{name}.py").write_text(code)
        text = re.sub(r"late(?=:main|\.py)", f"late_{name}", Path("shrunk.toml").read_text())
        Path(f"scenarios/{name}.toml").write_text(text.replace("fail-until-fix", expected))
    text = run_pytest(tmp_path, "-q", "-rA", "-o", "simharness_scenarios=scenarios", "scenarios").stdout
    assert outcomes(text) == {name: outcome for name, (_, _, outcome) in edits.items()}, text
    assert "Inconclusive a1 test_applies: the fault after `Began` (number 1) did not occur" in text
    assert "write `# failure: AssertionError at late_other.py: assert not start` in the header" in text
    assert "change the line to" not in text


@pytest.mark.slow
def test_files_that_judge_nothing(tmp_path: Path) -> None:
    """A scenario file that judges nothing does not pass."""
    folder = project(tmp_path).joinpath("scenarios")
    folder.mkdir()
    folder.joinpath("empty.toml").write_text(_HEADER.format("pass-now") + _ECHO)
    folder.joinpath("abort.toml").write_text(_HEADER.format("pass-now\n# failure: abort host-raised") + _ECHO)
    folder.joinpath("needs.toml").write_text(_HEADER.format("pass-now\n# requires: no-such-package") + _ECHO)
    text = run_pytest(tmp_path, "-q", "-rA", "-o", "simharness_scenarios=scenarios", "--sim-no-skip").stdout
    assert outcomes(text) == {"empty": "FAILED", "abort": "PASSED", "needs": "FAILED"}, text
    assert "it has no assertions" in text
    assert "needs no-such-package (--sim-no-skip forbids a skip)" in text
    done = run_pytest(tmp_path, "-o", "simharness_scenarios=scenario")
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "scenario does not exist" in done.stderr


_NEEDS_A_PACKAGE = """
import pytest
import simharness as sim

@sim.test(sim.system(api=sim.service("python -m http.server 8000", ready=8000)))
def test_needs(world):
    pytest.importorskip("no_such_package")
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "code", "said"), [((), 0, "SKIPPED [1] test_needs.py:5"), (("--sim-no-skip",), 1, "forbids a skip")]
)
def test_a_service_test_that_lacks_a_package(tmp_path: Path, options: tuple[str, ...], code: int, said: str) -> None:
    done = run_pytest(project(tmp_path, test_needs=_NEEDS_A_PACKAGE), "-q", "-rs", *options)
    assert (done.returncode, said in done.stdout) == (code, True), done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("-n", "2")])
def test_the_summary_says_why_a_test_was_skipped(tmp_path: Path, options: tuple[str, ...]) -> None:
    test = "import simharness as sim\ndef test_it():\n    raise sim.extension.UnavailableError('install pyton')"
    done = run_pytest(project(tmp_path, test_needs=test), "-q", *options)
    assert "simharness: skipped: install pyton" in done.stdout.splitlines()


@pytest.mark.parametrize(("required", "code"), [("no-such-package", 2), ("pytest==1", 0)])
def test_run_names_an_unmet_requirement(required: str, code: int, tmp_path: Path, capsys) -> None:
    """S25."""
    (file := tmp_path / "needs.toml").write_text(f"# requires: {required}\n{_ECHO}")
    assert main(["run", str(file), "--out", str(tmp_path / "bundle")]) == code
    assert f"needs {required}" in "".join(capsys.readouterr())
