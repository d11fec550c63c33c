"""One evaluation: passes records to the checkers of a scenario and returns their verdicts (§10.2)."""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from simharness.assertions.catalog import checker_of
from simharness.assertions.checker import WHOLE_STREAM, Board, Checker
from simharness.assertions.context import RunContext
from simharness.assertions.event_router import EventRouter
from simharness.assertions.mark import Mark
from simharness.contracts.assertions import Evidence, Verdict
from simharness.contracts.mutations import as_table, kind_of

EVENTS: Final = "events.ndjson"


def in_bundle(mark: Mark) -> str:
    """Return the reference of a record of a bundle: its file, and the number of its line."""
    return f"snapshots/{mark.host}/{mark.key}.json" if mark.host else f"{EVENTS}:{mark.key}"


class Evaluation:
    """The checkers of all declared assertions.

    Args:
        context: The context: peers and assertions.
        cite: Returns the reference of a record in the evidence, given its mark.
    """

    def __init__(self, context: RunContext, cite: Callable[[Mark], str] = in_bundle) -> None:
        self._context, self._cite = context, cite
        self.board = Board()
        self._checkers = [
            checker_of(assertion, context, self.board, place) for place, assertion in enumerate(context.assertions)
        ]
        self.router = EventRouter(self._checkers, self.board, {member.id: member.kind for member in context.members})

    @property
    def checkers(self) -> Sequence[Checker]:
        """The checkers, in declared order. Callers may read their counters."""
        return self._checkers

    def verdict(self, place: int) -> Verdict | None:
        """Return the verdict of one assertion, or None while it is open."""
        checker, assertion = self._checkers[place], self._context.assertions[place]
        if checker.outcome is None:
            return None
        return Verdict(
            name=f"a{place}",
            kind=kind_of(assertion),
            parameters=as_table(assertion),
            outcome=checker.outcome,
            evidence=tuple(Evidence(mark.at_ns, self._reference(mark)) for mark in checker.evidence),
            note=checker.note or msgspec.UNSET,
        )

    def verdicts(self) -> tuple[Verdict | None, ...]:
        """Return every verdict in declared order; None means that an assertion is open."""
        return tuple(map(self.verdict, range(len(self._checkers))))

    def _reference(self, mark: Mark) -> str:
        return EVENTS if mark.key == WHOLE_STREAM else self._cite(mark)


def plain(verdict: Verdict) -> dict[str, object]:
    """Return a verdict as the JSON object of §10.2."""
    table: dict[str, object] = msgspec.to_builtins(verdict)
    return table
