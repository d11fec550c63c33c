"""Malformed and extreme messages that a SWIM node must survive.

Simulated nodes do not produce these messages by themselves, so properties inject them with the host
command `receive`, which takes a type tag and a payload.
"""

from collections.abc import Mapping
from typing import Final

from simharness.systems.swim.config import MAX_INCARNATION
from simharness.systems.swim.ids import node_id
from simharness.systems.swim.members import MemberState
from simharness.systems.swim.messages import Ack, Message, NameEntry, Ping, RegistryGossip
from simharness.systems.swim.names import COLLECT_AFTER
from simharness.systems.swim.wire import TAGS, encode, pack_updates, update_json

_SENDER: Final = node_id("a")
_UNUSED_SEQUENCE: Final = 2**40
_IRREFUTABLE: Final = pack_updates([update_json(_SENDER, MemberState.DEAD, MAX_INCARNATION)])
"""A death at the highest incarnation. No refutation could outrank it, so a node must refuse it."""
_LATE_TOMBSTONE: Final = NameEntry("old", _SENDER, _SENDER, 2 * COLLECT_AFTER, 1, tombstone=True)
"""Advances the receiver's logical clock so far that its earlier tombstones can be garbage collected."""


def _tag_and_payload(message: Message) -> tuple[str, str]:
    return TAGS[type(message)], encode(message).decode()


STRAY_MESSAGES: Final[Mapping[str, tuple[str, str]]] = {
    "late_tombstone": _tag_and_payload(RegistryGossip(sender=_SENDER, entries=(_LATE_TOMBSTONE,))),
    "truncated": (TAGS[Ping], '{"from":'),
    "broken_gossip": _tag_and_payload(Ping(_SENDER, _UNUSED_SEQUENCE, b"[{")),
    "irrefutable_claim": _tag_and_payload(Ack(_SENDER, _UNUSED_SEQUENCE, _IRREFUTABLE)),
}
"""The tag and payload of each message, by name. The cluster must have a peer `a`, their supposed sender."""
