"""The settings of a scenario's links and relays, and the breakdown of a message's delay (§5.2, §5A.2).

These are plain values, whose behaviour is implemented in `simulator/network/`. To *dial* is to open
a connection, and a link is *cold* while it has none. `_ppm` means parts per million.
"""

from typing import Any, Final, Literal

import msgspec

from simharness.support.checked_struct import CheckedStruct

Occupancy = Literal["arrival", "wire"]
"""When a link is free for the next message (§5.4).

With `"wire"` it is free when the last byte has left, as a real link is. With `"arrival"` it is busy
until the message has arrived, so it carries one message at a time.

Example:
    >>> one_at_a_time = sim.links(latency_ms=50, occupancy="arrival")
"""


class LinkPolicy(CheckedStruct, frozen=True, kw_only=True):
    """The latency, loss and bandwidth of one directed link.

    `sim.links` explains the fields, and draws policies.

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
    """How long a failed dial takes. If this or `dial_failure_prob_ppm` is set, senders wait for dials."""
    dial_failure_prob_ppm: int = 0
    dial_retries: int = 0

    @property
    def dials_can_fail(self) -> bool:
        """Whether a dial blocks the sender and may fail. Otherwise a dial only delays the message."""
        return bool(self.dial_timeout_ns or self.dial_failure_prob_ppm)


class LinkOverrides(CheckedStruct, frozen=True, kw_only=True):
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


class LinkRef(CheckedStruct, frozen=True, kw_only=True, order=True, rename={"source": "from", "target": "to"}):
    """Names the link from `source` to `target`, for a fault. For a pair with a relay, it means both legs.

    Example:
        >>> sim.extension.Topology(scenario).legs_named(sim.scenario.LinkRef(source="c", target="a"))
        (('c', 'R'), ('R', 'a'))
    """

    source: str
    target: str


class RelayDecl(CheckedStruct, frozen=True, kw_only=True):
    """A relay of a scenario, with its limits (§5A.2).

    `sim.strategies.relays` explains them, and draws relays.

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
    """The parts of one delivery's delay, in nanoseconds.

    Their sum is exactly the arrival time minus the send time (§5.7, §11.3).

    For a relayed route, each link term is the sum over both links.
    """

    base_latency: int = 0
    occupancy_wait: int = 0
    """Waiting for earlier messages to free the link."""
    serialisation: int = 0
    """The message's size divided by the bandwidth."""
    jitter: int = 0
    """May be negative."""
    clamp: int = 0
    """The correction that keeps latency plus jitter from being negative."""
    latency_spike: int = 0
    relay_buffer: int = 0
    """Added by a `RelayBuffer` or `MessageDelay` fault."""
    dial: int = 0
    order_wait: int = 0
    """Added so that the message does not overtake the previous message."""
    reorder: int = 0
    """Added so that the next message can overtake this message."""
    relay_ingress: int = 0
    """Ingress queueing and serialisation."""
    relay_egress: int = 0
    """Egress queueing and serialisation."""
    relay_cold_start: int = 0


NO_DELAY: Final = Delay()
"""A placeholder for runs that do not compute the breakdown, because no observer would read it."""
