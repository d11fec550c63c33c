"""Detect a peer that stays busy indefinitely, for example in a reconnect storm.

Such a peer uses a lot of real time while virtual time barely advances. `ProcessHost` reports the
system calls of each turn here, and aborts the run when they exceed the limit. Counting calls
instead of real time makes the abort reproducible on any machine.

Importing a large package takes tens of thousands of calls, mostly clock reads for Python's import
locks. Each module that is loaded therefore pays for a fixed number of calls. Exempting all calls
during an import would hide a loop at the top level of a module.

Copying a database takes as many calls as a flood. So the bytes of large packets pay for calls too, up to a limit.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from simharness.support.units import NS_PER_MS, NS_PER_S

_CALLS_PER_TURN: Final = 10
"""The overhead of a turn, as the number of calls that take about the same real time."""
_DRAIN_S: Final = 50
"""A full bucket drains in this many virtual seconds, so light background work never accumulates.

The default limit thus allows 5,000 calls per second. An idle etcd member makes fewer than 2,000.
"""
_CALLS_PER_NOTE: Final = 50_000
"""The interval between progress messages. It corresponds to a few seconds of real time."""
_CALLS_PER_MODULE: Final = 100
"""The calls that do not count when a module is loaded. The average module of PyTorch takes about 30."""
_MAX_FREE_LOADS: Final = 32
"""How often a module may be loaded for free. That suits a pool of workers, and still stops a restart loop."""
_MIN_BULK_BYTES: Final = 1_024
"""The size from which a packet counts as part of a transfer."""
_BULK_BYTES_PER_CALL: Final = 128
_MAX_BULK_BYTES: Final = 256 << 20
"""The bytes that pay for calls, since the peer's start. A flood of large messages still ends."""
_MAX_CALLS_PER_PACKET: Final = 100
"""A busy peer that makes more calls than this for each packet is not busy because of the packets."""


class Workload:
    """A leaky bucket that holds up to `limit` calls of one peer, since its latest start."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._level = 0
        """The calls in the bucket, scaled by `_DRAIN_S * NS_PER_S` so that draining needs no rounding."""
        self._last_turn_ns = 0
        self._loads_by_module: Counter[bytes] = Counter()
        self._bulk_bytes_left = _MAX_BULK_BYTES
        self.calls = 0
        """All calls so far, including those of imports."""
        self.busy_since_ns = 0
        """When the bucket was last empty."""
        self.sent: Counter[str] = Counter()
        """The packets that the peer has sent since `busy_since_ns`, by receiver."""
        self.received: Counter[str] = Counter()
        """The packets that it has received in that time, by sender."""
        self._busy_calls = 0
        """The calls in that time, without those of imports."""

    def add_turn(self, calls: int, now_ns: int, opened_paths: Iterable[bytes] = ()) -> bool:
        """Count a turn, given its calls and the real files that it opened. Return whether a progress message is due."""
        import_calls = min(calls, self._count_free_loads(opened_paths) * _CALLS_PER_MODULE)
        calls += _CALLS_PER_TURN
        previous_total = self.calls
        self._level -= (now_ns - self._last_turn_ns) * self._limit
        if self._level <= 0:
            self._level = 0
            self.busy_since_ns = now_ns
            self.sent.clear()
            self.received.clear()
            self._busy_calls = 0
        self._busy_calls += calls - import_calls
        self._level += (calls - import_calls) * _DRAIN_S * NS_PER_S
        self._last_turn_ns = now_ns
        self.calls = previous_total + calls
        return self.calls // _CALLS_PER_NOTE > previous_total // _CALLS_PER_NOTE

    def add_packets(self, received: Iterable[tuple[str, bytes]], sent: Iterable[tuple[str, bytes]]) -> None:
        """Count the packets of the latest turn, each given with the peer at its other end."""
        for counts, packets in ((self.received, received), (self.sent, sent)):
            for peer, data in packets:
                counts[peer] += 1
                if _MIN_BULK_BYTES <= len(data) <= self._bulk_bytes_left:
                    self._bulk_bytes_left -= len(data)
                    self._level -= len(data) // _BULK_BYTES_PER_CALL * _DRAIN_S * NS_PER_S

    @property
    def is_flood(self) -> bool:
        """Whether packets explain the calls since `busy_since_ns`."""
        return (self.sent.total() + self.received.total()) * _MAX_CALLS_PER_PACKET >= self._busy_calls

    def describe_excess(self, peer: str, location: str) -> str:
        """Say why the peer is over its limit, and what to look for. `location` is where it waits."""
        since_ms = self.busy_since_ns // NS_PER_MS
        if self.is_flood:
            return (
                f"a flood of messages: since {since_ms:,} ms, {peer} has {self._describe_packets()}. "
                "Look for a message that is always answered, forwarded or retried, or raise `max_busy_calls`"
            )
        return (
            f"{peer} has made more than {self._limit:,} calls without a rest, "
            f"since {since_ms:,} ms. It is now here: {location}. "
            "Look for a loop that retries or polls without a pause, or raise `max_busy_calls` if this is expected"
        )

    def _describe_packets(self) -> str:
        """Say how many packets the peer has sent and received since `busy_since_ns`, and name the busiest peers."""
        parts = []
        for verb, preposition, counts in (("sent", "to", self.sent), ("received", "from", self.received)):
            busiest = "".join(f" ({count:,} {preposition} {peer})" for peer, count in counts.most_common(1))
            parts.append(f"{verb} {counts.total():,} packets{busiest}")
        return " and ".join(parts)

    def _count_free_loads(self, opened_paths: Iterable[bytes]) -> int:
        """Note the modules among these files, and return how many of their loads are free."""
        free_loads = 0
        for path in opened_paths:
            if path.endswith(b".pyc"):  # Python tries to open this file even if it does not exist
                self._loads_by_module[path] += 1
                if self._loads_by_module[path] <= _MAX_FREE_LOADS:
                    free_loads += 1
        return free_loads

    @property
    def is_over_limit(self) -> bool:
        """Whether the bucket overflows."""
        return self._level > self._limit * _DRAIN_S * NS_PER_S
