"""The data structures with which a `Relay` plans its transmissions and its buffer space (§5A.3).

A relay plans each message when it is sent, before it reaches the relay. Inbound links differ in
latency, so a message that is planned later may arrive earlier. Both classes therefore accept
arrival times in any order, and are fastest when those are nearly sorted.

No arrival is ever before the current time `now_ns`, so older entries can be pruned.
"""

from bisect import bisect_left, bisect_right
from typing import Final

_MIN_PRUNE_SIZE: Final = 64
"""Old entries are removed only above this number, and then whenever the number has doubled."""


class PortSchedule:
    """Tracks when a relay's ingress or egress port is free for the next message.

    A message waits for all planned messages that arrive no later than it does. A slot that has been
    reserved never moves, even if an earlier arrival is planned afterwards.

    `_arrivals` and `_ends` are parallel lists, and both are sorted. They form a step function: a
    message that arrives at or after `_arrivals[i]` cannot start before `_ends[i]`.
    """

    def __init__(self) -> None:
        self._arrivals: list[int] = []
        self._ends: list[int] = []
        self._prune_above = _MIN_PRUNE_SIZE

    def busy_until(self, arrival_ns: int) -> int:
        """Return the latest end of a slot whose message arrived no later than `arrival_ns`; 0 if there is none."""
        arrivals = self._arrivals
        if arrivals and arrival_ns >= arrivals[-1]:
            return self._ends[-1]
        index = bisect_right(arrivals, arrival_ns)
        return self._ends[index - 1] if index else 0

    def reserve(self, arrival_ns: int, end_ns: int, now_ns: int) -> None:
        """Reserve the port until `end_ns`, which must not be before `busy_until(arrival_ns)`."""
        arrivals = self._arrivals
        ends = self._ends
        if not arrivals or arrival_ns >= arrivals[-1]:
            arrivals.append(arrival_ns)
            ends.append(end_ns)
        else:
            self._insert_out_of_order(arrival_ns, end_ns)
        if len(arrivals) > self._prune_above:
            # Of the past arrivals, only the latest can still affect a future message.
            obsolete_count = max(0, bisect_right(arrivals, now_ns) - 1)
            del arrivals[:obsolete_count]
            del ends[:obsolete_count]
            self._prune_above = max(_MIN_PRUNE_SIZE, 2 * len(arrivals))

    def _insert_out_of_order(self, arrival_ns: int, end_ns: int) -> None:
        """Insert a slot in arrival order. Later arrivals that end no later become redundant, and are removed."""
        arrivals = self._arrivals
        ends = self._ends
        index = stop = bisect_right(arrivals, arrival_ns)
        while stop < len(ends) and ends[stop] <= end_ns:
            stop += 1
        arrivals[index:stop] = (arrival_ns,)
        ends[index:stop] = (end_ns,)


class BufferedBytes:
    """The number of bytes in a relay's buffer, as a function of time.

    A message occupies the buffer from its arrival up to, but excluding, the end of its egress.

    `_changes` holds (time, change in bytes) pairs in time order. `_level` is always the sum of the
    changes before the index `_cursor`, including pruned changes. Arrivals are nearly in order, so
    each call moves the cursor by only a few entries.
    """

    def __init__(self) -> None:
        self._changes: list[tuple[int, int]] = []
        self._cursor = 0
        self._level = 0
        self._last_arrival_ns = 0
        self._prune_above = _MIN_PRUNE_SIZE

    def peak(self, arrival_ns: int, end_ns: int) -> int:
        """Return the maximum number of buffered bytes from `arrival_ns` until just before `end_ns`."""
        self._seek(arrival_ns)
        changes = self._changes
        index = self._cursor
        level = self._level
        peak = level
        last_ns = min(end_ns - 1, self._last_arrival_ns)  # after the last admitted arrival the number only decreases
        while index < len(changes) and changes[index][0] <= last_ns:
            level += changes[index][1]
            index += 1
            peak = max(peak, level)
        return peak

    def add(self, arrival_ns: int, end_ns: int, byte_len: int, now_ns: int) -> None:
        """Add `byte_len` bytes in [arrival_ns, end_ns). Later calls pass no time before `now_ns`."""
        if end_ns == arrival_ns:
            return
        self._seek(arrival_ns)
        # At one instant departures are listed before arrivals. So no partial sum exceeds the real
        # number of buffered bytes.
        self._changes.insert(self._cursor, (arrival_ns, byte_len))
        self._cursor += 1
        self._level += byte_len
        departure_index = bisect_left(self._changes, (end_ns,), self._cursor)
        self._changes.insert(departure_index, (end_ns, -byte_len))
        self._last_arrival_ns = max(self._last_arrival_ns, arrival_ns)
        if len(self._changes) > self._prune_above:
            obsolete_count = bisect_left(self._changes, (now_ns + 1,), 0, self._cursor)
            del self._changes[:obsolete_count]
            self._cursor -= obsolete_count
            self._prune_above = max(_MIN_PRUNE_SIZE, 2 * len(self._changes))

    def _seek(self, when_ns: int) -> None:
        """Move the cursor just past the last change at or before `when_ns`."""
        changes = self._changes
        index = self._cursor
        level = self._level
        while index < len(changes) and changes[index][0] <= when_ns:
            level += changes[index][1]
            index += 1
        while index and changes[index - 1][0] > when_ns:
            index -= 1
            level -= changes[index][1]
        self._cursor = index
        self._level = level
