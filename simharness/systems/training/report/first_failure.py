"""Find and describe the first thing that went wrong in a training run.

A run *breaks* when it violates an invariant, which shows as a failing verdict. It *aborts* when it
cannot continue, for example because a *guard*, a sanity check inside the training code, detects an
impossible state. The terminal output and the HTML report both take their wording from here.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

import simharness as sim
from simharness.simulator.engine.records import EventRecord, Record
from simharness.simulator.scenario.assertions import Evidence, Verdict
from simharness.support.units import NS_PER_S
from simharness.systems.training.assertions import TRAINING_INVARIANTS
from simharness.systems.training.report.report_schema import Break, ReportedRun, RunAbort

_GUARD_RULE_PREFIX: Final = "training-guard-"

GUARD_ADVICE: Final = (
    "a guard of production's own stopped it: `simharness shrink` shrinks the file (of a sweep: by --emit) as it is; with "
    "`guards = false` for every peer in it the invariants judge the run"
)
INVARIANTS: Final = tuple(str(kind.__struct_config__.tag) for kind in TRAINING_INVARIANTS)
"""The names of the invariants. Reports number them from 1, in this order."""
_AFTER_ALL_EVENTS: Final = 1 << 63


class _Failure(NamedTuple):
    verdict: Verdict
    evidence: Evidence


def first_break(verdicts: Sequence[Verdict], events: Sequence[Record]) -> Break | None:
    """Return the earliest violation, if any. If one event fails several verdicts, the first is used.

    `events` must be the run's complete event log, because verdicts refer to events by their index.
    """
    failures = [_Failure(verdict, verdict.failing) for verdict in verdicts if verdict.failing]
    if not failures:
        return None
    verdict, evidence = min(
        failures, key=lambda failure: (failure.evidence.virtual_time_ns, _event_index(failure.evidence))
    )

    index = _event_index(evidence)
    record = events[index] if index < len(events) else None
    worker = "-"
    if record is not None and record.host_id:
        worker = record.host_id
    return Break(
        step=_step_number(record)
        if isinstance(record, EventRecord)
        else _next_uncommitted_step(events, evidence.virtual_time_ns),
        at_ns=evidence.virtual_time_ns,
        worker=worker,
        invariant=verdict.kind,
        note=verdict.note or "",
        reference=evidence.event_or_snapshot_ref,
    )


def _event_index(evidence: Evidence) -> int:
    """Return the index in a `<file>:<index>` reference. A violation by a missing event has no index."""
    return _AFTER_ALL_EVENTS if evidence.event_number is None else evidence.event_number


def _step_number(record: EventRecord) -> int:
    step = int(record.event.get("step", 0))
    if record.event.get("kind") == "TrainApply":
        # This event carries the number of the resulting state, and step k produces state k + 1.
        step -= 1
    return max(0, step)


def _next_uncommitted_step(events: Sequence[Record], at_ns: int) -> int:
    """Return the step that follows the last commit up to `at_ns`."""
    commits = [
        record.event["step"]
        for record in events
        if isinstance(record, EventRecord) and record.event["kind"] == "TrainCommit" and record.virtual_time_ns <= at_ns
    ]
    return int(commits[-1]) + 1 if commits else 0


def abort_of(run: sim.Run) -> RunAbort | None:
    """Return why and when a run was aborted, or None if it ended normally."""
    abort = run.abort
    if abort is None:
        return None
    return RunAbort(rule=abort.rule, host=abort.host_id, at_ns=run.termination.at_ns, detail=abort.detail)


def describe_abort(abort: RunAbort) -> str:
    """Describe an abort in one line."""
    where = "" if abort.host is None else f", at {abort.host}"
    return f"aborted at {abort.at_ns / NS_PER_S:.6f} s virtual{where}: {abort.rule}, {abort.detail}"


def when_it_fails(run: ReportedRun) -> str:
    """Describe a run's failure, for the comparison of loss curves with and without a weighting bug.

    Invariant 1 is expected to catch that bug, so it is also named if nothing failed.
    """
    if run.broken is None:
        return "invariant 1 stays silent" if run.aborted is None else describe_abort(run.aborted)
    kind = run.broken.invariant
    what = f"invariant {INVARIANTS.index(kind) + 1}" if kind in INVARIANTS else kind
    return f"{what} fails at step {run.broken.step}"


def advice_for(rules: Sequence[str]) -> str:
    """Given the rules that aborted some runs, return advice if one is a guard, or else an empty string."""
    return GUARD_ADVICE if any(rule.startswith(_GUARD_RULE_PREFIX) for rule in rules) else ""
