"""Messages that no node of a healthy cluster sends, as arguments of the command `receive`. A node must survive each."""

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
_LATE_TOMBSTONE: Final = NameEntry("old", _SENDER, _SENDER, 2 * COLLECT_AFTER, 1, tombstone=True)
"""It moves the logical clock as far as thousands of registrations would. Earlier tombstones may then be collected."""


def _text(message: Message) -> tuple[str, str]:
    return TAGS[type(message)], encode(message).decode()


STRAY_MESSAGES: Final[Mapping[str, tuple[str, str]]] = {
    "late_tombstone": _text(RegistryGossip(sender=_SENDER, entries=(_LATE_TOMBSTONE,))),
    "truncated": (TAGS[Ping], '{"from":'),
    "broken_gossip": _text(Ping(_SENDER, _UNUSED_SEQUENCE, b"[{")),
    "irrefutable_claim": _text(Ack(_SENDER, _UNUSED_SEQUENCE, _IRREFUTABLE)),
}
"""The tag and the payload of each. All come from the peer `a`."""
