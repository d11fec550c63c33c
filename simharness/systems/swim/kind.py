"""The host kind `swim`: the schema, defaults and validation of its `kind_config` (§6.3, §8.2).

The scenario loader checks the field types against `SwimTable`, and then calls `SwimKind.validate`
for the rules that span several fields. Errors are (field, message) pairs. The `stage` kind
validates its embedded node through `resolve_node`.

The node itself is imported only when a host is built, so that `simharness check` starts quickly.
"""

from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import msgspec

from simharness import fault
from simharness.extension import Kind, PeerFacts, Validated
from simharness.host import HostContext
from simharness.systems.swim.config import (
    MAX_INCARNATION,
    MAX_TEXT_BYTES,
    MIN_LIFEGUARD_BYTES,
    MIN_MESSAGE_BYTES,
    PROFILES,
    Bug,
    Lifeguard,
    json_text_bytes,
)

if TYPE_CHECKING:
    from simharness.extension import Codec
    from simharness.host import Host

EVENT_KINDS: Final = (
    "Error",
    "GossipReceived",
    "MessageReceived",
    "MessageSent",
    "SwimIncarnationBumped",
    "SwimProbeAcked",
    "SwimProbeSent",
    "SwimProbeTimedOut",
    "SwimTransition",
)
_TEXT_RULE: Final = f"must be a non-empty string of at most {MAX_TEXT_BYTES} bytes as JSON text"
_ORDERED_DURATIONS: Final = (
    ("probe_interval_ns", "suspicion_timeout_ns"),
    ("probe_timeout_ns", "suspicion_timeout_ns"),
    ("join_at_ns", "leave_at_ns"),
)
"""Pairs of durations of which the first must be the smaller one."""

_Natural = Annotated[int, msgspec.Meta(ge=0)]
_Positive = Annotated[int, msgspec.Meta(ge=1)]


class MetadataTable(msgspec.Struct):
    """The data that a node publishes about itself."""

    relay_url: str | None = None
    node_name: str | None = None


class SwimTable(msgspec.Struct):
    """The `kind_config` of a node. Durations are whole ticks. A number that is None gets its default from the profile."""

    probe_interval_ns: _Positive | None = None
    probe_timeout_ns: _Positive | None = None
    """A third of the probe interval, unless the profile has a default."""
    suspicion_timeout_ns: _Positive | None = None
    """Five probe intervals, unless the profile has a default."""
    dead_reprobe_interval_ns: _Natural | None = None
    """Five probe intervals, unless the profile has a default. With 0, dead members are never probed."""
    join_at_ns: _Natural | None = None
    leave_at_ns: _Positive | None = None
    indirect_ping_fanout: _Positive | None = None
    gossip_lambda: _Positive | None = None
    max_piggyback: _Positive | None = None
    max_message_bytes: _Natural | None = None
    initial_incarnation: Annotated[int, msgspec.Meta(ge=0, le=MAX_INCARNATION)] = 0
    seeds: list[str] = []
    names: list[str] = []
    metadata: MetadataTable | None = None
    probe_mode: Literal["periodic"] = "periodic"
    profile: Literal["current", "deployed"] = "current"
    bugs: list[Bug] = []
    """They are added to those of the profile."""
    lifeguard: bool | Lifeguard = False
    """`true` enables it with all defaults."""
    check_model: bool = False
    """Run the model of the protocol beside the node. It records the first broken rule for `swim_rules_hold`."""
    rules_off: list[str] = []
    """The rules of the model that the node may break, or `ALL`."""


