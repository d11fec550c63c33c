"""Evaluate a scenario's assertions against the records (events and state snapshots) of a run.

`Evaluation` creates one checker per assertion, and turns their outcomes into verdicts (§10.2).
`StreamingEvaluator` wraps it for the engine, which supplies records while the run is in progress, so
that the run can stop early (§10.4). An assertion is *open* until its checker has reached an outcome.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypeVar

import msgspec

from simharness.simulator.bundle.event_encoding import snapshot_object
from simharness.simulator.checks.checker import WHOLE_STREAM, Checker, CheckerError, EvidenceRef, SharedState
from simharness.simulator.checks.event_router import EventRouter, checker_errors
from simharness.simulator.engine.records import Record, SnapshotRecord
from simharness.simulator.scenario.assertions import Evidence, Verdict
from simharness.simulator.scenario.mutations import as_table, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.safe_repr import shown

_Stored = TypeVar("_Stored")


class StreamingEvaluator:
    """A `LiveEvaluator`. Evidence cites records as `record:<sequence>`, because line numbers exist only after the run."""

    def __init__(self, scenario: Scenario) -> None:
        self._evaluation = Evaluation(scenario, _cite)
        self._router = self._evaluation.router
        self._reported_count = 0
        """How many decided assertions `newly_final` has already returned."""

    def observe(self, record: Record) -> None:
        """Process one record, in order of emission.

        Raises:
            EngineAbort: `unwritable-snapshot`, if a host's snapshot is not one JSON object.
        """
        if type(record) is not SnapshotRecord:
            self._router.event(
                record.virtual_time_ns,
                record.host_id,
                record.kind_tag,
                record.event,  # type: ignore[union-attr]  # mypy does not narrow on `type(...) is not`
                record.sequence,
            )
        elif self._router.wants_snapshot(record.host_id):
            self._router.snapshot(record.virtual_time_ns, record.host_id, snapshot_object(record), record.sequence)

    def wanted_events(self) -> frozenset[str] | None:
        """Return the kinds of events that the assertions read; None if they may read any."""
        return self._router.wanted_events()

    def wants_snapshot(self, host: str) -> bool:
        """Tell whether an assertion reads the snapshots of a host."""
        return self._router.wants_snapshot(host)

    def all_final(self, now_ns: int) -> bool:
        """Tell whether every assertion has its final verdict. All dispatches before `now_ns` must be done."""
        self._router.advance(now_ns)
        return self._router.all_final

    def newly_final(self) -> tuple[int, ...]:
        """Return the indices of the assertions that were decided since the last call, in the order of decision."""
        decided = self._evaluation.shared.decided
        newly_decided = tuple(decided[self._reported_count :])
        self._reported_count = len(decided)
        return newly_decided

    def verdict(self, index: int) -> Verdict | None:
        """Return the verdict of one assertion, or None while it is open."""
        return self._evaluation.verdict(index)

    def verdicts(self) -> tuple[Verdict | None, ...]:
        """Return every verdict on the records so far, in declared order; None means that an assertion is open."""
        return self._evaluation.verdicts()

    def close(self, end_ns: int, *, cut: bool = False) -> tuple[Verdict, ...]:
        """End the run at `end_ns` and return all verdicts.

        Args:
            end_ns: When the run ended.
            cut: Whether the run ended early or was aborted. Assertions about the whole run are then Inconclusive.
        """
        self._router.close(end_ns, cut=cut)
        return tuple(verdict for verdict in self.verdicts() if verdict is not None)


def _cite(ref: EvidenceRef) -> str:
    return f"record:{ref.key}"


EVENTS: Final = "events.ndjson"


def in_bundle(ref: EvidenceRef) -> str:
    """Return the reference of a record of a bundle: its file, and the number of its line."""
    return f"snapshots/{ref.host}/{ref.key}.json" if ref.host else f"{EVENTS}:{ref.key}"


class Evaluation:
    """The checkers of all declared assertions. For a finished run, call `feed`, `router.close`, then `verdicts`.

    Args:
        scenario: Its peers and assertions.
        cite: Returns the reference of a record in the evidence, given its `EvidenceRef`.
    """

    def __init__(self, scenario: Scenario, cite: Callable[[EvidenceRef], str] = in_bundle) -> None:
        self._assertions = scenario.assertions
        self._cite = cite
        self.shared = SharedState()
        self._checkers: list[Checker] = []
        for index, assertion in enumerate(scenario.assertions):
            with checker_errors(assertion):
                checker = assertion.checker(scenario)
                if not isinstance(checker, Checker):
                    raise CheckerError(assertion, f"`checker` returned {shown(checker)}, not a `Checker`")
                checker.attach(self.shared, index)
            self._checkers.append(checker)
        self.router = EventRouter(self._checkers, self.shared, {peer.id: peer.kind for peer in scenario.peers})
        self.line = 0
        """The line of the event that `feed` has reached."""

    def feed(
        self,
        events: Iterable[tuple[int, int, str | None, str, dict[str, Any]]],
        snapshots: Iterable[tuple[int, str, int, _Stored]],
        read: Callable[[_Stored], dict[str, Any]],
    ) -> None:
        """Pass the records of a finished run to the checkers. The snapshots of an instant come after its events.

        Args:
            events: Line, time, host, kind tag and content of each event, in the order of a bundle.
            snapshots: Time, host, number and stored form of each snapshot, in the order of a bundle.
            read: Returns the content of a stored snapshot. It is called only for those that a checker reads.
        """
        router = self.router
        remaining_snapshots = iter(snapshots)

        def feed_snapshot(at_ns: int, host: str, number: int, stored: _Stored) -> None:
            if router.wants_snapshot(host):
                router.snapshot(at_ns, host, read(stored), number)

        next_snapshot = next(remaining_snapshots, None)
        for line, at_ns, host, kind_tag, event in events:
            self.line = line
            while next_snapshot is not None and next_snapshot[0] < at_ns:
                feed_snapshot(*next_snapshot)
                next_snapshot = next(remaining_snapshots, None)
            router.event(at_ns, host, kind_tag, event, line)
        while next_snapshot is not None:
            feed_snapshot(*next_snapshot)
            next_snapshot = next(remaining_snapshots, None)

    @property
    def checkers(self) -> Sequence[Checker]:
        """The checkers, in declared order. Callers may read their counters."""
        return self._checkers

    def verdict(self, index: int) -> Verdict | None:
        """Return the verdict of one assertion, or None while it is open.

        Raises:
            InputError: If its checker cites a record that the run does not have.
        """
        checker = self._checkers[index]
        assertion = self._assertions[index]
        if checker.outcome is None:
            return None
        for ref in checker.evidence:
            if not self.router.is_known_record(ref):
                rule = f"cites {shown(ref)}, which is not a record of this run; use the time and the key that a handler receives"
                raise CheckerError(checker, rule)
        evidence = tuple(Evidence(ref.at_ns, self._reference(ref)) for ref in checker.evidence)
        outcome = checker.outcome
        note = checker.note
        if outcome == "Pass" and (reason := assertion.why_it_cannot_fail()):
            outcome = "Inconclusive"
            note = f"it cannot fail: {reason}. Change its parameters, or remove it"
        return Verdict(
            name=f"a{index}",
            kind=kind_of(assertion),
            parameters=as_table(assertion),
            outcome=outcome,
            evidence=evidence,
            note=note or msgspec.UNSET,
            failing=evidence[checker.failing_index] if checker.outcome == "Fail" else None,
            broken_rule=checker.broken_rule,
            missed_update=checker.missed_update,
        )

    def verdicts(self) -> tuple[Verdict | None, ...]:
        """Return every verdict in declared order; None means that an assertion is open."""
        return tuple(map(self.verdict, range(len(self._checkers))))

    def _reference(self, ref: EvidenceRef) -> str:
        return EVENTS if ref.key == WHOLE_STREAM else self._cite(ref)
