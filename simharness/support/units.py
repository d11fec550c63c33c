"""Integer units: nanoseconds, bytes a second, parts per million (§4.9, §5.2, §7.4)."""

from typing import Final

U32_MAX: Final = 2**32 - 1
U63_MAX: Final = 2**63 - 1
U64_MAX: Final = 2**64 - 1

NS_PER_MS: Final = 1_000_000
"""Nanoseconds per millisecond.

Example:
    >>> state.advance(250)
    >>> state.now_ns // sim.NS_PER_MS
    250
"""
NS_PER_S: Final = 1_000_000_000
"""Nanoseconds per second.

Example:
    >>> longer = replace(scenario, duration_ns=60 * sim.NS_PER_S)
"""
PPM: Final = 1_000_000
"""The denominator of every probability."""

_POSITIVE_FIELDS: Final = (
    "bandwidth_bps",
    "ingress_capacity_bps",
    "egress_capacity_bps_per_link",
    "period_ns",
    "tick_period_ns_override",
    "window_ns",
    "min_steps",
    "nth",
    "replicas",
)
_INT32_FIELDS: Final = ("status_code", "signal")
_CLOCK_BOUNDS: Final = {"offset_ns": (-(2**63), 2**63 - 1), "drift_ppm": (1 - PPM, PPM)}
"""The limits for wrong clocks: a clock never stops, and runs at most twice as fast."""


def bounds_of(name: str) -> tuple[int, int]:
    """Return the inclusive range of an integer field or parameter, which follows from its name."""
    if name in _CLOCK_BOUNDS:
        return _CLOCK_BOUNDS[name]
    if name.endswith("_ppm"):
        return 0, PPM
    if name in _INT32_FIELDS:
        return -(2**31), 2**31 - 1
    if name in _POSITIVE_FIELDS:
        return 1, U64_MAX
    return 0, U64_MAX


def transmission_ns(byte_len: int, bandwidth_bps: int) -> int:
    """Return how long a message occupies a link or a relay, in whole nanoseconds, rounded down (§5.4 step 4).

    Args:
        byte_len: Size on the wire, in bytes.
        bandwidth_bps: Capacity in bytes (not bits) a second.

    Raises:
        ZeroDivisionError: If `bandwidth_bps` is 0.
    """
    return byte_len * NS_PER_S // bandwidth_bps


def seconds(at_ns: int) -> str:
    """Return a virtual time in seconds, rounded down to milliseconds."""
    ms = at_ns // NS_PER_MS
    return f"{ms // 1000}.{ms % 1000:03} s"
