"""The interface between engine and network (§3.2): two queries and their answers."""

from typing import Any, Literal, NamedTuple, Protocol

import msgspec

from simharness.contracts.mutations import Mutation

DropReason = Literal[
    "no_route",
    "partitioned",
    "lossy",
    "message_loss",
    "dial_failed",
    "relay_queue_full",
    "relay_down",
    "relay_peer_conn_down",
]
"""Why a send was refused (`DropOnSend`)."""

LostReason = Literal["host_halted", "host_killed", "partition", "relay_down", "relay_peer_conn_down"]
"""Why a message in flight was lost (`DropOnDelivery`)."""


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


class Notice(msgspec.Struct, frozen=True, gc=False):
    """A network event that hosts do not see (§4.7): one future or past record of the bundle.

    If `at_ns` is in the future, the engine queues the notice and writes it at that time unless it was cancelled (ruling E3). Only
    `CacheStateChange` may lie in the past (ruling V6). `relay_delta` changes the relay's running total of bytes when the notice is
    written. The engine writes the new total as `enqueued_bytes` into `RelayEnqueue` and `RelayDequeue`: the notices with a `relay`
    and without a reason.
    """

    at_ns: int
    host_id: str | None
    kind_tag: str
    event: dict[str, Any]
    relay: str | None = None
    relay_delta: int = 0


class Arrive(msgspec.Struct, frozen=True, gc=False):
    """The message is on its way. `message_id` rises with every send accepted for routing.

    `duplicate` is the result for the second copy of the message, if there was one (`DuplicateBurst`). The copy has a separate id,
    notices and delay. It cannot be duplicated again.
    """

    at_ns: int
    message_id: int
    notices: tuple[Notice, ...] = ()
    delay: Delay = Delay()
    duplicate: "Arrive | Drop | None" = None
    is_copy: bool = False


class Drop(msgspec.Struct, frozen=True, gc=False):
    """The message was refused. If a relay has seen it, `message_id` can cancel the relay's notices; else it is -1."""

    reason: DropReason
    message_id: int = -1
    notices: tuple[Notice, ...] = ()


SendOutcome = Arrive | Drop


class Dial(NamedTuple):
    """A dial that a sender waits for until `until_ns`."""

    until_ns: int
    succeeds: bool


class InvalidatedDelivery(NamedTuple):
    """A delivery that a mutation cancelled."""

    at_ns: int
    message_id: int
    source: str
    target: str
    sent_at_ns: int
    reason: LostReason


class MutationEffect(NamedTuple):
    """The effect of a mutation on the network.

    `invalidated` is sorted by (at_ns, message_id), which is queue-key order: the engine drops these deliveries and their
    pending notices other than relay ones. `killed_messages` names every message whose pending *relay* notices are cancelled
    too, and `relay_emptied` the relay whose running total becomes 0 (`RelayKill`).
    """

    invalidated: tuple[InvalidatedDelivery, ...] = ()
    notices: tuple[Notice, ...] = ()
    killed_messages: tuple[int, ...] = ()
    relay_emptied: str | None = None


class Network(Protocol):
    """A directed graph of links and relays that answers send queries deterministically (§5)."""

    def send(self, source: str, target: str, byte_len: int, sent_at_ns: int, tag: str = "") -> SendOutcome:
        """Route one message of `byte_len` bytes on the wire, with its type tag. Times never decrease from call to call."""

    def dial(self, source: str, target: str, now_ns: int, *, generation: int, is_gone: bool) -> Dial | Drop | None:
        """Connect two hosts before a message is sent (ruling N27). It is called only if the dials of some link can fail.

        Args:
            source: The host that sends.
            target: The host to reach.
            now_ns: The clock.
            generation: A number that changes whenever one of the two processes starts again.
            is_gone: Whether the target's process has ended.

        Returns:
            None if the message can be sent, else a dial to wait for before the next call, or a `Drop` after the last retry.
        """

    def apply_mutation(self, mutation: Mutation, at_ns: int) -> MutationEffect:
        """Apply a mutation. Kinds that do not concern the network have no effect."""
