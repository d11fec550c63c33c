"""Passes each record to the checkers that subscribe to it, and calls checkers at the end of requested instants.

Each record costs one lookup of its kind, plus the calls of its subscribers.
"""

from collections.abc import Mapping, Sequence
from heapq import heappop, heappush

from simharness.checks.checker import Board, Checker, Handler, Payload
from simharness.checks.evidence_ref import EvidenceRef
from simharness.checks.snapshot_view import SnapshotView
from simharness.model.checks import Event
from simharness.model.program_events import as_logged

_Routes = dict[str, dict[str, dict[str, list[Handler]]]]
"""Handlers by event kind, field and value."""


class EventRouter:
    """Routes records to all checkers of one evaluation."""

    def __init__(self, checkers: Sequence[Checker], board: Board, kinds: Mapping[str | None, str]) -> None:
        self._checkers, self._board, self._kinds = checkers, board, kinds
        self._now_ns = -1
        self._wakes: list[tuple[int, int]] = []
        self._route()

    @property
    def all_final(self) -> bool:
        """Whether every checker has its final outcome."""
        return len(self._board.finals) == len(self._checkers)

    def event(self, at_ns: int, host: str | None, kind_tag: str, event: Payload, key: int) -> None:
        """Pass an event to its subscribers."""
        if at_ns > self._now_ns:
            self.advance(at_ns)
        if host in self._awaited and kind_tag == self._kinds.get(host):
            self._present(host, EvidenceRef(at_ns, "", key))
        kind = event.get("kind")
        if self._board.lines is not None:
            self._board.lines.append(Event(key, at_ns, host, str(kind), as_logged(kind_tag, event)))
        if type(kind) is not str or kind not in self._routes:
            return
        for field, by_value in self._routes[kind].items():
            value = host if field == "host_id" else event.get(field) if field else ""
            if type(value) is str and value in by_value:
                for handler in by_value[value]:
                    handler(at_ns, host, event, key)

    def wanted_events(self) -> frozenset[str] | None:
        """Return the kinds of events that checkers read from now on; None if one of them reads events of any kind."""
        return None if self._board.lines is not None or self._awaited else frozenset(self._routes)

    def wants_snapshot(self, host: str) -> bool:
        """Tell whether any checker reads the snapshots of `host`."""
        return host in self._snapshots or host in self._awaited

    def snapshot(self, at_ns: int, host: str, snapshot: Payload, key: int) -> None:
        """Pass a snapshot to its subscribers."""
        if at_ns > self._now_ns:
            self.advance(at_ns)
        if host in self._awaited:
            self._present(host, EvidenceRef(at_ns, host, key))
        shown = SnapshotView(snapshot)
        for checker in self._snapshots.get(host, ()):
            checker.on_snapshot(at_ns, host, shown, key)

    def advance(self, now_ns: int) -> None:
        """End every instant before `now_ns` (ruling V1)."""
        board, wakes = self._board, self._wakes
        while True:
            if board.wakes:
                for wake in board.wakes:
                    heappush(wakes, wake)
                board.wakes.clear()
            if not wakes or wakes[0][0] >= now_ns:
                break
            at_ns, place = heappop(wakes)
            checker = self._checkers[place]
            if checker.outcome is None:
                checker.on_passed(at_ns)
        if now_ns > self._now_ns:
            self._now_ns = now_ns
            if board.stale:
                self._route()

    def close(self, end_ns: int, *, cut: bool) -> None:
        """End the run at `end_ns`: end every instant up to it, then decide the open assertions."""
        self.advance(end_ns + 1)
        for checker in self._checkers:
            if checker.outcome is None:
                checker.on_end(end_ns, cut=cut)

    def _present(self, host: str | None, mark: EvidenceRef) -> None:
        for checker in self._awaited[host]:
            checker.on_presence(mark)

    def _route(self) -> None:
        """Rebuild the tables without the checkers that need no more records."""
        self._board.stale = False
        self._routes: _Routes = {}
        self._snapshots: dict[str, list[Checker]] = {}
        self._awaited: dict[str | None, list[Checker]] = {}
        for checker in self._checkers:
            if checker.outcome is not None and not checker.keeps_listening:
                continue
            for kind, field, value, handler in checker.subscriptions():
                self._routes.setdefault(kind, {}).setdefault(field, {}).setdefault(value, []).append(handler)
            for host in checker.snapshot_hosts():
                self._snapshots.setdefault(host, []).append(checker)
            awaited = checker.awaited()
            if awaited is not None:
                self._awaited.setdefault(awaited, []).append(checker)
