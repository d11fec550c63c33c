"""Why a message took as long as it did."""

from typing import Final

import msgspec


class Delay(msgspec.Struct, frozen=True, gc=False):
    """The parts of one delivery's delay, in nanoseconds. Their sum is exactly the arrival time minus the send time (§5.7, §11.3).

    For a relayed route the edge terms are the sums over both legs. `jitter` may be negative; `clamp` is the correction that keeps
    latency plus jitter at zero or above (ruling N2).
    """

    base_latency: int = 0
    occupancy_wait: int = 0
    serialisation: int = 0
    jitter: int = 0
    clamp: int = 0
    latency_spike: int = 0
    relay_buffer: int = 0
    dial: int = 0
    order_wait: int = 0
    reorder: int = 0
    relay_ingress: int = 0
    """Ingress queueing and serialisation."""
    relay_egress: int = 0
    """Egress queueing and serialisation."""
    relay_cold_start: int = 0


NO_DELAY: Final = Delay()
"""Stands for the parts of a delay in a run without an observer."""
