"""A search that ends too early says so. It gives neither a Fail nor a Pass."""

from pathlib import Path

import pytest

from simharness.report.vacuity_text import describe_missed_goals
from simharness.search.coverage.goals import EFFECT, INJECTED, Goals
from tests.optional_packages import needs_packages
from tests.stateful.running import project, run_pytest

_ENDLESS = """
import time
import simharness as sim
from simharness.search import loop as search

search.GRACE_SECONDS = 0
system = sim.system(api=sim.service("python api.py", ready="up", max_busy_calls=10**12), timeout_seconds=3000)

@sim.test(system)
def test_waits(world):
    time.sleep(2000)
"""


@pytest.mark.parametrize(
    "goals",
    [
        {EFFECT: False},
        *[
            pytest.param({EFFECT: has_effect, INJECTED: False}, marks=needs_packages("services"))
            for has_effect in (True, False)
        ],
    ],
)
def test_few_examples_without_a_fault_blame_the_search(goals: Goals) -> None:
    [line] = describe_missed_goals(goals, 2)
    assert line.startswith("the search was too short for any fault to have an effect: 2 examples.")
    assert describe_missed_goals(goals, 100)[0].startswith("no fault")


@pytest.mark.slow
def test_an_example_that_overruns_the_time_gets_no_verdict(tmp_path: Path) -> None:
    project(tmp_path, test_x=_ENDLESS, api="import time\nprint('up')\nwhile True: time.sleep(0.0001)")
    done = run_pytest(tmp_path, "--sim-seconds=1")
    assert (done.returncode, "too short: no example finished" in done.stdout) == (1, True), done.stdout
    assert "the last example was stopped without a verdict" in done.stdout
    assert not list(tmp_path.glob(".simharness/**/*.toml"))


_REJECTS = """
import simharness as sim
from hypothesis import assume, strategies as st
from simharness.pytest_plugin.progress import TerminalObserver

TerminalObserver.stopwatch = lambda _, seconds: lambda: seconds == 1  # the time is up, but not its grace

@sim.test(sim.system(api=sim.service("python api.py", ready="up")), number=st.integers(0, 2))
def test_rejects(world, number):
    assume(False)
"""


@pytest.mark.slow
def test_the_time_also_ends_a_search_whose_examples_are_rejected(tmp_path: Path) -> None:
    project(tmp_path, test_x=_REJECTS, api="import time\nprint('up')\ntime.sleep(999)")
    done = run_pytest(tmp_path, "--sim-seconds=1")
    assert (done.returncode, "too short: no example finished" in done.stdout) == (1, True), done.stdout
