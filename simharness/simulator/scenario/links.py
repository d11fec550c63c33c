"""Link and relay policies (§5.2, §5A.2), and the parts of a message's delay."""

from typing import Any, Final, Literal

import msgspec

Occupancy = Literal["arrival", "wire"]
"""When a link is free for the next message (§5.4, ruling N1).

With `"wire"` it is free when the last byte has left, as a real link is. With `"arrival"` it is busy until the message has
arrived, so it carries one message at a time.

Example:
    >>> one_at_a_time = sim.links(latency_ms=50, occupancy="arrival")
"""


class LinkPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """The latency, loss and bandwidth of one directed link. `sim.links` explains the fields, and draws policies.

    The defaults match a scenario's `[default_link]`: a local network without faults.

    Example:
        >>> wan = sim.scenario.LinkPolicy(latency_ns=80 * MS, occupancy="wire")
        >>> run = sim.simulate(replace(scenario, default_link=wan))
        >>> run.trace.of_kind("Stored")[0].at_ns // MS
        80
    """

    latency_ns: int = 1_000_000
    jitter_stddev_ns: int = 0
    loss_prob_ppm: int = 0
    reorder_prob_ppm: int = 0
    bandwidth_bps: int = 125_000_000
    """Bytes (not bits) per second."""
    cold_dial_penalty_ns: int = 0
    cache_warm_after_ns: int = 0
    cache_invalidate_after_idle_ns: int = 30_000_000_000
    occupancy: Occupancy = "arrival"
    dial_timeout_ns: int = 0
    """How long a failed dial takes. With this field or the next one, senders wait for dials (ruling N27)."""
    dial_failure_prob_ppm: int = 0
    dial_retries: int = 0

    @property
    def dials_can_fail(self) -> bool:
        """Whether senders dial the link and wait, instead of sending a message that is late."""
        return bool(self.dial_timeout_ns or self.dial_failure_prob_ppm)


class LinkOverrides(msgspec.Struct, frozen=True, kw_only=True):
    """Any subset of a `LinkPolicy`; None means that the field is not set."""

    latency_ns: int | None = None
    jitter_stddev_ns: int | None = None
    loss_prob_ppm: int | None = None
    reorder_prob_ppm: int | None = None
    bandwidth_bps: int | None = None
    cold_dial_penalty_ns: int | None = None
    cache_warm_after_ns: int | None = None
    cache_invalidate_after_idle_ns: int | None = None
    occupancy: Occupancy | None = None
    dial_timeout_ns: int | None = None
    dial_failure_prob_ppm: int | None = None
    dial_retries: int | None = None

    def given(self) -> dict[str, Any]:
        """Return the fields that are set, in declaration order."""
        return {name: value for name in self.__struct_fields__ if (value := getattr(self, name)) is not None}

    def over(self, base: LinkPolicy) -> LinkPolicy:
        """Return `base` with the given fields replaced."""
        given = self.given()
        return msgspec.structs.replace(base, **given) if given else base


class LinkRef(msgspec.Struct, frozen=True, kw_only=True, order=True, rename={"source": "from", "target": "to"}):
    """Names the link from `source` to `target`, for a fault. For a pair with a relay, it means both legs (ruling N17).

    Example:
        >>> sim.extension.Topology(scenario).legs_named(sim.scenario.LinkRef(source="c", target="a"))
        (('c', 'R'), ('R', 'a'))
    """

    source: str
    target: str


class RelayDecl(msgspec.Struct, frozen=True, kw_only=True):
    """A relay of a scenario, with its limits (§5A.2). `sim.strategies.relays` explains them, and draws relays.

    Example:
        >>> tiny = replace(scenario.relays[0], queue_depth_bytes=10)
        >>> run = sim.simulate(replace(scenario, relays=(tiny,)))
        >>> len(run.trace.of_kind("RelayDrop"))
        1
    """

    id: str
    ingress_capacity_bps: int
    egress_capacity_bps_per_link: int
    queue_depth_bytes: int
    queue_discipline: Literal["fifo"] = "fifo"
    cold_start_penalty_ns: int = 0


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
