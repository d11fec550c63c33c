"""What an event is to a reader: its text, and its role in a report. Plugins describe the events of their hosts."""

from collections.abc import Callable, Mapping
from enum import Enum, auto
from functools import cache
from typing import Any, Final, NamedTuple

from simharness.simulator.disk.corruption import FILE_CORRUPTED
from simharness.simulator.plugins.hooks import Hook


class Role(Enum):
    """How reports treat an event."""

    ORDINARY = auto()
    ROUTINE = auto()
    """Part of normal operation, such as a line of output. It ranks last if a report lists requests."""
    FAULT_EFFECT = auto()
    """It says what a fault has hit, and is listed with the faults."""
    BOOKKEEPING = auto()
    """The harness has recorded it for itself. The diagram shows it, but it is never a cause."""
    HIDDEN = auto()
    """Not even the diagram shows it."""


class Meaning(NamedTuple):
    """The description of one event."""

    text: str | None = None
    """None if its kind and fields are the best description."""
    role: Role = Role.ORDINARY


_Describe = Callable[[Mapping[str, Any]], Meaning | None]
DESCRIBE_EVENT: Final[Hook[_Describe]] = Hook("describe_event")
"""Returns the meaning of an event, or None if the plugin does not know it. It gets every event, so it must be fast."""
_UNKNOWN: Final = Meaning()


def meaning_of(event: Mapping[str, Any]) -> Meaning:
    """Return the text and the role of an event."""
    if event.get("kind") == FILE_CORRUPTED:
        return Meaning(_corruption_text(event), Role.FAULT_EFFECT)
    for describe in _describers():
        if meaning := describe(event):
            return meaning
    return _UNKNOWN


def _corruption_text(event: Mapping[str, Any]) -> str | None:
    match event:
        case {"file": file, "offset": offset, "truncates": truncates}:
            damage = f"is truncated to {offset} bytes" if truncates else f"has a flipped bit in byte {offset}"
            return f"(disk corruption: {file!r} {damage})"
    return None


@cache
def _describers() -> list[_Describe]:
    return DESCRIBE_EVENT.of_all_plugins()
