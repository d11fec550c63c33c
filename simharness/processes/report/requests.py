"""Describes the requests of a run, and groups them into transactions and repetitions.

A `Request` is an exchange in a protocol that we can decode, such as an SQL statement with its reply.
A failure report has room for only a few dozen of them, while tests and workers often poll for a long
time. So `groups_of` drops the requests that drivers send on their own, and merges repetitions.
`relevance.py` then ranks the groups.

A request's fields tell how far it got:

    arrived_at_ns  reply  replied_at_ns
    None           ""     None           the request never arrived
    set            ""     None           the server has not replied
    set            text   None           the reply never arrived
    set            text   set            complete
    set            ""     set            complete, and no reply is expected

`transaction` is 0 outside a transaction, and `keeps_locks` means that the request leaves an SQL
transaction open. `closed` holds when the connection was closed or reset, and by which side.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from simharness.processes.protocols.packet_reading import Request, without_columns
from simharness.processes.shared.interactions import RequestEffect
from simharness.support.units import NS_PER_MS, seconds

_LATE_NS: Final = 500 * NS_PER_MS
"""Shorter delays are not mentioned."""
MIN_REPEATS: Final = 3
"""This many equal rows are merged. Two stay separate, because the duplicate may be the bug."""
_QUEUED: Final = "QUEUED"
"""The reply of Redis to a command between `MULTI` and `EXEC`."""
_TIME: Final = re.compile(r"\b1\d{9}(?:\d{3}){0,3}(?:\.\d+)?\b|\d\d:\d\d:\d\d(?:\.\d+)?")
"""A Unix time in seconds or a smaller unit, or a time of day."""
_LONG_ID: Final = re.compile(r"(?<![0-9a-f])(?:[0-9a-f]{8}(?:-[0-9a-f]{4}){4}[0-9a-f]{8}|(?=\d*[a-f])[0-9a-f]{24,})")
"""A UUID or a hash."""


class Group(NamedTuple):
    """A transaction, or a request outside of one, with its repetitions."""

    requests: Sequence[Request]
    """The requests of the first repetition. Never empty."""
    times: list[int]
    """When each repetition began."""
    end_ns: int | None
    """When the first repetition ended, or None if it never did."""

    @property
    def touches(self) -> list[str]:
        """The tables, keys or paths that the group reads or writes."""
        return [name for request in self.requests for name in request.touches]

    @property
    def writes(self) -> list[str]:
        """The tables, keys or paths that the group may write."""
        return [name for request in self.requests if request.effect.can_write for name in request.touches]

    @property
    def can_write(self) -> bool:
        """Whether any request may write, even if we do not know what it touches."""
        return any(request.effect.can_write for request in self.requests)

    @property
    def has_failed(self) -> bool:
        """Whether any request got an error or no reply."""
        return any(request.has_failed for request in self.requests)

    @property
    def is_one_read(self) -> bool:
        """Whether the group is a single request that changes nothing."""
        return len(self.requests) == 1 and not self.can_write

    @property
    def is_polling(self) -> bool:
        """Whether the group is repeated, and neither changes anything nor fails."""
        return len(self.times) > 1 and not self.can_write and not self.has_failed

    def texts(self) -> Iterator[tuple[Sequence[Request], str]]:
        """For each report row of this group, yield the requests that the row covers and its text."""
        suffix = ""
        if len(self.times) > 1:
            suffix = f" ({len(self.times)} times, until {seconds(self.times[-1])})"

        *queued, last = self.requests
        if queued and all(request.reply == _QUEUED for request in queued):
            # Redis runs the queued commands atomically, so they share a row.
            text = f"MULTI {'; '.join(request.text for request in self.requests)}"
            yield self.requests, abbreviated(describe_request(last._replace(text=text, transaction=0))) + suffix
            return

        for request in self.requests:
            shortened = request._replace(text=without_columns(request.text))
            if self.is_one_read and self.end_ns is not None:
                shortened = shortened._replace(transaction=0)  # the number would link it to no other row
            yield (request,), abbreviated(describe_request(shortened)) + suffix


def abbreviated(text: str) -> str:
    """Shorten each UUID and hash.

    Both ends are kept, because some ids share a prefix (the time) and others a suffix (the machine).
    """
    return _LONG_ID.sub(lambda match: f"{match[0][:4]}..{match[0][-4:]}", text)


def describe_request(request: Request) -> str:
    """Return a line such as `tx3 COMMIT -> no reply (arrives at 2.000 s)`."""
    text = f"{request.text} -> {_outcome(request)}"
    if request.transaction:
        text = f"tx{request.transaction} {text}"
    if notes := _delivery_notes(request):
        text += f" ({'; '.join(notes)})"
    return text


def describe_origin(request: Request) -> str:
    """Return the application's line that has sent a request, and its job, as in `mail.py:12, job send_mail`."""
    if request.origin is None:
        return ""
    parts = []
    if request.origin.stack:
        parts.append(str(request.origin.stack[-1]))
    if request.origin.job:
        parts.append(f"job {request.origin.job}")
    return ", ".join(parts)


def _outcome(request: Request) -> str:
    if request.reply:
        return request.reply
    if request.replied_at_ns is not None:  # the request needs no reply
        return "sent"
    return "never arrives" if request.arrived_at_ns is None else "no reply"


