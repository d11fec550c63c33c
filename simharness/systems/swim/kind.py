"""The host kind `swim`. Validation does not import node code; the node is imported when a host is built (§6.3, §8.2)."""

from collections.abc import Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from simharness.model.host import ConfigError, HostContext, Kind, PeerFacts, Validated
from simharness.systems.swim.config import resolve

if TYPE_CHECKING:
    from simharness.model.host import Codec, Host

STATES: Final = ("alive", "joining")
EVENT_KINDS: Final = (
    *("Error", "GossipReceived", "MessageReceived", "MessageSent", "SwimIncarnationBumped", "SwimProbeAcked"),
    *("SwimProbeSent", "SwimProbeTimedOut", "SwimTransition"),
)


class SwimKind(Kind):
    """`kind_config`: see `systems.swim.config`. `initial_state`: `alive` knows every member, `joining` knows only its seeds."""

    kind_tag = "swim"
    initial_state = "alive"
    uses_wall_clock = True
    accepts = (*Kind.accepts, "peer_slow")
    event_kinds = EVENT_KINDS

    @cached_property
    def codec(self) -> "Codec":  # type: ignore[override]  # a cached property can be set
        """The SWIM codec."""
        from simharness.systems.swim.host_codec import SwimCodec  # noqa: PLC0415  # `check` must not import the node

        return SwimCodec()

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Validate and resolve a `kind_config`."""
        complaints = []
        if facts.initial_state not in STATES:
            complaints.append(ConfigError("initial_state", f"must be one of {', '.join(STATES)}"))
        resolved, found = resolve(
            config,
            tick_period_ns=facts.tick_period_ns,
            peer_ids=facts.peer_ids,
            initial_state=facts.initial_state,
            own_id=facts.id,
        )
        complaints += [ConfigError(f"kind_config.{field}", rule) for field, rule in found]
        return Validated(resolved or {}, tuple(complaints))

    def state_of(self, host: str, event: Mapping[str, Any]) -> tuple[str, str] | None:
        """Return which peer an event declares Alive, Suspect or Dead."""
        del host
        return (event["peer"], event["to"]) if event["kind"] == "SwimTransition" else None

    def new(self, context: HostContext) -> "Host":
        """Build one instance."""
        from simharness.systems.swim.host import SwimHost  # noqa: PLC0415  # `check` must not import the node

        return SwimHost(
            host_id=context.host_id,
            config=context.config,
            joining=context.initial_state == "joining",
            tick_period_ns=context.tick_period_ns,
            peers=context.peers,
            instance=context.instance,
            wanted_events=context.wanted_events,
        )


KIND: Final = SwimKind()
