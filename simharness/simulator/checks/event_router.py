"""Passes each record to the checkers that subscribe to it, and calls checkers at the end of requested instants.

Each record costs one lookup of its kind, plus the calls of its subscribers.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from heapq import heappop, heappush
from typing import Any

from simharness.simulator.checks.checker import (
    WHOLE_STREAM,
    Checker,
    CheckerError,
    EvidenceRef,
    Handler,
    Payload,
    SharedState,
    SnapshotView,
    checker_raised,
)
from simharness.simulator.process_formats.program_events import as_logged
from simharness.simulator.scenario.checks import Event
from simharness.support.errors import SimharnessError
from simharness.support.interrupts import is_interrupt

_Routes = dict[str, dict[str, dict[str, list[Handler]]]]
"""Handlers by event kind, field and value."""


@contextmanager
def checker_errors(caller: object) -> Iterator[None]:
    """Turn an exception of a checker into a `CheckerError`. `SystemExit` is included: a checker must not end the command."""
    try:
        yield
    except (Exception, SystemExit) as error:
        if isinstance(error, SimharnessError) or is_interrupt(error):
            raise
        raise checker_raised(error, caller) from error


class EventRouter:
    """Routes records to all checkers of one evaluation."""

    def __init__(self, checkers: Sequence[Checker], shared: SharedState, kinds: Mapping[str | None, str]) -> None:
        self._checkers, self._shared, self._kinds = checkers, shared, kinds
        self._now_ns = -1
        self._wakes: list[tuple[int, int]] = []
        self._last_keys: dict[str, int] = {}
        """The key of the latest snapshot of each host, and under "" that of the latest event."""
        with checker_errors(self):
            self._route()

    @property
    def all_final(self) -> bool:
        """Whether every checker has its final outcome."""
        return len(self._shared.finals) == len(self._checkers)

    def event(self, at_ns: int, host: str | None, kind_tag: str, event: Payload, key: int) -> None:
        """Pass an event to its subscribers."""
        if at_ns > self._now_ns:
            self.advance(at_ns)
        self._last_keys[""] = key
        if host in self._awaited and kind_tag == self._kinds.get(host):
            self._present(host, EvidenceRef(at_ns, "", key))
        kind = event.get("kind")
        if self._shared.events is not None:
            self._shared.events.append(Event(key, at_ns, host, str(kind), as_logged(kind_tag, event)))
        if type(kind) is not str or kind not in self._routes:
            return
        for field, by_value in self._routes[kind].items():
            value = host if field == "host_id" else event.get(field) if field else ""
            if type(value) is str and value in by_value:
                try:  # as `checker_errors`, which would cost more than most handlers
                    for handler in by_value[value]:
                        handler(at_ns, host, event, key)
                except (Exception, SystemExit) as error:
                    if isinstance(error, SimharnessError) or is_interrupt(error):
                        raise
                    raise checker_raised(error, handler) from error

    def has_passed_on(self, ref: Any) -> bool:
        """Tell whether `ref` is an `EvidenceRef` of a record so far, or of the whole stream up to now."""
        if not (isinstance(ref, EvidenceRef) and (type(ref.at_ns), type(ref.host), type(ref.key)) == (int, str, int)):
            return False
        is_known = 0 <= ref.key <= self._last_keys.get(ref.host, -1) or (ref.host, ref.key) == ("", WHOLE_STREAM)
        return is_known and 0 <= ref.at_ns <= self._now_ns

    def wanted_events(self) -> frozenset[str] | None:
        """Return the kinds of events that checkers read from now on; None if one of them reads events of any kind."""
        return None if self._shared.events is not None or self._awaited else frozenset(self._routes)

    def wants_snapshot(self, host: str) -> bool:
        """Tell whether any checker reads the snapshots of `host`."""
        return host in self._snapshots or host in self._awaited

    def snapshot(self, at_ns: int, host: str, snapshot: Payload, key: int) -> None:
        """Pass a snapshot to its subscribers."""
        if at_ns > self._now_ns:
            self.advance(at_ns)
        self._last_keys[host] = key
        if host in self._awaited:
            self._present(host, EvidenceRef(at_ns, host, key))
        view = SnapshotView(snapshot)
        with checker_errors(self):
            for checker in self._snapshots.get(host, ()):
                checker.on_snapshot(at_ns, host, view, key)

    def advance(self, now_ns: int) -> None:
        """End every instant before `now_ns` (ruling V1)."""
        shared, wakes = self._shared, self._wakes
        while True:
            if shared.wakes:
                for wake in shared.wakes:
                    heappush(wakes, wake)
                shared.wakes.clear()
            if not wakes or wakes[0][0] >= now_ns:
                break
            at_ns, index = heappop(wakes)
            checker = self._checkers[index]
            if checker.outcome is None:
                with checker_errors(checker):
                    checker.on_passed(at_ns)
        if now_ns > self._now_ns:
            self._now_ns = now_ns
            if shared.has_new_subscriptions:
                with checker_errors(self):
                    self._route()

    def close(self, end_ns: int, *, cut: bool) -> None:
        """End the run at `end_ns`: end every instant up to it, then decide the open assertions."""
        self.advance(end_ns + 1)
        for checker in self._checkers:
            if checker.outcome is None:
                with checker_errors(checker):
                    checker.on_end(end_ns, cut=cut)
            if checker.outcome is None:  # without a verdict, the run would look like a Pass
                raise CheckerError(checker, "has no outcome at the end of the run; call `conclude` in `on_end`")

    def _present(self, host: str | None, ref: EvidenceRef) -> None:
        for checker in self._awaited[host]:
            with checker_errors(checker):
                checker.on_presence(ref)

    def _route(self) -> None:
        """Rebuild the tables without the checkers that need no more records."""
        self._shared.has_new_subscriptions = False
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
