"""Runs a scenario in memory, judges its records as a finished bundle and as a stream, and compares runs."""

from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import NamedTuple

from simharness.assertions.context import from_scenario
from simharness.assertions.evaluation import EVENTS, Evaluation
from simharness.assertions.streaming import StreamingEvaluator
from simharness.bundle.digest import event_lines, in_time
from simharness.bundle.event_encoding import snapshot_object
from simharness.bundle.memory_sink import MemorySink
from simharness.contracts.assertions import Verdict
from simharness.contracts.call_trace import CallTrace
from simharness.contracts.component_protocols import DeliveryObserver
from simharness.contracts.host import KindRegistry
from simharness.contracts.records import Record, SnapshotRecord
from simharness.contracts.scenario import Scenario
from simharness.contracts.termination import Termination
from simharness.core.errors import EngineAbort
from simharness.core.limits import RUNAWAY, Limits
from simharness.runner import engine_for


class Played:
    """A finished run with its records in memory, in the order of emission."""

    def __init__(
        self, scenario: Scenario, sink: MemorySink, termination: Termination, aborted: EngineAbort | None = None
    ) -> None:
        self.scenario, self.termination = scenario, termination
        self.aborted = aborted
        """The error that aborted the run. Only `attempt` sets it; else None."""
        self._sink = sink

    @property
    def records(self) -> Sequence[Record]:
        """Every record of the run."""
        return self._sink.records

    @cached_property
    def ordered(self) -> "Ordered":
        """The records in the order of a bundle."""
        return in_bundle_order(self.records)

    def verdicts(self) -> tuple[Verdict, ...]:
        """Return the verdicts that the bundle of this run would have."""
        return judge(self.scenario, self.ordered, self.termination)

    def digest(self) -> str:
        """Return the digest that its `events.ndjson` would have."""
        return self._sink.events_digest()


def play(
    scenario: Scenario, kinds: KindRegistry, *, observer: DeliveryObserver | None = None, limits: Limits = RUNAWAY
) -> Played:
    """Run a scenario from beginning to end.

    Raises:
        EngineAbort: If the run is aborted.
        InputError: If a kind is not known.
    """
    sink = MemorySink()
    termination = engine_for(scenario, kinds, sink, observer=observer, limits=limits).run()
    return Played(scenario, sink, termination)


def attempt(
    scenario: Scenario,
    kinds: KindRegistry,
    *,
    trace: CallTrace | None = None,
    limits: Limits = RUNAWAY,
    wanted_events: frozenset[str] | None = None,
) -> Played:
    """Run a scenario. If it is aborted, return the records up to that time, and the error. The options are those of `engine_for`.

    Raises:
        InputError: If a kind is not known.
    """
    sink, engine = MemorySink(), None
    try:
        engine = engine_for(scenario, kinds, sink, trace=trace, limits=limits, wanted_events=wanted_events)
        return Played(scenario, sink, engine.run())
    except EngineAbort as abort:  # the time in the error comes from the host's clock, which may be wrong
        ended = None if engine is None else engine.termination
        return Played(scenario, sink, ended or Termination(reason="aborted", at_ns=0, detail=str(abort)), abort)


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


def judge(scenario: Scenario, ordered: Ordered, termination: Termination) -> tuple[Verdict, ...]:
    """Judge a finished run in the same way as a bundle."""
    return tuple(verdict for verdict in evaluate(scenario, ordered, termination).verdicts() if verdict is not None)


def evaluate(scenario: Scenario, ordered: Ordered, termination: Termination) -> Evaluation:
    """Pass a finished run to the checkers of its assertions. The snapshots of an instant come after its events."""
    evaluation = Evaluation(from_scenario(scenario))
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


def stream(scenario: Scenario, records: Iterable[Record], termination: Termination) -> tuple[Verdict, ...]:
    """Judge the records in the order of emission, as during a run."""
    evaluator = StreamingEvaluator(scenario)
    for record in records:
        evaluator.observe(record)
    return evaluator.close(termination.at_ns, cut=termination.reason != "duration")


def disagreements(
    ordered: Ordered, post_run: Sequence[Verdict], streaming: Sequence[Verdict]
) -> list[tuple[Verdict, Verdict]]:
    """Return the pairs of verdicts that differ in outcome, or in time or record of their evidence (ruling V6)."""
    differing = []
    for late, early in zip(post_run, streaming, strict=True):
        meant = [(item.virtual_time_ns, _running_name(item.event_or_snapshot_ref, ordered)) for item in late.evidence]
        shown = [(item.virtual_time_ns, item.event_or_snapshot_ref) for item in early.evidence]
        if late.outcome != early.outcome or shown != meant:
            differing.append((late, early))
    return differing


def _running_name(reference: str, ordered: Ordered) -> str:
    """Convert a record reference of a bundle to the form that is used during a run."""
    file, _, line = reference.partition(":")
    if line:
        return f"record:{ordered.events[int(line)].sequence}"
    for record, number in ordered.snapshots:
        if file == f"snapshots/{record.host_id}/{number}.json":
            return f"record:{record.sequence}"
    return reference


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
