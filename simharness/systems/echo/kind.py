"""The host kind `echo`, the smallest one with messages: a ping on every tick, and a pong for every ping (§12 phase 3)."""

from collections.abc import Mapping
from typing import Any, Final

from simharness.contracts.host import (
    Complaint,
    Host,
    HostContext,
    Kind,
    PeerFacts,
    Validated,
)
from simharness.scenario.kind_config import ConfigReader
from simharness.systems.echo.host import EchoCodec, EchoHost

_MAX_PAYLOAD: Final = 1 << 20


class EchoKind(Kind):
    """`kind_config`: `targets` (default: all other peers), `payload_bytes` (64), `answers` (true), `records` (true)."""

    kind_tag = "echo"
    codec = EchoCodec()
    event_kinds = ("EchoFailed", "EchoReceived")

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Check and resolve a `kind_config`."""
        reader = ConfigReader(config, known=("targets", "payload_bytes", "answers", "records"))
        targets = reader.peers("targets", facts.peer_ids)
        if facts.id in targets.get("targets", ()):
            reader.complain("targets", "a host may not send to itself")
        size = reader.integer("payload_bytes", 64, low=0, high=_MAX_PAYLOAD)
        answers, records = reader.boolean("answers", default=True), reader.boolean("records", default=True)
        if facts.initial_state != "ready":
            reader.complaints.append(Complaint("initial_state", 'an echo peer starts "ready"'))
        resolved = {**targets, "payload_bytes": size, "answers": answers, "records": records}
        return Validated(resolved, tuple(reader.complaints))

    def new(self, context: HostContext) -> Host:
        """Build one instance."""
        return EchoHost(context)


KIND: Final = EchoKind()
