"""Requests from an application or an operator to a running node. `host.SwimHost.operate` executes them."""

import msgspec

from simharness.systems.swim.config import MAX_TEXT_BYTES, json_text_bytes


class Leave(msgspec.Struct, frozen=True, tag="leave", tag_field="kind"):
    """Withdraw the node's names and announce its death, as at `leave_at_ns`. The node keeps running."""


class Farewell(msgspec.Struct, frozen=True, tag="farewell", tag_field="kind"):
    """Tell all living members at once that the node's names are withdrawn, because its process is ending."""


class Register(msgspec.Struct, frozen=True, tag="register", tag_field="kind"):
    """Register a name at the address of the node."""

    name: str


class Unregister(msgspec.Struct, frozen=True, tag="unregister", tag_field="kind"):
    """Withdraw a name."""

    name: str


class SetMetadata(msgspec.Struct, frozen=True, tag="set_metadata", tag_field="kind"):
    """Publish new metadata of the node."""

    relay_url: str | None = None
    node_name: str | None = None


Operation = Leave | Farewell | Register | Unregister | SetMetadata


def operation_of(call: str, argument: object) -> Operation:
    """Parse a scenario command. `call` names the operation, such as `register`, and `argument` holds its fields.

    Raises:
        ValueError: If there is no such operation, or if a field is invalid.
    """
    if not isinstance(argument, dict | None):
        raise ValueError('the argument is a table of fields, such as { name = "db" }')  # noqa: TRY004  # one error for all input
    operation: Operation = msgspec.convert({**(argument or {}), "kind": call}, Operation)
    # Every field that is set is a string, which must fit into a message.
    for text in msgspec.structs.astuple(operation):
        if text is not None and not (text and json_text_bytes(text) <= MAX_TEXT_BYTES):
            raise ValueError(f"a text is non-empty and at most {MAX_TEXT_BYTES} bytes as JSON text")
    return operation
