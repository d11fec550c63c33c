"""One evaluation: passes records to the checkers of a scenario and returns their verdicts (§10.2)."""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from simharness.checks.checker import WHOLE_STREAM, Checker, CheckerError, EvidenceRef, SharedState
from simharness.checks.event_router import EventRouter, checker_errors
from simharness.model.assertions import Evidence, Verdict
from simharness.model.mutations import as_table, kind_of
from simharness.model.safe_repr import shown
from simharness.model.scenario import Scenario

EVENTS: Final = "events.ndjson"


def in_bundle(ref: EvidenceRef) -> str:
    """Return the reference of a record of a bundle: its file, and the number of its line."""
    return f"snapshots/{ref.host}/{ref.key}.json" if ref.host else f"{EVENTS}:{ref.key}"


class Evaluation:
    """The checkers of all declared assertions.

    Args:
        scenario: Its peers and assertions.
        cite: Returns the reference of a record in the evidence, given its `EvidenceRef`.
    """

    def __init__(self, scenario: Scenario, cite: Callable[[EvidenceRef], str] = in_bundle) -> None:
        self._assertions, self._cite = scenario.assertions, cite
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

    @property
    def checkers(self) -> Sequence[Checker]:
        """The checkers, in declared order. Callers may read their counters."""
        return self._checkers

    def verdict(self, index: int) -> Verdict | None:
        """Return the verdict of one assertion, or None while it is open.

        Raises:
            InputError: If its checker cites a record that the run does not have.
        """
        checker, assertion = self._checkers[index], self._assertions[index]
        if checker.outcome is None:
            return None
        for ref in checker.evidence:
            if not self.router.has_passed_on(ref):
                rule = f"cites {shown(ref)}, which is no record of this run; use the time and the key that a handler receives"
                raise CheckerError(checker, rule)
        evidence = tuple(Evidence(ref.at_ns, self._reference(ref)) for ref in checker.evidence)
        return Verdict(
            name=f"a{index}",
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

    def _reference(self, ref: EvidenceRef) -> str:
        return EVENTS if ref.key == WHOLE_STREAM else self._cite(ref)
