"""`convergence_after` and `peer_detected_dead_within`: conditions on all snapshots of one instant.

Only snapshots in (after, after + within] count. Each instant is judged at its end, using the peers that are up then. A rebuilt peer
counts from its first snapshot after the rebuild. Dead and halted peers do not count.
"""

from collections.abc import Iterable

from simharness.assertions.checker import Board, Checker, Payload, Subscription
from simharness.assertions.context import RunContext
from simharness.assertions.mark import Mark
from simharness.assertions.peer_liveness import Lives
from simharness.assertions.snapshot_view import ALIVE, DEAD, MISSING, Shown
from simharness.contracts.assertions import ConvergenceAfter, PeerDetectedDeadWithin


class _Instants(Checker):
    """Passes at the first instant in the window that meets the condition. Fails at the deadline if an instant was judged."""

    def __init__(
        self, after_ns: int, within_ns: int, observers: Iterable[str], context: RunContext, board: Board, place: int
    ) -> None:
        super().__init__(board, place)
        self._after_ns, self._deadline_ns = after_ns, after_ns + within_ns
        self._observers = tuple(observers)
        self._lives = Lives(context)
        self._latest: dict[str, tuple[dict[str, str], Mark]] = {}
        self._pending = False
        self._disagreement: tuple[Mark, ...] = ()
        self.wake(self._deadline_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to kills and resurrections."""
        return self._lives.subscriptions(self.on_life)

    def snapshot_hosts(self) -> tuple[str, ...]:
        """Subscribe to the observers' snapshots."""
        return self._observers

    def on_life(self, _at_ns: int, host: str | None, event: Payload, _key: int) -> None:
        """Discard the snapshots that a peer gave before it was rebuilt."""
        change = self._lives.follow(host, event)
        if change is not None and change[1] == "rebuilt":
            self._latest.pop(change[0], None)

    def on_snapshot(self, at_ns: int, host: str, shown: Shown, key: int) -> None:
        """Store a snapshot in the window, and request a call at the end of its instant."""
        if self._after_ns < at_ns <= self._deadline_ns:
            self._latest[host] = shown.states | {host: ALIVE}, Mark(at_ns, host, key)
            if not self._pending:
                self._pending = True
                self.wake(at_ns)

    def on_passed(self, at_ns: int) -> None:
        """Judge the snapshots of an instant; decide the outcome at the deadline."""
        if self._pending:
            self._pending = False
            self._judge()
        if at_ns == self._deadline_ns and self.outcome is None:
            if self._disagreement:
                self.conclude("Fail", *self._disagreement)
            else:
                self.conclude("Inconclusive")

    def _judge(self) -> None:
        """Pass if the condition holds for the live observers; else store the contradicting snapshots, if all observers gave one."""
        live = [observer for observer in self._observers if self._lives.alive(observer)]
        if not live or not all(observer in self._latest for observer in live):
            return
        views = [self._latest[observer] for observer in live]
        against = self.against(views)
        if against:
            self._disagreement = against
        else:
            self.conclude("Pass", *(mark for _, mark in views))

    def against(self, views: list[tuple[dict[str, str], Mark]]) -> tuple[Mark, ...]:
        """Return the snapshots that contradict the condition; none if it holds."""
        raise NotImplementedError  # each subclass defines it


class ConvergenceAfterChecker(_Instants):
    """The live named peers agree on the state of every declared peer of their membership (ruling V5).

    A live observer counts itself as Alive. A missing entry counts as the state `Unknown`.
    """

    def __init__(self, assertion: ConvergenceAfter, context: RunContext, board: Board, place: int) -> None:
        super().__init__(assertion.after_ns, assertion.within_ns, assertion.peers, context, board, place)
        memberships = [member.membership for member in context.members if member.id in assertion.peers]
        self._subjects = [member.id for member in context.members if member.membership in memberships]

    def against(self, views: list[tuple[dict[str, str], Mark]]) -> tuple[Mark, ...]:
        """Return the first observer's snapshot and the first one that differs from it."""
        (first, shown), *rest = views
        for view, mark in rest:
            if any(view.get(subject, MISSING) != first.get(subject, MISSING) for subject in self._subjects):
                return shown, mark
        return ()


class PeerDetectedDeadWithinChecker(_Instants):
    """Every other live peer of the same membership shows `peer` Dead."""

    def __init__(self, assertion: PeerDetectedDeadWithin, context: RunContext, board: Board, place: int) -> None:
        self._peer = assertion.peer
        subject = context.member(assertion.peer)
        observers = (
            member.id
            for member in context.members
            if member.id != assertion.peer and subject is not None and member.membership == subject.membership
        )
        super().__init__(assertion.after_ns, assertion.within_ns, observers, context, board, place)

    def against(self, views: list[tuple[dict[str, str], Mark]]) -> tuple[Mark, ...]:
        """Return the first snapshot that does not show the peer Dead."""
        return next(((mark,) for view, mark in views if view.get(self._peer, MISSING) != DEAD), ())
