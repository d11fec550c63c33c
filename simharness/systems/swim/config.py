"""The settings of a SWIM node, their limits and defaults, and the names of the planted bugs.

`kind.py` validates a peer's `kind_config` and fills in the defaults of its *profile*: `current` for
the correct protocol, or `deployed` for the version that ran in production. `config_from` converts
the result into the `SwimConfig` that the node reads.

This module imports no node code, so that `simharness check` starts quickly.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Annotated, Any, Final

import msgspec

MAX_INCARNATION: Final = 2**63 - 1
"""The highest valid incarnation. Only Alive may be claimed at it, since an accusation could not be refuted."""

MIN_MESSAGE_BYTES: Final = 1_000
"""Smallest byte limit of a message. With less, the largest PingReq with one update or one name could never be sent."""

MIN_LIFEGUARD_BYTES: Final = 1_300
"""Smallest byte limit with Lifeguard, whose updates also name an accuser."""

MAX_TEXT_BYTES: Final = 256
"""Longest name, relay URL or node name, in bytes of its JSON text. One entry then fits into the smallest message."""

SYNC_INTERVALS: Final = 10
"""Probe intervals between two rounds of anti-entropy."""


class Bug(StrEnum):
    """A faulty rule that can be enabled: from the deployed version, or planted for tests. `bugs.py` has their code."""

    REFUTE_STALE_CLAIM = "REFUTE_STALE_CLAIM"
    HEARSAY_OVER_EVIDENCE = "HEARSAY_OVER_EVIDENCE"
    TIMER_SURVIVES_REFUTATION = "TIMER_SURVIVES_REFUTATION"
    ONE_STEP_REFUTE = "ONE_STEP_REFUTE"
    FALSE_DEATH_ERASES_NAMES = "FALSE_DEATH_ERASES_NAMES"
    DEMAND_QUEUE_STUCK = "DEMAND_QUEUE_STUCK"
    PROBE_KEY_SHARED = "PROBE_KEY_SHARED"
    COMBINED_PIGGYBACK = "COMBINED_PIGGYBACK"
    ACK_DISPATCHED_AS_PING = "ACK_DISPATCHED_AS_PING"
    UNORDERED_MEMBERS = "UNORDERED_MEMBERS"
    OWN_PAUSE_COUNTED = "OWN_PAUSE_COUNTED"
    PAUSE_RESTARTS_SUSPICIONS = "PAUSE_RESTARTS_SUSPICIONS"
    CHANGE_RESTARTS_ROUND = "CHANGE_RESTARTS_ROUND"
    DEAD_WITHOUT_ASKING = "DEAD_WITHOUT_ASKING"
    DEATH_RUMOUR_BELIEVED = "DEATH_RUMOUR_BELIEVED"
    OLD_PROBE_ACCUSES = "OLD_PROBE_ACCUSES"
    REPROBE_SPREADS_DEATH = "REPROBE_SPREADS_DEATH"
    NAME_DIES_WITH_ONE_OWNER = "NAME_DIES_WITH_ONE_OWNER"
    RESTART_LEAVES_AGAIN = "RESTART_LEAVES_AGAIN"
    RESTART_ASKS_NOBODY = "RESTART_ASKS_NOBODY"
    FAILED_SEND_SPENDS_GOSSIP = "FAILED_SEND_SPENDS_GOSSIP"
    TIMER_SURVIVES_PAUSE = "TIMER_SURVIVES_PAUSE"
    TIMER_SURVIVES_ACK = "TIMER_SURVIVES_ACK"
    CLAIM_SURVIVES_ACK = "CLAIM_SURVIVES_ACK"
    SIGN_OF_LIFE_IGNORED = "SIGN_OF_LIFE_IGNORED"
    STATE_NEVER_COMPARED = "STATE_NEVER_COMPARED"
    SEEDS_FORGOTTEN = "SEEDS_FORGOTTEN"
    NAMES_SENT_AGAIN = "NAMES_SENT_AGAIN"
    DEATH_WRITES_TOMBSTONES = "DEATH_WRITES_TOMBSTONES"
    OLD_METADATA_WINS = "OLD_METADATA_WINS"
    NAMES_DELAY_PROBES = "NAMES_DELAY_PROBES"
    NO_BACKOFF = "NO_BACKOFF"
    GOSSIP_FILLS_QUEUE = "GOSSIP_FILLS_QUEUE"
    RELAY_LEAKS_REQUESTS = "RELAY_LEAKS_REQUESTS"


DEPLOYED: Final = frozenset(
    {
        Bug.REFUTE_STALE_CLAIM,
        Bug.HEARSAY_OVER_EVIDENCE,
        Bug.TIMER_SURVIVES_REFUTATION,
        Bug.ONE_STEP_REFUTE,
        Bug.FALSE_DEATH_ERASES_NAMES,
        Bug.DEMAND_QUEUE_STUCK,
        Bug.PROBE_KEY_SHARED,
        Bug.COMBINED_PIGGYBACK,
        Bug.OWN_PAUSE_COUNTED,
        Bug.CHANGE_RESTARTS_ROUND,
        Bug.DEAD_WITHOUT_ASKING,
        Bug.DEATH_RUMOUR_BELIEVED,
        Bug.OLD_PROBE_ACCUSES,
        Bug.REPROBE_SPREADS_DEATH,
        Bug.NAME_DIES_WITH_ONE_OWNER,
        Bug.RESTART_ASKS_NOBODY,
        Bug.FAILED_SEND_SPENDS_GOSSIP,
        Bug.STATE_NEVER_COMPARED,
        Bug.SEEDS_FORGOTTEN,
        Bug.NAMES_SENT_AGAIN,
        Bug.DEATH_WRITES_TOMBSTONES,
        Bug.OLD_METADATA_WINS,
        Bug.NO_BACKOFF,
        Bug.GOSSIP_FILLS_QUEUE,
    }
)
"""The bugs of the deployed version. Captured runs can show them."""


class SwimProfile(msgspec.Struct, frozen=True, kw_only=True):
    """A named set of bugs and of defaults for `kind_config` fields.

    `ticks` holds the durations. Its keys are field names and so end in `_ns`, but its values are
    numbers of ticks. `counts` holds the other numbers.
    """

    bugs: frozenset[Bug] = frozenset()
    ticks: Mapping[str, int] = {}
    counts: Mapping[str, int] = {}


_DEFAULT_COUNTS: Final = {"indirect_ping_fanout": 3, "gossip_lambda": 3, "max_piggyback": 6, "max_message_bytes": 4_096}

PROFILES: Final[Mapping[str, SwimProfile]] = {
    "current": SwimProfile(ticks={"probe_interval_ns": 10, "join_at_ns": 0}, counts=_DEFAULT_COUNTS),
    "deployed": SwimProfile(  # from the three captured production runs of 2026-05-20
        bugs=DEPLOYED,
        ticks={
            "probe_interval_ns": 10,
            "probe_timeout_ns": 15,
            "suspicion_timeout_ns": 60,
            "dead_reprobe_interval_ns": 100,
            "join_at_ns": 0,
        },
        counts={**_DEFAULT_COUNTS, "indirect_ping_fanout": 2, "max_piggyback": 8, "max_message_bytes": 0},
    ),
}


class Lifeguard(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of Lifeguard: how much longer a node waits if its own health is in doubt.

    The defaults are those of the paper's evaluation.
    """

    max_health_score: Annotated[int, msgspec.Meta(ge=0, le=64)] = 8
    """Highest Local Health score. Probe interval and timeout are multiplied by at most this score plus one."""
    max_suspicion_factor: Annotated[int, msgspec.Meta(ge=1, le=1_000)] = 6
    """Factor of the suspicion timeout as long as no other node confirms the suspicion."""
    confirmations: Annotated[int, msgspec.Meta(ge=0, le=16)] = 3
    """Number of independent suspicions that reduce the timeout to the configured one."""


