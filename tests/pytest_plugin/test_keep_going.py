"""A search goes on after a failure, and reports each distinct one."""

import json
import re
from pathlib import Path

import pytest

from tests.stateful.running import project, run_pytest

_TWO_BUGS = """
import signal
import pytest
from hypothesis import strategies as st
from hypothesis.stateful import initialize
import simharness as sim

class Host:
    def __init__(self, context): pass
    def start(self, now_ns): return []
    def recv(self, message, now_ns): return []

KIND = sim.JsonKind("test_two:KIND", Host)

class TwoBugs(sim.SimulationMachine):
    scenarios, faults = sim.meshes(KIND, peers=1), sim.faults(sim.fault.Restart)
    max_duration_ms, max_examples = 100, 15

    @initialize(number=st.integers(0, 2))
    def holds(self, number):
        stats = sim.search.session_options.current().stats(self.name)
        if 2 in stats.failures and stats.counts.examples > stats.failures[2].discovery.examples:
            {after_both}
        assert number != 0, "frequent"
        assert number != 1, "rare"
"""


def session(directory: Path, *options: str, after_both: str = "pass", more: str = "") -> tuple[int, str]:
    project(directory, test_two=_TWO_BUGS.format(after_both=after_both) + more)
    done = run_pytest(directory, "-q", "--hypothesis-seed=1", *options, env={"PYTHONHASHSEED": "0"})
    return done.returncode, done.stdout


def records(directory: Path) -> int:
    (path,) = directory.glob(".simharness/known/*")
    return len(json.loads(path.read_bytes()))


@pytest.mark.slow
@pytest.mark.nightly
def test_each_distinct_failure_has_its_files_and_its_record(tmp_path: Path) -> None:
    """The skip that follows them hides neither. Later sessions replay them, and add no record."""
    code, text = session(tmp_path, "--sim-keep-going", after_both="pytest.skip()")
    assert (code, "2 distinct failures" in text, records(tmp_path)) == (1, True, 2), text
    folders = re.findall(r"^       (\.simharness/failures/\S+)$", text, re.MULTILINE)
    headers = [tmp_path.joinpath(folder, "scenario.toml").read_text("utf-8") for folder in folders]
    assert sorted(re.findall(r"# failure: .*number != (\d)", "".join(headers))) == ["0", "1"]
    assert all(tmp_path.joinpath(folder, "view.html").exists() for folder in folders)
    assert re.search(
        r"replay: +pytest .* --sim-keep-going", tmp_path.joinpath(folders[0], "report.md").read_text("utf-8")
    )
    for options, count in ((["--sim-keep-going"], 2), ([], 1)):
        code, text = session(tmp_path, *options)
        assert (code, text.count("\nknown:    found earlier"), records(tmp_path)) == (1, count, 2), text


@pytest.mark.slow
def test_a_missing_command_hides_no_earlier_failure(tmp_path: Path) -> None:
    missing = "raise sim.support.errors.UnavailableError('no server')"
    code, text = session(tmp_path, "--sim-keep-going", "--sim-shrink-seconds=0", after_both=missing)
    assert (code, "2 distinct failures" in text, "ended early: no server" in text) == (1, True, True), text


@pytest.mark.slow
def test_ctrl_c_reports_all_failures_so_far(tmp_path: Path) -> None:
    code, text = session(tmp_path, "--sim-keep-going", after_both="signal.raise_signal(signal.SIGINT)")
    assert (code, "Error: frequent" in text, "Error: rare" in text, records(tmp_path)) == (2, True, True, 2), text


@pytest.mark.slow
def test_an_expected_failure_does_not_end_the_first_search(tmp_path: Path) -> None:
    marker = "pytest.mark.xfail(raises=pytest.RaisesExc(AssertionError, match='^frequent'))(TwoBugs)"
    code, text = session(tmp_path, more=marker)
    assert (code, "Error: rare" in text, "Error: frequent" in text, records(tmp_path)) == (1, True, False, 2), text


@pytest.mark.slow
def test_a_failure_does_not_shrink_to_an_expected_one(tmp_path: Path) -> None:
    """Both messages come from one `assert`, so they have one signature."""
    test = """
import pytest
from hypothesis import strategies as st
import simharness as sim

@pytest.mark.xfail(raises=pytest.RaisesExc(AssertionError, match="^known"))
@sim.test(number=st.integers(0, 1000))
def test_small(number):
    assert number == 0, "known" if number < 3 else "other"
"""
    done = run_pytest(project(tmp_path, test_small=test), "-q", "--hypothesis-seed=1", "--sim-examples=3")
    assert (done.returncode, "Error: other" in done.stdout) == (1, True), done.stdout
    (file,) = tmp_path.glob(".simharness/failures/*/scenario.toml")
    assert "# reproduces: AssertionError: other" in file.read_text("utf-8")
