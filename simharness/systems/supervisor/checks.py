"""The assertions about a job supervisor. They judge the last record of its world, which checks every invariant in every step."""

from typing import Final

from simharness.assertions.checker import Board, Checker, Payload, Subscription, integer
from simharness.assertions.context import RunContext
from simharness.assertions.mark import Mark
from simharness.contracts.assertions import Outcome, SupervisorInvariantsHold, SupervisorSettlesWithin

_NO_END: Final = "the run ends before its quiet phase is over"


class _WorldChecker(Checker):
    """Concludes at the last record of the world, or is Inconclusive without one."""

    def __init__(self, context: RunContext, board: Board, place: int) -> None:
        super().__init__(board, place)
        self._world = next((member.id for member in context.members if member.kind == "supervisor"), None)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to both records that can end a world."""
        if self._world is None:
            return ()
        return (
            Subscription("SupervisorSettled", "host_id", self._world, self.on_settled),
            Subscription("SupervisorViolation", "host_id", self._world, self.on_violation),
        )

    def on_settled(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Judge a run without a violation."""
        raise NotImplementedError

    def on_violation(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Fail at the first violation."""
        del host
        self.note = f"invariant {event.get('invariant')}: {event.get('message')}"
        self._end("Fail", Mark(at_ns, "", key))

    def on_end(self, end_ns: int, *, cut: bool) -> None:
        """Conclude without a last record."""
        del end_ns, cut
        self.note = "no peer is a supervisor" if self._world is None else _NO_END
        self.conclude("Inconclusive")

    def _end(self, outcome: Outcome, mark: Mark) -> None:
        if self.outcome is None:
            self.conclude(outcome, mark)


class SupervisorInvariantsHoldChecker(_WorldChecker):
    """Passes when the job has settled and the quiet phase is over."""

    def __init__(self, _assertion: SupervisorInvariantsHold, context: RunContext, board: Board, place: int) -> None:
        super().__init__(context, board, place)

    def on_settled(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Pass."""
        del host
        if event.get("tampered") is True:
            self.note = "the record was tampered with, and refused"
        self._end("Pass", Mark(at_ns, "", key))


class SupervisorSettlesWithinChecker(_WorldChecker):
    """Passes if the quiet phase took at most `steps` steps."""

    def __init__(self, assertion: SupervisorSettlesWithin, context: RunContext, board: Board, place: int) -> None:
        super().__init__(context, board, place)
        self._most = assertion.steps

    def on_settled(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Compare the length of the quiet phase."""
        del host
        steps = integer(event, "steps")
        self.note = f"{steps} quiet steps"
        self._end("Pass" if steps <= self._most else "Fail", Mark(at_ns, "", key))
