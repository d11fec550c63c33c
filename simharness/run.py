"""Runs a scenario in memory, judges its records as those of a bundle, and compares runs."""

from collections.abc import Iterable, Sequence
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from simharness.bundle.digest import event_lines, events_digest, in_time
from simharness.bundle.event_encoding import snapshot_object
from simharness.bundle.memory_sink import MemorySink
from simharness.checks.evaluation import EVENTS, Evaluation
from simharness.model.assertions import Verdict
from simharness.model.call_trace import CallTrace
from simharness.model.checks import Event, Trace
from simharness.model.errors import EngineAbort
from simharness.model.execution import RUNAWAY, DeliveryObserver, Limits, Termination
from simharness.model.host import KindRegistry
from simharness.model.program_events import as_logged
from simharness.model.records import Record, SnapshotRecord
from simharness.model.scenario import Scenario
from simharness.registry import KINDS
from simharness.runner import engine_for
from simharness.scenario import loader
from simharness.scenario.default_assertions import with_default_assertions


class Run:
    """A finished run in memory: its events, verdicts and digest.

    Example:
        >>> run = sim.simulate("scenarios/smoke/mesh3.toml")
        >>> {verdict.outcome for verdict in run.verdicts}
        {'Pass'}
    """

    def __init__(
        self, scenario: Scenario, records: Sequence[Record], termination: Termination, abort: EngineAbort | None = None
    ) -> None:
        self.scenario, self.termination = scenario, termination
        self.records = records
        """Events and snapshots, in the order of emission."""
        self.abort = abort
        """The error that aborted the run, or None."""

    @cached_property
    def ordered(self) -> "Ordered":
        """The records in the order of a bundle."""
        return in_bundle_order(self.records)

    @cached_property
    def verdicts(self) -> tuple[Verdict, ...]:
        """The verdict of each assertion in declared order, as the bundle of this run would have them."""
        verdicts = evaluate(self.scenario, self.ordered, self.termination).verdicts()
        return tuple(verdict for verdict in verdicts if verdict is not None)

    @cached_property
    def digest(self) -> str:
        """The digest that its `events.ndjson` would have."""
        return events_digest(self.records)

    @cached_property
    def trace(self) -> Trace:
        """The scenario and every event, as a check receives them."""
        lines = [
            Event(number, item.virtual_time_ns, item.host_id, item.event["kind"], as_logged(item.kind_tag, item.event))  # type: ignore[union-attr]  # no snapshot
            for number, item in enumerate(self.ordered.events)
        ]
        return Trace(self.scenario, lines)


def load(file: str | Path, *, seed: int | None = None) -> Scenario:
    """Return the scenario of a TOML file, with its own seed or the given one.

    Raises:
        ScenarioError: If the file is wrong. The error lists every mistake with file, field and rule.
    """
    return loader.load(str(file), KINDS, seed=seed).scenario


def simulate(
    scenario: Scenario | str | Path,
    kinds: KindRegistry = KINDS,
    *,
    catch_abort: bool = False,
    observer: DeliveryObserver | None = None,
    limits: Limits = RUNAWAY,
    trace: CallTrace | None = None,
    wanted_events: frozenset[str] | None = None,
) -> Run:
    """Run a scenario, or a scenario file, in memory from beginning to end. The last four options are those of `engine_for`.

    With `catch_abort`, an aborted run is returned with its error and the records up to that time.

    Raises:
        EngineAbort: If the run is aborted, and `catch_abort` is false.
        InputError: If the file is wrong, or a kind is not known.
    """
    scenario = with_default_assertions(scenario if isinstance(scenario, Scenario) else load(scenario))
    sink, engine = MemorySink(), None
    try:
        engine = engine_for(
            scenario, kinds, sink, observer=observer, limits=limits, trace=trace, wanted_events=wanted_events
        )
        return Run(scenario, sink.records, engine.run())
    except EngineAbort as abort:
        if not catch_abort:
            raise
        ended = None if engine is None else engine.termination  # the time in the error is that of the host's clock
        return Run(scenario, sink.records, ended or Termination(reason="aborted", at_ns=0, detail=str(abort)), abort)


class Ordered(NamedTuple):
    """Records in the order of a bundle: event lines, and snapshots numbered per host."""

    events: list[Record]
    snapshots: list[tuple[SnapshotRecord, int]]


def in_bundle_order(records: Iterable[Record]) -> Ordered:
    """Sort records as the bundle does: by time and sequence; snapshots by time and host, numbered per host."""
    events: list[Record] = []
    taken: list[SnapshotRecord] = []
    for record in records:
        if isinstance(record, SnapshotRecord):
            taken.append(record)
        else:
            events.append(record)
    events.sort(key=in_time)
    taken.sort(key=lambda record: (record.virtual_time_ns, record.host_id, record.sequence))
    numbers: dict[str, int] = {}
    numbered = []
    for record in taken:
        numbers[record.host_id] = number = numbers.get(record.host_id, -1) + 1
        numbered.append((record, number))
    return Ordered(events, numbered)


def evaluate(scenario: Scenario, ordered: Ordered, termination: Termination) -> Evaluation:
    """Pass a finished run to the checkers of its assertions. The snapshots of an instant come after its events."""
    evaluation = Evaluation(scenario)
    router = evaluation.router
    events, snapshots = ordered
    waiting = iter(snapshots)
    due = next(waiting, None)
    for line, event in enumerate(events):
        while due is not None and due[0].virtual_time_ns < event.virtual_time_ns:
            _feed_snapshot(evaluation, *due)
            due = next(waiting, None)
        router.event(event.virtual_time_ns, event.host_id, event.kind_tag, event.event, line)  # type: ignore[union-attr]  # no snapshot
    while due is not None:
        _feed_snapshot(evaluation, *due)
        due = next(waiting, None)
    router.close(termination.at_ns, cut=termination.reason != "duration")
    return evaluation


def _feed_snapshot(evaluation: Evaluation, record: SnapshotRecord, number: int) -> None:
    if evaluation.router.wants_snapshot(record.host_id):
        evaluation.router.snapshot(record.virtual_time_ns, record.host_id, snapshot_object(record), number)


def first_difference(one: Iterable[Record], two: Iterable[Record]) -> str | None:
    """Return where the event lines of two runs first differ, both lines shown; None if they are the same."""
    return first_different_line(list(event_lines(one)), list(event_lines(two)))


def first_different_line(left: Sequence[bytes], right: Sequence[bytes]) -> str | None:
    """Return the same as `first_difference`, for the event lines themselves."""
    for line in range(max(len(left), len(right))):
        a = left[line] if line < len(left) else b"(no such line)"
        b = right[line] if line < len(right) else b"(no such line)"
        if a != b:
            return f"{EVENTS}:{line}\n  first run:  {a.decode().strip()}\n  second run: {b.decode().strip()}"
    return None