def _delivery_notes(request: Request) -> list[str]:
    """Describe long delays, a lost reply, and a connection that closed before the reply arrived."""
    notes = []
    if request.arrived_at_ns is not None and request.arrived_at_ns - request.sent_at_ns >= _LATE_NS:
        notes.append(f"arrives at {seconds(request.arrived_at_ns)}")

    if request.replied_at_ns is None and request.closed and request.is_reset_injected:
        reset_ns, _ = request.closed
        effect = "loses the reply" if request.reply else "ends the connection"
        return [*notes, f"the injected reset {effect} at {seconds(reset_ns)}"]

    if request.replied_at_ns is None:
        if request.reply:
            notes.append("the reply never arrives")
    elif request.replied_at_ns - (request.arrived_at_ns or 0) >= _LATE_NS:
        notes.append(f"reply at {seconds(request.replied_at_ns)}")

    if request.closed:
        closed_ns, how_closed = request.closed
        if request.replied_at_ns is None:
            server_replied_and_closed = bool(request.reply) and how_closed.startswith(f"{request.server} closes")
            is_notable = not server_replied_and_closed
        else:
            is_notable = closed_ns < request.replied_at_ns - _LATE_NS
        if is_notable:
            notes.append(f"{how_closed} at {seconds(closed_ns)}")
    return notes


def groups_of(requests: Sequence[Request], first_fault_ns: int) -> list[Group]:
    """Group requests into transactions, merge repetitions, and sort the groups by their start.

    Requests that failed before `first_fault_ns` may have met a server that was still starting.
    """
    merged = []
    for series in _find_repetitions(_unmerged_groups(requests, first_fault_ns)):
        if len(series) < MIN_REPEATS:
            merged.extend(series)
        else:
            merged.append(series[0]._replace(times=[group.times[0] for group in series]))
    return sorted(merged, key=lambda group: group.times[0])


def _find_repetitions(groups: Iterable[Group]) -> list[list[Group]]:
    """Split groups into series with the same requests. A different reply starts a new series."""
    all_series: list[list[Group]] = []
    open_series: dict[tuple[str, ...], list[Group]] = {}
    for group in groups:
        first = group.requests[0]
        # Polls and heartbeats often contain the current time.
        texts = [_TIME.sub("", request.text) for request in group.requests]
        key = (first.client, first.server, *texts)
        if series := open_series.get(key):
            if _replies(series[0]) == _replies(group):
                series.append(group)
                continue
            if _is_waiting(group.requests[-1]) and series[0].requests[-1].effect is RequestEffect.READ:
                continue  # the last poll, which was still waiting when the run ended
        open_series[key] = [group]
        all_series.append(open_series[key])
    return all_series


def _replies(group: Group) -> list[tuple[str, bool]]:
    """Return each reply, and whether it failed to arrive."""
    return [(request.reply, request.replied_at_ns is None) for request in group.requests]


def _is_waiting(request: Request) -> bool:
    return request.arrived_at_ns is not None and not request.reply and request.closed is None


def _unmerged_groups(requests: Sequence[Request], first_fault_ns: int) -> Iterator[Group]:
    """Yield a group for each transaction and each standalone request.

    Reads and writes are always kept. Routine requests, such as handshakes, are kept only if they fail
    in a notable way. So is the end of a transaction, unless the transaction has certainly written.
    """
    responsive_servers = {request.server for request in requests if not request.has_failed}
    first_failed = {request.connection: request for request in reversed(requests) if request.has_failed}

    def is_notable_failure(request: Request) -> bool:
        if not request.has_failed:
            return False
        if request.server in responsive_servers and request.end_ns and request.end_ns < first_fault_ns:
            return False  # the server was still starting
        if request.effect is RequestEffect.ROUTINE:
            return request.is_error or first_failed[request.connection] is request
        return True

    for transaction in _split_transactions(requests):
        kept_effects = [RequestEffect.READ, RequestEffect.MAY_WRITE, RequestEffect.WRITE]
        # `MAY_WRITE` is not enough: some systems do all their work in stored functions, and their
        # commits would take up half of the report.
        if any(request.effect is RequestEffect.WRITE for request in transaction):
            kept_effects.append(RequestEffect.END)
        kept = [request for request in transaction if request.effect in kept_effects or is_notable_failure(request)]
        if kept:
            yield Group(kept, [kept[0].sent_at_ns], _transaction_end_ns(transaction[-1]))


def _split_transactions(requests: Sequence[Request]) -> list[list[Request]]:
    """Return the requests of each transaction. A standalone request gets a list of its own."""
    transactions: dict[int, list[Request]] = {}
    for index, request in enumerate(requests):
        key = request.transaction or -index  # transaction numbers are positive, so keys cannot collide
        transactions.setdefault(key, []).append(request)
    return list(transactions.values())


def _transaction_end_ns(last_request: Request) -> int | None:
    if not last_request.keeps_locks:
        return last_request.end_ns
    # Without a commit or rollback, a transaction lasts as long as its connection.
    if last_request.closed is None:
        return None
    closed_ns, _ = last_request.closed
    return closed_ns
