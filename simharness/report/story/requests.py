"""Describes the requests of a run, and groups them into transactions and repetitions.

After the damage, a test often polls for a long time, and so do workers. So repeated requests become one row.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from simharness.report.story.run_report import seconds
from simharness.simulator.engine.call_trace import Message, Request
from simharness.simulator.process_formats.interactions import RequestEffect
from simharness.support.units import NS_PER_MS

_LATE_NS: Final = 500 * NS_PER_MS
"""A row names a delay from this length on."""
MIN_REPEATS: Final = 3
"""So many equal rows become one. Two stay apart, because the second may be the bug."""
_QUEUED: Final = "QUEUED"
"""The reply of Redis to a command between `MULTI` and `EXEC`."""
_COLUMNS: Final = re.compile(r"\bSELECT (?:(?!SELECT )[\w.\",() ]){30,}? FROM ")
_TIME: Final = re.compile(r"\b1\d{9}(?:\d{3}){0,3}(?:\.\d+)?\b|\d\d:\d\d:\d\d(?:\.\d+)?")
"""A Unix time in seconds or a smaller unit, or a time of day."""
_LONG_ID: Final = re.compile(r"(?<![0-9a-f])(?:[0-9a-f]{8}(?:-[0-9a-f]{4}){4}[0-9a-f]{8}|(?=\d*[a-f])[0-9a-f]{24,})")
"""A UUID or a hash."""


class Group(NamedTuple):
    """A transaction, or a request outside of one, with its repetitions."""

    requests: Sequence[Request]
    times: list[int]
    """When each repetition began."""
    end_ns: int | None
    """When the first one ended; None if it never did."""

    @property
    def touches(self) -> list[str]:
        """The tables, keys or paths that it reads or writes."""
        return [name for request in self.requests for name in request.touches]

    @property
    def writes(self) -> list[str]:
        """Those that it writes."""
        return [name for request in self.requests if request.effect.can_write for name in request.touches]

    @property
    def is_one_read(self) -> bool:
        """Whether it is one request that changes nothing."""
        return len(self.requests) == 1 and not _writes(self.requests)

    @property
    def is_polling(self) -> bool:
        """Whether it is repeated, and neither changes anything nor fails."""
        return (
            len(self.times) > 1
            and not _writes(self.requests)
            and not any(request.has_failed for request in self.requests)
        )

    def texts(self) -> Iterator[tuple[Sequence[Request], str]]:
        """Yield the requests of each row, with its text."""
        repeated = f" ({len(self.times)} times, until {seconds(self.times[-1])})" if len(self.times) > 1 else ""
        *queued, last = self.requests
        if queued and all(request.reply == _QUEUED for request in queued):  # Redis runs them as one step
            text = f"MULTI {'; '.join(request.text for request in self.requests)}"
            yield self.requests, abbreviated(describe_request(last._replace(text=text, transaction=0))) + repeated
            return
        is_plain = self.is_one_read and self.end_ns is not None  # then the number of its transaction says nothing
        for request in self.requests:
            text = without_columns(request.text)
            short = request._replace(text=text, transaction=0 if is_plain else request.transaction)
            yield (request,), abbreviated(describe_request(short)) + repeated


def requests_of(messages: Iterable[Message]) -> list[Request]:
    """Return the requests of a run, in the order of their sending."""
    return [request for message in messages if message.reading for request in message.reading.requests or ()]


def without_columns(text: str) -> str:
    """Leave a long list of columns out of a query. Its result names them."""
    return _COLUMNS.sub("SELECT ... FROM ", text)


def abbreviated(text: str) -> str:
    """Shorten each UUID and hash. Both ends stay, because some ids begin with the time and others end with the machine."""
    return _LONG_ID.sub(lambda found: f"{found[0][:4]}..{found[0][-4:]}", text)


def describe_request(request: Request) -> str:
    """Return a request with its transaction and its outcome."""
    return f"{f'tx{request.transaction} ' if request.transaction else ''}{request.text} -> {_outcome(request)}"


def _outcome(request: Request) -> str:
    notes = []
    if request.arrived_at_ns is not None and request.arrived_at_ns - request.sent_at_ns >= _LATE_NS:
        notes.append(f"arrives at {seconds(request.arrived_at_ns)}")
    if request.replied_at_ns is None:
        notes += ["the reply never arrives"] if request.reply else []
        if request.closed and not (request.reply and request.closed[1].startswith(f"{request.server} closes")):
            notes.append(f"{request.closed[1]} at {seconds(request.closed[0])}")
        text = request.reply or ("never arrives" if request.arrived_at_ns is None else "no reply")
    else:
        if request.replied_at_ns - (request.arrived_at_ns or 0) >= _LATE_NS:
            notes.append(f"reply at {seconds(request.replied_at_ns)}")
        if request.closed and request.closed[0] < request.replied_at_ns - _LATE_NS:
            notes.append(f"{request.closed[1]} at {seconds(request.closed[0])}")
        text = request.reply or "sent"
    return f"{text} ({'; '.join(notes)})" if notes else text


def _writes(requests: Iterable[Request]) -> bool:
    return any(request.effect.can_write for request in requests)


def groups_of(requests: Sequence[Request], first_fault_ns: int) -> list[Group]:
    """Return the transactions and other requests in the order of their start. Repetitions with the same replies are one group."""
    groups: list[list[Group]] = []
    latest: dict[object, list[Group]] = {}
    for group in _single_groups(requests, first_fault_ns):
        unit = group.requests
        # Polls and heartbeats often have the current time in them.
        key = unit[0].client, unit[0].server, *(_TIME.sub("", item.text) for item in unit)
        earlier = latest.get(key)
        if earlier and _replies(earlier[0].requests) == _replies(unit):
            earlier.append(group)
        elif not (
            earlier and _is_waiting(unit[-1]) and earlier[0].requests[-1].effect is RequestEffect.READ
        ):  # the last poll
            latest[key] = [group]
            groups.append(latest[key])
    merged = [
        group
        for same in groups
        for group in (same if len(same) < MIN_REPEATS else [same[0]._replace(times=[item.times[0] for item in same])])
    ]
    return sorted(merged, key=lambda group: group.times[0])


def _replies(unit: Sequence[Request]) -> list[tuple[str, bool]]:
    return [(request.reply, request.replied_at_ns is None) for request in unit]


def _is_waiting(request: Request) -> bool:
    return request.arrived_at_ns is not None and not request.reply and request.closed is None


def _single_groups(requests: Sequence[Request], first_fault_ns: int) -> Iterator[Group]:
    """Yield each transaction, and each other request, without what drivers send by themselves.

    That stays if it is the first to fail on its connection, except while a server starts.
    The end of a transaction stays if that has written.
    """
    started = {request.server for request in requests if not request.has_failed}
    units: dict[int, list[Request]] = {}
    for index, request in enumerate(requests):
        units.setdefault(request.transaction or -index, []).append(request)
    first_failed = {request.connection: request for request in reversed(requests) if request.has_failed}
    for unit in units.values():
        # Some systems do all their work in stored functions. A row for each commit would take half of the report.
        shows_end = any(request.effect is RequestEffect.WRITE for request in unit)
        shown = (RequestEffect.READ, RequestEffect.MAY_WRITE, RequestEffect.WRITE, *[RequestEffect.END] * shows_end)
        kept = [
            request
            for request in unit
            if request.effect in shown
            or (
                request.has_failed
                and (
                    request.effect is not RequestEffect.ROUTINE
                    or request.is_error
                    or first_failed[request.connection] is request
                )
                and not (request.server in started and (request.end_ns or first_fault_ns) < first_fault_ns)
            )
        ]
        if kept:
            last = unit[-1]  # a transaction without an end lasts as long as its connection
            end_ns = (last.closed[0] if last.closed else None) if last.keeps_locks else last.end_ns
            yield Group(kept, [kept[0].sent_at_ns], end_ns)
