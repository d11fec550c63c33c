"""What an application or an operator can ask of a running node. `host.SwimHost.operate` carries it out."""

import msgspec


class Leave(msgspec.Struct, frozen=True, tag="leave", tag_field="kind"):
    """Push the withdrawals of the own names and announce the own death, as at `leave_at_ns`. The node keeps running."""


class Farewell(msgspec.Struct, frozen=True, tag="farewell", tag_field="kind"):
    """Push the withdrawals of the own names, because the process ends."""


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