class SwimKind(Kind):
    """A SWIM node. One that starts `alive` knows every member; one that starts `joining` knows only its seeds."""

    Config = SwimTable
    kind_tag = "swim"
    initial_state = "alive"
    initial_states = ("alive", "joining")
    uses_wall_clock = True
    accepts = (*Kind.accepts, fault.PeerSlow, fault.GiveCommand)
    event_kinds = EVENT_KINDS

    @cached_property
    def codec(self) -> "Codec":  # type: ignore[override]  # a cached property can be set
        """The SWIM codec."""
        from simharness.systems.swim.host_codec import SwimCodec  # noqa: PLC0415  # `check` must not import the node

        return SwimCodec()

    def validate(self, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
        """Fill in the defaults of the profile, and check the rules between fields."""
        resolved, errors = resolve_node(config, facts)
        if facts.initial_state == "joining" and not config["seeds"]:
            errors.append(("seeds", 'initial_state = "joining" needs at least one seed'))
        return Validated.of(resolved, errors)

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


def resolve_node(config: Mapping[str, Any], facts: PeerFacts) -> tuple[dict[str, Any], list[tuple[str, str]]]:
    """Return the table with all defaults filled in, and its errors. Resolving is idempotent."""
    table = _with_defaults(config, facts.tick_period_ns)
    errors = list(_duration_errors(table, config, facts.tick_period_ns))
    errors += _list_errors(config, facts)
    errors += [
        (f"metadata.{key}", _TEXT_RULE) for key, text in table.get("metadata", {}).items() if not is_valid_text(text)
    ]
    # With Lifeguard, an update also names its accuser.
    minimum = MIN_LIFEGUARD_BYTES if "lifeguard" in table else MIN_MESSAGE_BYTES
    if 0 < table["max_message_bytes"] < minimum:
        errors.append(("max_message_bytes", f"must be 0 (no limit) or at least {minimum}, so that any update fits"))
    return table, errors


def is_valid_text(text: str) -> bool:
    """Return whether a name or metadata string is non-empty and short enough for any message."""
    return bool(text) and json_text_bytes(text) <= MAX_TEXT_BYTES


def _with_defaults(config: Mapping[str, Any], tick_ns: int) -> dict[str, Any]:
    """Apply the profile and the derived defaults. Features that are turned off are left out of the result."""
    profile = PROFILES[config["profile"]]
    table: dict[str, Any] = {field: ticks * tick_ns for field, ticks in profile.ticks.items()} | dict(profile.counts)
    table |= config
    interval_ns = table["probe_interval_ns"]
    table.setdefault("probe_timeout_ns", max(1, interval_ns // 3 // tick_ns) * tick_ns)
    # An interval below one tick is refused, and must not cause a second error about this default.
    table.setdefault("suspicion_timeout_ns", 5 * max(interval_ns, tick_ns))
    table.setdefault("dead_reprobe_interval_ns", 5 * interval_ns)
    table["bugs"] = [bug.value for bug in Bug if bug in profile.bugs or bug in config["bugs"]]
    if table["lifeguard"] is True:
        table["lifeguard"] = msgspec.to_builtins(Lifeguard())
    for field in ("metadata", "lifeguard", "check_model", "rules_off"):
        if not table.get(field):
            table.pop(field, None)
    return {field: table[field] for field in SwimTable.__struct_fields__ if field in table}


def _duration_errors(table: Mapping[str, Any], written: Mapping[str, Any], tick_ns: int) -> Iterator[tuple[str, str]]:
    """Check the durations. `written` holds what the user wrote, and `table` also has the defaults."""
    uneven = [field for field, value in written.items() if field.endswith("_ns") and value % tick_ns]
    for field in uneven:
        yield field, f"must be a whole multiple of the tick ({tick_ns} ns)"
    for smaller, larger in _ORDERED_DURATIONS:
        both_are_valid = all(field in table and field not in uneven for field in (smaller, larger))
        if both_are_valid and table[smaller] >= table[larger]:
            yield smaller, f"must be smaller than {larger} ({table[smaller]} >= {table[larger]})"


def _list_errors(config: Mapping[str, Any], facts: PeerFacts) -> Iterator[tuple[str, str]]:
    yield from facts.undeclared_peers(config, "seeds")
    for index, name in enumerate(config.get("rules_off", ())):
        from simharness.systems.swim.model.lockstep import RULES_OFF_CHOICES  # noqa: PLC0415  # slow to import

        if name not in RULES_OFF_CHOICES:
            yield f"rules_off[{index}]", f"unknown rule {name!r}; choose from {', '.join(RULES_OFF_CHOICES)}"
    for field in ("seeds", "names", "bugs"):
        first_index: dict[str, int] = {}
        for index, item in enumerate(config[field]):
            first_index.setdefault(item, index)
            if first_index[item] < index:
                yield f"{field}[{index}]", f"{item!r} is listed twice"
            elif field == "seeds" and item == facts.id:
                yield f"seeds[{index}]", "a node cannot be its own seed"
            elif field == "names" and not is_valid_text(item):
                yield f"names[{index}]", _TEXT_RULE


KIND: Final = SwimKind()
