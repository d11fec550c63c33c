"""Deliver the records of a run (events and state snapshots) to the checkers that subscribe to them.

The router also keeps the checkers' clock. An instant of virtual time is over once a later record
arrives, and the router then calls the checkers that asked to be woken. See `checker.py` for the
protocol. `EventRouter.event` is a hot path, so subscriptions are indexed by event kind.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from heapq import heappop, heappush
from typing import Any, Final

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
from simharness.simulator.plugins.hooks import Hook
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
    """Routes records to all checkers of one evaluation.

    Call `event` or `snapshot` for each record, and `close` once at the end. The routing tables are
    rebuilt only when time advances, so all records of one instant see the same subscriptions.
    """

    def __init__(self, checkers: Sequence[Checker], shared: SharedState, kinds: Mapping[str | None, str]) -> None:
        self._checkers = checkers
        self._shared = shared
        self._kind_by_host = kinds
        self._now_ns = -1
        """The current instant. It never decreases, and all earlier instants are over."""
        self._wakes: list[tuple[int, int]] = []
        """A heap of `(time, checker index)` for the pending calls of `on_passed`."""
        self._last_keys: dict[str, int] = {}
        """The key of each host's latest snapshot. As in `EvidenceRef`, the host "" stands for events."""
        self._routes: _Routes = {}
        self._snapshot_readers: dict[str, list[Checker]] = {}
        """For each host, the checkers that read its snapshots."""
        self._waiting_for_host: dict[str | None, list[Checker]] = {}
        """For each host, the checkers that wait for its first record."""
        with checker_errors(self):
            self._rebuild_routes()

    @property
    def all_final(self) -> bool:
        """Whether every checker has its final outcome."""
        return len(self._shared.decided) == len(self._checkers)

    def event(self, at_ns: int, host: str | None, kind_tag: str, event: Payload, key: int) -> None:  # noqa: C901  # a hot path
        """Pass an event to its subscribers."""
        if at_ns > self._now_ns:
            self.advance(at_ns)
        self._last_keys[""] = key
        # The kind tag tells the host's own events from events that the simulator records about it.
        if host in self._waiting_for_host and kind_tag == self._kind_by_host.get(host):
            self._notify_presence(host, EvidenceRef(at_ns, "", key))
        kind = event.get("kind")
        if self._shared.events is not None:
            self._shared.events.append(Event(key, at_ns, host, str(kind), decoded_event(kind_tag, event)))
        if type(kind) is not str or kind not in self._routes:
            return
        for field, by_value in self._routes[kind].items():
            if field == "host_id":
                value = host
            elif field:
                value = event.get(field)
            else:
                value = ""  # a subscription without a filter
            if type(value) is str and value in by_value:
                try:  # `checker_errors` inlined, because it would cost more than most handlers
                    for handler in by_value[value]:
                        handler(at_ns, host, event, key)
                except (Exception, SystemExit) as error:
                    if isinstance(error, SimharnessError) or is_interrupt(error):
                        raise
                    raise checker_raised(error, handler) from error

    def is_known_record(self, ref: Any) -> bool:
        """Tell whether a checker's evidence is well-formed, and within the keys and times seen so far."""
        if not isinstance(ref, EvidenceRef):
            return False
        if (type(ref.at_ns), type(ref.host), type(ref.key)) != (int, str, int):
            return False
        is_whole_stream = ref.host == "" and ref.key == WHOLE_STREAM
        has_known_key = 0 <= ref.key <= self._last_keys.get(ref.host, -1)
        return (is_whole_stream or has_known_key) and 0 <= ref.at_ns <= self._now_ns

    def wanted_events(self) -> frozenset[str] | None:
        """Return the kinds of events that checkers read from now on; None if one of them reads events of any kind."""
        if self._shared.events is not None or self._waiting_for_host:
            return None
        return frozenset(self._routes)

    def wants_snapshot(self, host: str) -> bool:
        """Tell whether any checker reads the snapshots of `host`."""
        return host in self._snapshot_readers or host in self._waiting_for_host

    def snapshot(self, at_ns: int, host: str, snapshot: Payload, key: int) -> None:
        """Pass a snapshot to its subscribers."""
        if at_ns > self._now_ns:
            self.advance(at_ns)
        self._last_keys[host] = key
        if host in self._waiting_for_host:
            self._notify_presence(host, EvidenceRef(at_ns, host, key))
        view = SnapshotView(snapshot)
        with checker_errors(self):
            for checker in self._snapshot_readers.get(host, ()):
                checker.on_snapshot(at_ns, host, view, key)

    def advance(self, now_ns: int) -> None:
        """End every instant before `now_ns`: wake the checkers that are due, then update the routes."""
        shared = self._shared
        wakes = self._wakes
        while True:
            # Collect requests on every pass, because `on_passed` may ask for another wake-up.
            if shared.wake_requests:
                for wake in shared.wake_requests:
                    heappush(wakes, wake)
                shared.wake_requests.clear()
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
                    self._rebuild_routes()

    def close(self, end_ns: int, *, cut: bool) -> None:
        """End the run at `end_ns`: end every instant up to it, then decide the open assertions."""
        self.advance(end_ns + 1)
        for checker in self._checkers:
            if checker.outcome is None:
                with checker_errors(checker):
                    checker.on_end(end_ns, cut=cut)
            if checker.outcome is None:  # without a verdict, the run would look like a Pass
                raise CheckerError(checker, "has no outcome at the end of the run; call `conclude` in `on_end`")

    def _notify_presence(self, host: str | None, ref: EvidenceRef) -> None:
        for checker in self._waiting_for_host[host]:
            with checker_errors(checker):
                checker.on_presence(ref)

    def _rebuild_routes(self) -> None:
        """Rebuild the tables without the checkers that need no more records."""
        self._shared.has_new_subscriptions = False
        self._routes = {}
        self._snapshot_readers = {}
        self._waiting_for_host = {}
        for checker in self._checkers:
            if checker.outcome is not None and not checker.keeps_listening:
                continue
            for kind, field, value, handler in checker.subscriptions():
                by_field = self._routes.setdefault(kind, {})
                by_value = by_field.setdefault(field, {})
                by_value.setdefault(value, []).append(handler)
            for host in checker.snapshot_hosts():
                self._snapshot_readers.setdefault(host, []).append(checker)
            awaited = checker.awaited()
            if awaited is not None:
                self._waiting_for_host.setdefault(awaited, []).append(checker)


DECODE_EVENT: Final[Hook[Callable[[Mapping[str, Any]], Mapping[str, Any]]]] = Hook("decode_event")
"""Restores the values in an event that a bundle cannot hold, such as floats. It gets the events of the plugin's host kinds."""
_decoders_of: Final = cache(DECODE_EVENT.of_kind)


def decoded_event(kind_tag: str, event: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return an event as a check sees it. `kind_tag` is the host kind that has recorded it."""
    for decode in _decoders_of(kind_tag):
        event = decode(event)
    return event
