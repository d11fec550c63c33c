"""Each benchmark runs at its smallest size; nothing is said here about time."""

import pytest
from msgspec.structs import replace

from simharness.systems.swim.config import Bug
from tests.benchmarks.__main__ import BENCHMARKS
from tests.benchmarks.false_deaths import disturbed, mistakes
from tests.benchmarks.measuring import Scale
from tests.benchmarks.textbook.outcomes import Cause, Failure, Outcome, Search, Variant, outcome_of


@pytest.mark.slow
def test_false_deaths_are_counted() -> None:
    """A node that does not ping a suspect before it declares it Dead has some. The current one has none under the same faults."""
    assert mistakes(disturbed(0, (Bug.DEAD_WITHOUT_ASKING,))).false_deaths
    assert mistakes(disturbed(0)) == ([], [])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1990, 2156, 2816])
def test_an_outage_after_a_lost_probe_buries_no_peer(seed: int) -> None:
    """A probe fails by loss, the peer is heard, and then an outage of less than a suspicion begins. It outlasted the last calls."""
    assert mistakes(disturbed(seed)) == ([], [])


def test_missed_deaths_are_counted() -> None:
    """No peer knows of the death if the run ends with the last fault."""
    scenario = disturbed(1, episodes=1)
    assert mistakes(scenario) == ([], [])
    cut_short = replace(scenario, duration_ns=scenario.mutations[-1].at_ns)
    assert len(mistakes(cut_short).missed_deaths) == len(scenario.peers) - 1


@pytest.mark.parametrize(
    ("exit_status", "verdict", "trials_run", "causes", "of_bug", "of_twin"),
    [
        (0, "Pass", 9, [], Outcome.MISSED, Outcome.GREEN),
        (0, "Pass", 8, [], Outcome.INCOMPLETE, Outcome.INCOMPLETE),
        (1, "Pass", 9, [], Outcome.ERROR, Outcome.ERROR),
        (1, "Fail", 9, [Cause.FAULT, Cause.RACE], Outcome.FOUND, Outcome.RACE_ALARM),
        (1, "Fail", 9, [Cause.FAULT], Outcome.FOUND, Outcome.FAULT_ALARM),
        (1, "Fail", 8, [Cause.FAULT], Outcome.FOUND, Outcome.INCOMPLETE),
        (1, "Fail", 0, [Cause.BASELINE], Outcome.ERROR, Outcome.ERROR),
        (1, "Fail", 9, [Cause.SIMULATOR], Outcome.ERROR, Outcome.ERROR),
        (1, "Inconclusive", 0, [], Outcome.INCONCLUSIVE, Outcome.INCONCLUSIVE),
        (1, "Unfinished", 0, [], Outcome.ERROR, Outcome.ERROR),
    ],
)
def test_textbook_outcomes(exit_status, verdict, trials_run, causes, of_bug, of_twin) -> None:
    """Only a finding of a trial counts as found, and only a Pass of the whole list as green."""
    failures = [Failure(cause, "headline") for cause in causes]
    search = Search(exit_status, verdict, trials_run, trials_listed=9, failures=failures)
    assert outcome_of(Variant.BUG, search) is of_bug
    assert outcome_of(Variant.TWIN, search) is of_twin


@pytest.mark.parametrize("name", BENCHMARKS)
@pytest.mark.slow
def test_a_benchmark_runs(name: str) -> None:
    """It measures something, and says what. The comparison with SimPy needs the extra `bench`."""
    if name == "engine":
        pytest.importorskip("simpy")
    rows = BENCHMARKS[name](Scale(tiny=True))
    assert rows
    assert all(row.what and row.measured for row in rows)
