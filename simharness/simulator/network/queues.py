"""Transmission slots and buffered bytes of a relay (§5A.3, rulings R1, R2).

Sends are processed in the order of the calls, but messages from different inbound legs reach the relay in another order. Both
classes therefore accept arrivals in any order, but not before the time of the call. This costs about as much as ordered arrivals.
"""

from bisect import bisect_left, bisect_right
from typing import Final

_FEW: Final = 64
"""Old entries are removed only above this number, and then whenever the number has doubled."""


class Tail:
    """Computes when a relay resource is free for a message that arrives at a given time.

    A message waits for the messages that arrived before it or at the same time. It never moves an assigned slot (ruling R1). Only
    the latest end among earlier arrivals matters. So the class stores a list of arrivals and ends in which both increase.
    """

    def __init__(self) -> None:
        self._arrivals: list[int] = []
        self._ends: list[int] = []
        self._limit = _FEW

    def seen_from(self, arrival_ns: int) -> int:
        """Return the latest end of a slot whose message arrived no later than `arrival_ns`; 0 if there is none."""
        arrivals = self._arrivals
        if arrivals and arrival_ns >= arrivals[-1]:
            return self._ends[-1]
        index = bisect_right(arrivals, arrival_ns)
        return self._ends[index - 1] if index else 0

    def give(self, arrival_ns: int, end_ns: int, now_ns: int) -> None:
        """Add a slot that ends at `end_ns`, not before `seen_from(arrival_ns)`. Later calls pass no arrival before `now_ns`."""
        arrivals, ends = self._arrivals, self._ends
        if not arrivals or arrival_ns >= arrivals[-1]:
            arrivals.append(arrival_ns)
            ends.append(end_ns)
        else:
            self._give_between(arrival_ns, end_ns)
        if len(arrivals) > self._limit:
            settled = max(0, bisect_right(arrivals, now_ns) - 1)  # up to now, only the last entry is still needed
            del arrivals[:settled]
            del ends[:settled]
            self._limit = max(_FEW, 2 * len(arrivals))

    def _give_between(self, arrival_ns: int, end_ns: int) -> None:
        """Insert an entry before those of later arrivals, and remove the entries that end earlier than it."""
        arrivals, ends = self._arrivals, self._ends
        index = stop = bisect_right(arrivals, arrival_ns)
        while stop < len(ends) and ends[stop] <= end_ns:
            stop += 1
        arrivals[index:stop] = (arrival_ns,)
        ends[index:stop] = (end_ns,)


class BufferedBytes:
    """The number of bytes that a relay buffers at each time from now on. Each message counts in [arrival, egress end) (ruling R2).

    It is a list of changes in time order, with a cursor after the last requested arrival. Arrivals come nearly in order, so the
    cursor moves by few entries in each call.
    """

    def __init__(self) -> None:
        self._changes: list[tuple[int, int]] = []
        self._place = 0
        self._level = 0
        self._latest_ns = 0
        self._limit = _FEW

    def peak(self, arrival_ns: int, end_ns: int) -> int:
        """Return the largest number of buffered bytes at `arrival_ns` and at each admitted arrival before `end_ns`."""
        self._seek(arrival_ns)
        changes, index, level = self._changes, self._place, self._level
        peak = level
        last_ns = min(end_ns - 1, self._latest_ns)  # after the last admitted arrival the number only decreases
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
        # At one instant departures are listed before arrivals. So no partial sum exceeds the real number of buffered bytes.
        self._changes.insert(self._place, (arrival_ns, byte_len))
        self._place += 1
        self._level += byte_len
        self._changes.insert(bisect_left(self._changes, (end_ns,), self._place), (end_ns, -byte_len))
        self._latest_ns = max(self._latest_ns, arrival_ns)
        if len(self._changes) > self._limit:
            settled = bisect_left(self._changes, (now_ns + 1,), 0, self._place)
            del self._changes[:settled]
            self._place -= settled
            self._limit = max(_FEW, 2 * len(self._changes))

    def _seek(self, when_ns: int) -> None:
        changes, index, level = self._changes, self._place, self._level
        while index < len(changes) and changes[index][0] <= when_ns:
            level += changes[index][1]
            index += 1
        while index and changes[index - 1][0] > when_ns:
            index -= 1
            level -= changes[index][1]
        self._place, self._level = index, level
