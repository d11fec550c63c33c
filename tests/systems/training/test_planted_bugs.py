"""The planted bugs of training. `simharness bugs --system training` searches for all of them."""

from collections.abc import Callable
from typing import Any, Final

import pytest

from simharness import NS_PER_MS, fault
from simharness.scenario import LinkRef
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.loader import loads
from simharness.systems.training.planted_bugs import SWEPT_BUGS, PlantedTrainingBug
from simharness.systems.training.report.first_failure import INVARIANTS
from simharness.systems.training.strategies import HUB
from tests.systems.training.handwritten_jobs import job_with, outage
from tests.systems.training.sweep_rows import runs_of

ALONE: Final = {
    "train_update_matches_reference": ("UNWEIGHTED_MEAN", "ps"),
    "train_replicas_identical": ("RECIPROCAL", "ring"),
    "train_sample_accounting": ("MARK_ALL_CONSUMED", "ps"),
    "train_step_order": ("OLD_CHECKPOINT", "ps"),
    "train_weights": ("REPORT_PLANNED", "ps"),
    "train_provenance": ("OLD_VIEW_PUSH", "ps"),
}
"""Invariant to a bug, with its strategy, that only this invariant finds."""


def delay_link(source: str, target: str, *, at_ms: int, floor_ms: int, duration_ms: int) -> fault.RelayBuffer:
    links = (LinkRef(source=source, target=target),)
    return fault.RelayBuffer(
        at_ns=at_ms * NS_PER_MS, links=links, floor_ns=floor_ms * NS_PER_MS, duration_ns=duration_ms * NS_PER_MS
    )


def chunk_tail_lost(**table: Any) -> Scenario:
    """Divide five parameters among four workers, so that rounding the chunk size down loses one."""
    return job_with("ring", workers=4, features=4, **table)


def old_view_push(**table: Any) -> Scenario:
    """Delay a gradient across a change of members (a view), while its batch and weights stay valid.

    w1 dies before step 6 opens at 240 ms, so the step waits until w1's lease expires. Meanwhile, messages
    from w0 to the hub take 62 ms, which is less than a lease. Its push for the old view thus arrives after
    the view change, but before its push for the new view.
    """
    faults: list[fault.Mutation] = [
        *outage("w1", 215, 400),
        delay_link("w0", HUB, at_ms=240, floor_ms=62, duration_ms=100),
    ]
    return job_with("ps", faults, workers=4, **table)


def stale_chunk(**table: Any) -> Scenario:
    """Deliver a chunk of the old ring into the same round of the new ring, with a matching size and index.

    w3 dies before step 6, so the ring waits until w3's lease expires. The chunk from w1 to w2 takes 57 ms
    and arrives after the view change. Its values are then wrong, because `reshard` gives w1 other samples.
    No other chunk is stale, since w0 is slow and has sent nothing yet. With two parameters, the chunk
    holds one number whether the ring has four members or three.
    """
    faults: list[fault.Mutation] = [
        *outage("w3", 215, 400),
        fault.PeerSlow(at_ns=235 * NS_PER_MS, peer="w0", factor_x100=1_500, duration_ns=20 * NS_PER_MS),
        delay_link("w1", "w2", at_ms=244, floor_ms=57, duration_ms=3),
    ]
    return job_with("ring", faults, workers=4, features=1, data_policy="reshard", **table)


DIRECTED: Final[dict[str, Callable[..., Scenario]]] = {
    "CHUNK_TAIL_LOST": chunk_tail_lost,
    "OLD_VIEW_PUSH": old_view_push,
    "STALE_CHUNK": stale_chunk,
}
"""Handwritten scenarios by bug. Each takes further `[training]` fields."""


def run_of(scenario: Scenario) -> Run:
    """Return the run of a scenario, which may be aborted."""
    return simulate(scenario, KINDS, catch_abort=True)


def failing_in(run: Run) -> tuple[str, ...]:
    """Return the kinds of the assertions that fail in a run, or that it was aborted."""
    return ("abort",) if run.abort else tuple([verdict.kind for verdict in run.verdicts if verdict.outcome == "Fail"])


def planted(name: str, strategy: str = "") -> PlantedTrainingBug:
    """Return a planted bug without the guards of production."""
    return next(bug for bug in SWEPT_BUGS if bug.name == name and strategy in ("", bug.strategy) and not bug.guards)


@pytest.mark.slow
@pytest.mark.parametrize("invariant", INVARIANTS)
def test_each_invariant_finds_a_bug_that_no_other_finds(invariant: str) -> None:
    """The other five invariants pass in the same run (section 18)."""
    bug = planted(*ALONE[invariant])
    runs = [run_of(DIRECTED[bug.name](bugs=[bug.name], guards=False))] if bug.name in DIRECTED else runs_of(bug)
    failing = next(kinds for kinds in map(failing_in, runs) if set(bug.found_by) & set(kinds))
    assert [kind for kind in failing if kind in INVARIANTS] == [invariant]


@pytest.mark.parametrize("name", DIRECTED)
def test_a_schedule_made_for_a_bug_finds_it(name: str) -> None:
    """With the guards of production it aborts or fails too. Without the bug it passes."""
    scenario = DIRECTED[name]
    assert set(failing_in(run_of(scenario(bugs=[name], guards=False)))) & set(planted(name).found_by)
    assert failing_in(run_of(scenario(bugs=[name])))
    assert failing_in(run_of(scenario())) == ()


@pytest.mark.slow
def test_a_bug_that_needs_no_fault_shrinks_to_none() -> None:
    """The shrunk scenario breaks the same invariant, and no other."""
    bug = planted("PAD_SHORT_BATCH", "ps")
    small = loads(bug.search(1).scenario, KINDS)
    assert (small.mutations, failing_in(run_of(small))) == ((), ("train_weights",))
