"""When, where and why a run broke or was stopped: one reading of verdicts and aborts, for rows, scenarios, traces and pages."""

from collections.abc import Sequence
from typing import Final

import simharness as sim
from simharness.simulator.engine.records import EventRecord, Record
from simharness.simulator.scenario.assertions import Evidence, Verdict
from simharness.support.units import NS_PER_S
from simharness.systems.training.assertions import TRAINING_INVARIANTS
from simharness.systems.training.report.report_schema import Break, ReportedRun, RunAbort

GUARD: Final = "training-guard-"
"""The start of an abort's rule if a guard of production raised it (ruling G8)."""

GUARD_ADVICE: Final = (
    "a guard of production's own stopped it: `simharness shrink` shrinks the file (of a sweep: by --emit) as it is; with "
    "`guards = false` for every peer in it the invariants judge the run"
)
INVARIANTS: Final = tuple([str(kind.__struct_config__.tag) for kind in TRAINING_INVARIANTS])
_FAR: Final = 1 << 63


def first_break(verdicts: Sequence[Verdict], events: Sequence[Record]) -> Break | None:
    """Return the earliest violation; of several that one record shows, that of the first invariant. Events are a bundle's lines."""
    failed = [(failing, verdict) for verdict in verdicts if (failing := verdict.failing)]
    if not failed:
        return None
    failing, first = min(failed, key=lambda pair: (pair[0].virtual_time_ns, _line(pair[0])))
    record = events[_line(failing)] if _line(failing) < len(events) else None
    return Break(
        step=_step(record) if isinstance(record, EventRecord) else _due(events, failing.virtual_time_ns),
        at_ns=failing.virtual_time_ns,
        worker=(None if record is None else record.host_id) or "-",
        invariant=first.kind,
        note=first.note or "",
        reference=failing.event_or_snapshot_ref,
    )


def _line(evidence: Evidence) -> int:
    """Return the line of an event; past all lines for what should have been in the stream and is not."""
    line = evidence.event_or_snapshot_ref.partition(":")[2]
    return int(line) if line else _FAR


def _step(record: EventRecord) -> int:
    """Return the step that a record is of: an apply names the state that it has made."""
    event = record.event
    return max(0, int(event.get("step", 0)) - (event.get("kind") == "TrainApply"))


def _due(events: Sequence[Record], at_ns: int) -> int:
    """Return the step that should have come, and has not by then."""
    commits = [
        record.event["step"]
        for record in events
        if isinstance(record, EventRecord) and record.event["kind"] == "TrainCommit" and record.virtual_time_ns <= at_ns
    ]
    return int(commits[-1]) + 1 if commits else 0


def abort_of(run: sim.Run) -> RunAbort | None:
    """Return what stopped a run, by the virtual time at which it did."""
    abort = run.abort
    if abort is None:
        return None
    return RunAbort(rule=abort.rule, host=abort.host_id, at_ns=run.termination.at_ns, detail=abort.detail)


def describe_abort(abort: RunAbort) -> str:
    """Say when, where and why a run was stopped."""
    where = "" if abort.host is None else f", at {abort.host}"
    return f"aborted at {abort.at_ns / NS_PER_S:.6f} s virtual{where}: {abort.rule}, {abort.detail}"


def when_it_fails(run: ReportedRun) -> str:
    """Say which invariant fails at which step, or that a run was stopped."""
    if run.broken is None:
        return "invariant 1 stays silent" if run.aborted is None else describe_abort(run.aborted)
    kind = run.broken.invariant
    what = f"invariant {INVARIANTS.index(kind) + 1}" if kind in INVARIANTS else kind
    return f"{what} fails at step {run.broken.step}"


def advice_for(rules: Sequence[str]) -> str:
    """Say what to do next if any of these rules is a guard's; empty if none is."""
    return GUARD_ADVICE if any(rule.startswith(GUARD) for rule in rules) else ""
