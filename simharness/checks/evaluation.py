"""One evaluation: passes records to the checkers of a scenario and returns their verdicts (§10.2)."""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from simharness.checks.checker import WHOLE_STREAM, Board, Checker
from simharness.checks.event_router import EventRouter
from simharness.checks.evidence_ref import EvidenceRef
from simharness.model.assertions import Evidence, Verdict
from simharness.model.mutations import as_table, kind_of
from simharness.model.scenario import Scenario

EVENTS: Final = "events.ndjson"


def in_bundle(mark: EvidenceRef) -> str:
    """Return the reference of a record of a bundle: its file, and the number of its line."""
    return f"snapshots/{mark.host}/{mark.key}.json" if mark.host else f"{EVENTS}:{mark.key}"


class Evaluation:
    """The checkers of all declared assertions.

    Args:
        scenario: Its peers and assertions.
        cite: Returns the reference of a record in the evidence, given its mark.
    """

    def __init__(self, scenario: Scenario, cite: Callable[[EvidenceRef], str] = in_bundle) -> None:
        self._assertions, self._cite = scenario.assertions, cite
        self.board = Board()
        self._checkers: list[Checker] = [assertion.checker(scenario) for assertion in scenario.assertions]
        for index, checker in enumerate(self._checkers):
            checker.attach(self.board, index)
        self.router = EventRouter(self._checkers, self.board, {peer.id: peer.kind for peer in scenario.peers})

    @property
    def checkers(self) -> Sequence[Checker]:
        """The checkers, in declared order. Callers may read their counters."""
        return self._checkers

    def verdict(self, place: int) -> Verdict | None:
        """Return the verdict of one assertion, or None while it is open."""
        checker, assertion = self._checkers[place], self._assertions[place]
        if checker.outcome is None:
            return None
        evidence = tuple(Evidence(mark.at_ns, self._reference(mark)) for mark in checker.evidence)
        return Verdict(
            name=f"a{place}",
            kind=kind_of(assertion),
            parameters=as_table(assertion),
            outcome=checker.outcome,
            evidence=evidence,
            note=checker.note or msgspec.UNSET,
            failing=evidence[checker.failing_index] if checker.outcome == "Fail" else None,
        )

    def verdicts(self) -> tuple[Verdict | None, ...]:
        """Return every verdict in declared order; None means that an assertion is open."""
        return tuple(map(self.verdict, range(len(self._checkers))))

    def _reference(self, mark: EvidenceRef) -> str:
        return EVENTS if mark.key == WHOLE_STREAM else self._cite(mark)