class SwimConfig(msgspec.Struct, frozen=True, kw_only=True):
    """One node's configuration. Periods are in ticks unless the name says `_ns`."""

    tick_period_ns: int
    probe_interval: int
    probe_timeout: int
    suspicion_timeout: int
    indirect_ping_fanout: int = 3
    """How many relays are asked to ping a peer that has not answered."""
    dead_reprobe_interval: int = 0
    """The time between Pings to Dead members. 0 turns them off."""
    gossip_lambda: int = 3
    """Each update is sent `gossip_lambda * ceil(log2(cluster size))` times."""
    max_piggyback: int = 6
    """The maximum number of updates in a message."""
    max_message_bytes: int = 4_096
    """0 means no limit."""
    join_at_ns: int = 0
    leave_at_ns: int | None = None
    names: tuple[str, ...] = ()
    """The names that the node registers when it starts. The next two fields are its metadata."""
    relay_url: str | None = None
    node_name: str | None = None
    bugs: frozenset[Bug] = frozenset()
    lifeguard: Lifeguard | None = None


def json_text_bytes(text: str) -> int:
    """Return the size of `text` as a JSON string, quotes included."""
    return len(msgspec.json.encode(text))


def config_from(resolved: Mapping[str, Any], tick_period_ns: int, instance: int = 0) -> SwimConfig:
    """Build a node's configuration from a resolved table.

    Args:
        resolved: A valid `kind_config` with all its defaults.
        tick_period_ns: The node's tick.
        instance: The number of earlier processes of the peer. It replaces `{instance}` in the metadata.
    """
    metadata = {key: text.replace("{instance}", str(instance)) for key, text in resolved.get("metadata", {}).items()}
    return SwimConfig(
        tick_period_ns=tick_period_ns,
        probe_interval=resolved["probe_interval_ns"] // tick_period_ns,
        probe_timeout=resolved["probe_timeout_ns"] // tick_period_ns,
        suspicion_timeout=resolved["suspicion_timeout_ns"] // tick_period_ns,
        indirect_ping_fanout=resolved["indirect_ping_fanout"],
        dead_reprobe_interval=resolved["dead_reprobe_interval_ns"] // tick_period_ns,
        gossip_lambda=resolved["gossip_lambda"],
        max_piggyback=resolved["max_piggyback"],
        max_message_bytes=resolved["max_message_bytes"],
        join_at_ns=resolved["join_at_ns"],
        leave_at_ns=resolved.get("leave_at_ns"),
        names=tuple(resolved["names"]),
        relay_url=metadata.get("relay_url"),
        node_name=metadata.get("node_name"),
        bugs=frozenset(map(Bug, resolved["bugs"])),
        lifeguard=Lifeguard(**resolved["lifeguard"]) if "lifeguard" in resolved else None,
    )
