"""The answers of the network to the engine (§3.2)."""

from typing import Any, Literal, NamedTuple

import msgspec

from simharness.simulator.scenario.links import NO_DELAY, Delay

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


class Notice(msgspec.Struct, gc=False):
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


class Arrive(msgspec.Struct, gc=False):
    """The message is on its way. `message_id` rises with every send accepted for routing.

    `duplicate` is the result for the second copy of the message, if there was one (`DuplicateBurst`). The copy has a separate id,
    notices and delay. It cannot be duplicated again.
    """

    at_ns: int
    message_id: int
    notices: tuple[Notice, ...] = ()
    delay: Delay = NO_DELAY
    duplicate: "Arrive | Drop | None" = None
    is_copy: bool = False


class Drop(msgspec.Struct, gc=False):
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
