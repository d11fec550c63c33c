"""Stops a peer that stays busy without end, such as in a storm of reconnects (ruling PG16)."""

from typing import Final

from simharness.support.units import NS_PER_S

_CALLS_PER_TURN: Final = 10
"""A turn costs about as much real time as so many calls."""
_DRAIN_S: Final = 50
"""A peer may use its whole limit once in so many virtual seconds. So background work never adds up, however long the run is.

By default that allows 5,000 calls in a second. An idle member of etcd makes about 2,000.
"""
_CALLS_PER_NOTE: Final = 50_000
"""A few seconds of real time."""


class Workload:
    """Counts the calls of one peer in a leaky bucket. It measures no real time, so a file replays the abort on any machine."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._level = 0
        """The calls in the bucket, times the nanoseconds of `_DRAIN_S`. In this unit the drain needs no rounding."""
        self._last_ns = 0
        self.calls = 0
        """All calls so far."""
        self.busy_since_ns = 0
        """When the bucket was last empty."""

    def add_turn(self, calls: int, now_ns: int) -> bool:
        """Count a turn with its calls, and return whether the user should hear of the progress."""
        calls, before = calls + _CALLS_PER_TURN, self.calls
        self._level -= (now_ns - self._last_ns) * self._limit
        if self._level <= 0:
            self._level, self.busy_since_ns = 0, now_ns
        self._level += calls * _DRAIN_S * NS_PER_S
        self._last_ns, self.calls = now_ns, before + calls
        return self.calls // _CALLS_PER_NOTE > before // _CALLS_PER_NOTE

    @property
    def is_over_limit(self) -> bool:
        """Whether the bucket overflows."""
        return self._level > self._limit * _DRAIN_S * NS_PER_S
