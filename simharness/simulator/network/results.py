"""The values that the network returns to the engine (§3.2).

The network neither delivers nor records anything itself. A send returns `Arrive` or `Drop`, and a
fault returns a `MutationEffect`. The engine then queues or cancels deliveries, and records the
attached notices.
"""

from typing import Any, Final, Literal, NamedTuple

import msgspec

from simharness.simulator.scenario.links import NO_DELAY, Delay

NO_MESSAGE_ID: Final = -1
"""A message id that matches no message, for notices that can never be cancelled."""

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
    """A network event that is recorded, but that hosts do not see (§4.7).

    The engine queues a future notice, and records it at `at_ns` unless a fault has cancelled it.
    Only a `CacheStateChange` may lie in the past, because a link detects those changes lazily.
    """

    at_ns: int
    host_id: str | None
    kind_tag: str
    event: dict[str, Any]
    relay: str | None = None
    """The relay that reports the event, or None if a link does."""
    relay_delta: int = 0
    """The change in the relay's queued bytes. The engine records the running total as `enqueued_bytes`."""


class Arrive(msgspec.Struct, gc=False):
    """The message is on its way. `message_id` rises with every send accepted for routing.

    `duplicate` is the result for the second copy of the message, if there was one (`DuplicateBurst`).
    The copy has a separate id, notices and delay. It cannot be duplicated again.
    """

    at_ns: int
    message_id: int
    notices: tuple[Notice, ...] = ()
    delay: Delay = NO_DELAY
    duplicate: "Arrive | Drop | None" = None
    is_copy: bool = False


class Drop(msgspec.Struct, gc=False):
    """The message will not arrive. It has an id only if it reaches a relay, whose notices may be cancelled."""

    reason: DropReason
    message_id: int = NO_MESSAGE_ID
    notices: tuple[Notice, ...] = ()


SendOutcome = Arrive | Drop


class Dial(NamedTuple):
    """A connection attempt, which blocks the sender until `until_ns`."""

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
    """What the engine must cancel and record after the network has applied a mutation."""

    invalidated: tuple[InvalidatedDelivery, ...] = ()
    """The deliveries to cancel, along with their pending link notices. Sorted by (time, id), like the queue."""
    notices: tuple[Notice, ...] = ()
    killed_messages: tuple[int, ...] = ()
    """After a `RelayKill`, the ids of the messages whose pending relay notices are cancelled."""
    relay_emptied: str | None = None
    """After a `RelayKill`, the relay whose count of queued bytes returns to 0."""
