"""The host kind `echo`, the smallest one with messages: a ping on every tick, and a pong for every ping (§12 phase 3)."""

from collections.abc import Mapping
from typing import Annotated, Any, Final

import msgspec

from simharness import Host, HostContext, Kind, PeerFacts, Validated
from simharness.systems.echo.host import EchoCodec, EchoHost

_MAX_PAYLOAD: Final = 1 << 20


class EchoKind(Kind):
    """Hosts that ping each other."""

    kind_tag = "echo"
    initial_states = ("ready",)
    codec = EchoCodec()
    event_kinds = ("EchoFailed", "EchoReceived")

    class Config(msgspec.Struct):
        """`targets` are all other peers unless given. It stays None then, since all peers for each peer are n * n ids."""

        targets: list[str] | None = None
        payload_bytes: Annotated[int, msgspec.Meta(ge=0, le=_MAX_PAYLOAD)] = 64
        answers: bool = True
        records: bool = True

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Check that the targets are other peers."""
        mistakes = facts.undeclared_peers(config, "targets")
        if facts.id in config.get("targets", ()):
            mistakes.append(("targets", "a host may not send to itself"))
        return Validated.of(config, mistakes)

    def new(self, context: HostContext) -> Host:
        """Build one instance."""
        return EchoHost(context)


KIND: Final = EchoKind()
