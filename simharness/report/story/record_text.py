"""Describes single messages, events and times in words, for failure reports and the run page.

A message has a `wire`, its type tag and raw bytes. It may also have a `reading`, an interpretation in
the context of its connection, such as an SQL statement. The reading takes precedence.

A command is a call that a test makes on a host. It is recorded as two events with the same `id`:
the first has the type `invoke`, and the second holds the answer.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from simharness.report.story.event_meaning import meaning_of
from simharness.simulator.engine.call_trace import UNDECODABLE, Message, decoded_content
from simharness.simulator.engine.records import COMMAND_ID, OPERATION
from simharness.simulator.scenario.checks import Event
from simharness.support.canonical_json import readable
from simharness.support.units import seconds

_MAX_DETAILS: Final = 300
CRASHED_RECEIVER: Final = ", and the host crashed while handling it"


def tag_of(message: Message) -> str:
    """Return the type of a message without the path of its module."""
    return message.wire.tag.rpartition("::")[2]


def ends_of(message: Message) -> tuple[str, str]:
    """Return the sender and the receiver of a message, with their ports if they are known."""
    if message.reading:
        return message.reading.source, message.reading.target
    return message.source, message.target


def request_count(message: Message) -> int | None:
    """Return how many requests a message completes. None for a *plain* message, which reports list as it is."""
    return None if message.reading is None else message.reading.request_count


def content_of(message: Message, peers: Sequence[str]) -> str:
    """Describe the content of a message, using its codec's description if there is one."""
    if message.reading is not None:
        return limit_length(message.reading.text)
    content = decoded_content(message, peers)
    if content is UNDECODABLE:
        return f"{len(message.wire.payload)} bytes that cannot be decoded"
    if not isinstance(content, dict):
        return limit_length(readable(content))
    return details({name: value for name, value in content.items() if (name, value) != ("type", message.wire.tag)})


def is_command(event: Event) -> bool:
    """Tell whether an event is a command or its answer."""
    return event.kind == OPERATION and str(event.event.get("id")).startswith(COMMAND_ID)


def is_mutation(event: Event) -> bool:
    """Tell whether an event is the engine's record of a fault or a repair."""
    return event.kind == "Mutation" and event.host is None


def describe_event(event: Event) -> str:
    """Return a command, an answer, a fault, the text of an event, or else its kind and fields."""
    if is_mutation(event):
        mutation = event.event["mutation"]
        return f"{mutation['kind']} {details({name: value for name, value in mutation.items() if name != 'at_ns'})}".rstrip()
    if is_command(event):
        fields = event.event
        if fields.get("type") == "invoke":
            given = [repr(fields[name]) for name in ("key", "argument") if fields.get(name) is not None]
            return limit_length(f"{fields.get('call')}({', '.join(given)}), {fields['id']}")
        result = "" if fields.get("result") is None else f" {fields['result']!r}"
        return limit_length(f"{fields.get('type')}{result}, {fields['id']}")
    text = meaning_of(event.event).text
    return f"{event.kind} {details(event.event)}" if text is None else limit_length(text)


def details(event: Mapping[str, Any]) -> str:
    """Return the fields of an event as `name=value` words, without its kind, shortened to a few lines."""
    return limit_length(" ".join(f"{name}={readable(value)}" for name, value in event.items() if name != "kind"))


def limit_length(text: str) -> str:
    """Cut a description that would take more than a few lines."""
    return text if len(text) <= _MAX_DETAILS else f"{text[:_MAX_DETAILS]}…"


def describe_message(message: Message, peers: Sequence[str]) -> str:
    """Return the type, the route, the outcome and the content of a message."""
    route = " to ".join(ends_of(message)) + "".join(f" by {relay}" for relay in dict(message.stops))
    outcome = f"arrived {seconds(message.ended_at_ns)}{CRASHED_RECEIVER if message.crashed_receiver else ''}"
    if message.lost:
        outcome = f"lost at {seconds(message.ended_at_ns)}: {message.lost.replace('_', ' ')}"
    elif message.received_by is None:
        outcome = "still in flight at the end"
    return (
        f"{tag_of(message)} from {route}, sent {seconds(message.sent_at_ns)}, {outcome}: {content_of(message, peers)}"
    )
