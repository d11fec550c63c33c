"""Format messages, events and other protocol values for the report of a broken rule.

Node ids are replaced by host names, and piggybacked gossip is decoded.
"""

from collections.abc import Collection
from inspect import get_annotations
from typing import Final

import msgspec

from simharness.systems.swim.ids import ID_BYTES, Directory, NodeId
from simharness.systems.swim.members import MemberState
from simharness.systems.swim.messages import MetadataEntry, NameEntry, Record
from simharness.systems.swim.model.gossip import Claim, gossip_of, piggyback_error
from simharness.systems.swim.model.steps import Sent

_MAX_TEXT: Final = 40
"""Longer names and URLs are abbreviated, so that they do not drown out the rest of a message."""


def describe(value: object, directory: Directory) -> str:
    """Return a value as one line, such as `Ping(sender=a, sequence=3, piggyback=[Suspect(b, 0)])`."""
    if isinstance(value, bytes):
        return directory.name(NodeId(value)) if len(value) == ID_BYTES else repr(value)
    if isinstance(value, MemberState):
        return value.name.title()
    if isinstance(value, Claim | Record | NameEntry | MetadataEntry | Sent):
        return _describe_entry(value, directory)
    if isinstance(value, msgspec.Struct):
        return f"{type(value).__name__}({', '.join(_describe_fields(value, directory))})"
    if isinstance(value, Collection) and not isinstance(value, str):
        elements = value.items() if isinstance(value, dict) else value
        items = [describe(element, directory) for element in elements]
        if isinstance(value, set | frozenset):
            items.sort()  # reports must not depend on the hash order
        return f"[{', '.join(items)}]"
    text = str(value)
    if len(text) <= _MAX_TEXT:
        return text
    return f"{text[:12]}...{text[-4:]}({len(text)} characters)"


def _describe_entry(value: Claim | Record | NameEntry | MetadataEntry | Sent, directory: Directory) -> str:
    if isinstance(value, Sent):
        return f"{describe(value.message, directory)} to {directory.name(value.to)}"
    node = directory.name(value.node)
    if isinstance(value, NameEntry):
        word = "Tombstone" if value.tombstone else "Name"
        address = "" if value.actor_addr == value.node else f", address={directory.name(value.actor_addr)}"
        name = describe(value.name, directory)
        return f"{word}({name}, owner={node}{address}, timestamp={value.timestamp}, generation={value.generation})"
    if isinstance(value, MetadataEntry):
        url = describe(value.relay_url, directory)
        name = describe(value.node_name, directory)
        return f"Metadata({node}, {url}, {name}, generation={value.generation})"
    accuser = f", accuser={directory.name(value.accuser)}" if isinstance(value, Claim) and value.accuser else ""
    return f"{value.state.name.title()}({node}, {value.incarnation}{accuser})"


def _describe_fields(value: object, directory: Directory) -> list[str]:
    """Return `name=value` for each field that is not empty or False. Zeros are shown."""
    fields = {name: getattr(value, name) for name in get_annotations(type(value))}
    if "piggyback" in fields:
        if piggyback_error(value):
            fields["piggyback"] = repr(fields["piggyback"])
        else:
            fields["piggyback"], fields["names"], fields["metadata"] = gossip_of(value)
    shown = {name: item for name, item in fields.items() if item is not False and item not in (None, "", ())}
    return [f"{name}={describe(item, directory)}" for name, item in shown.items()]
