"""Configuration of a node, and validation of a raw `kind_config` table. It imports no node code, so that `check` stays fast."""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any, Final

import msgspec

MAX_INCARNATION: Final = 2**63 - 1
"""Highest incarnation in a message (ruling S3)."""

MIN_MESSAGE_BYTES: Final = 1_000
"""Smallest byte limit of a message. With less, the largest PingReq with one update or one name could never be sent."""

MIN_LIFEGUARD_BYTES: Final = 1_300
"""Smallest byte limit with Lifeguard, whose updates also name an accuser."""

MAX_TEXT_BYTES: Final = 256
"""Longest name, relay URL or node name, in bytes of its JSON text. One entry then fits into the smallest message."""

JOIN_RETRY_INTERVALS: Final = 10
"""Probe intervals between two JoinRequests, until a seed answers."""


class Fields(msgspec.Struct, gc=False):
    """A few named values. The compiled build makes each subclass a native class, so pass them to no function of msgspec."""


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
    }
)
"""The bugs of the deployed version. Captured runs can show them."""


class Profile(msgspec.Struct, frozen=True, kw_only=True):
    """Bugs and defaults that are used together. `ticks` and `counts` are defaults by field name."""

    bugs: frozenset[Bug] = frozenset()
    ticks: Mapping[str, int] = {}
    counts: Mapping[str, int] = {}


_COUNTS: Final = {"indirect_ping_fanout": 3, "gossip_lambda": 3, "max_piggyback": 6, "max_message_bytes": 4_096}

PROFILES: Final[Mapping[str, Profile]] = {
    "current": Profile(ticks={"join_at_ns": 0}, counts=_COUNTS),
    "deployed": Profile(  # from the three N3 runs of 2026-05-20
        bugs=DEPLOYED,
        ticks={
            "probe_interval_ns": 10,
            "probe_timeout_ns": 15,
            "suspicion_timeout_ns": 60,
            "dead_reprobe_interval_ns": 100,
            "join_at_ns": 0,
        },
        counts={**_COUNTS, "indirect_ping_fanout": 2, "max_piggyback": 8, "max_message_bytes": 0},
    ),
}


class Lifeguard(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of Lifeguard: how much longer a node waits if its own health is in doubt.

    The defaults are those of the paper's evaluation.
    """

    max_health_score: int = 8
    """Highest Local Health score. Probe interval and timeout are multiplied by at most this score plus one."""
    max_suspicion_factor: int = 6
    """Factor of the suspicion timeout as long as no other node confirms the suspicion."""
    confirmations: int = 3
    """Number of independent suspicions that reduce the timeout to the configured one."""


class SwimConfig(msgspec.Struct, frozen=True, kw_only=True):
    """One node's configuration. Periods are in ticks unless the name says `_ns`."""

    tick_period_ns: int
    probe_interval: int
    probe_timeout: int
    suspicion_timeout: int
    indirect_probes: int = 3
    dead_reprobe_interval: int = 0
    gossip_lambda: int = 3
    max_piggyback: int = 6
    max_message_bytes: int = 4_096
    join_at_ns: int = 0
    leave_at_ns: int | None = None
    names: tuple[str, ...] = ()
    relay_url: str | None = None
    node_name: str | None = None
    bugs: frozenset[Bug] = frozenset()
    lifeguard: Lifeguard | None = None


ALIASES: Final = {"indirect_probes": "indirect_ping_fanout", "retransmit_mult": "gossip_lambda"}
_MIN_TICKS: Final = {
    "probe_interval_ns": 1,
    "probe_timeout_ns": 1,
    "suspicion_timeout_ns": 1,
    "dead_reprobe_interval_ns": 0,
    "join_at_ns": 0,
    "leave_at_ns": 1,
}
_MIN_COUNT: Final = {
    "indirect_ping_fanout": 1,
    "gossip_lambda": 1,
    "max_piggyback": 1,
    "max_message_bytes": 0,
    "initial_incarnation": 0,
}
_OTHERS: Final = ("seeds", "names", "metadata", "probe_mode", "profile", "bugs", "lifeguard")
_LIFEGUARD_BOUNDS: Final = {"max_health_score": (0, 64), "max_suspicion_factor": (1, 1_000), "confirmations": (0, 16)}
FIELDS: Final = (*_MIN_TICKS, *_MIN_COUNT, *_OTHERS)
"""Every field of the table, by its canonical name."""

Resolved = dict[str, object]
Complaints = list[tuple[str, str]]


def resolve(
    raw: Mapping[str, object],
    *,
    tick_period_ns: int,
    peer_ids: Sequence[str],
    initial_state: str = "alive",
    own_id: str | None = None,
) -> tuple[Resolved | None, Complaints]:
    """Validate a raw `kind_config`, and fill in the defaults of its profile and fields.

    Returns:
        The resolved table, or None; and every mistake as (field inside the table, one-line rule). The resolved table has canonical
        names, durations in ns, the order of `FIELDS`, and only values that TOML supports. Resolving it again gives the same table.
    """
    check = _Check(raw)
    base = PROFILES[check.choice("profile", tuple(PROFILES), "current")]
    for field, least in _MIN_TICKS.items():
        rule = f"must be an integer number of nanoseconds, a whole multiple of the tick ({tick_period_ns} ns)"
        rule += ", at least one tick" * (least > 0)
        default = base.ticks.get(field)
        default_ns = None if default is None else default * tick_period_ns
        check.integer(field, rule, default_ns, least=least * tick_period_ns, step=tick_period_ns)
    for field, least in _MIN_COUNT.items():
        rule = f"must be an integer of at least {least} and at most 2**63-1"
        check.integer(field, rule, base.counts.get(field, 0), least=least)
    check.derived_durations(tick_period_ns)
    check.relations()
    check.seeds(peer_ids, own_id, needed=initial_state == "joining")
    check.names()
    check.metadata()
    check.choice("probe_mode", ("periodic",), "periodic")
    check.bugs(base)
    check.lifeguard()
    check.message_size()
    resolved = {field: check.found[field] for field in FIELDS if field in check.found}
    return (None if check.complaints else resolved), check.complaints


class _Check:
    """Validates one table, and collects its valid values and its mistakes."""

    def __init__(self, raw: Mapping[str, object]) -> None:
        self.complaints: Complaints = []
        self.found: Resolved = {}
        self._raw: dict[str, tuple[str, object]] = {}
        for spelling, value in raw.items():
            field = ALIASES.get(spelling, spelling)
            if field not in FIELDS:
                self.wrong(spelling, f"unknown field; a swim table has {', '.join(FIELDS)}")
            elif field in self._raw:
                self.wrong(spelling, f"{self._raw[field][0]} and {spelling} are two spellings of one field; write one")
            else:
                self._raw[field] = (spelling, value)

    def wrong(self, field: str, rule: str) -> None:
        """Record one mistake."""
        self.complaints.append((field, rule))

    def integer(self, field: str, rule: str, default: int | None, *, least: int, step: int = 1) -> None:
        """Read an integer of at least `least` that is a multiple of `step`. A bool is not an integer, and neither is 5.0."""
        spelling, value = self._raw.get(field, (field, default))
        if type(value) is int and least <= value <= MAX_INCARNATION and value % step == 0:
            self.found[field] = value
        elif field in self._raw:
            self.wrong(spelling, rule)

    def derived_durations(self, tick_period_ns: int) -> None:
        """Fill in the durations that follow from others. Report required durations that are missing."""
        for field in ("probe_interval_ns", "suspicion_timeout_ns"):
            if field not in self._raw and field not in self.found:
                self.wrong(field, 'required; only profile = "deployed" has a default')
        interval = self.found.get("probe_interval_ns")
        if isinstance(interval, int):
            third = max(1, interval // 3 // tick_period_ns) * tick_period_ns
            for field, default in (("probe_timeout_ns", third), ("dead_reprobe_interval_ns", 5 * interval)):
                if field not in self._raw:
                    self.found.setdefault(field, default)

    def relations(self) -> None:
        """Check the rules between fields.

        A rule applies only if both fields are valid, so that one mistake gives one error (ruling L17).
        """
        for smaller, larger in (
            ("probe_interval_ns", "suspicion_timeout_ns"),
            ("probe_timeout_ns", "suspicion_timeout_ns"),
            ("join_at_ns", "leave_at_ns"),
        ):
            low, high = self.found.get(smaller), self.found.get(larger)
            if isinstance(low, int) and isinstance(high, int) and low >= high:
                self.wrong(smaller, f"must be smaller than {larger} ({low} >= {high})")

    def choice(self, field: str, choices: tuple[str, ...], default: str) -> str:
        """Read one of a closed list of words. After a mistake, continue with the default."""
        spelling, value = self._raw.get(field, (field, default))
        if value not in choices:
            self.wrong(spelling, f"must be one of {', '.join(choices)}")
            return default
        self.found[field] = value
        return str(value)

    def _strings(self, field: str) -> list[tuple[int, str]]:
        """Read a list of distinct strings. Return the valid ones with their index."""
        _, value = self._raw.get(field, (field, []))
        if not isinstance(value, list | tuple):
            self.wrong(field, "must be a list of strings")
            return []
        good: list[tuple[int, str]] = []
        seen: dict[str, None] = {}
        for index, item in enumerate(value):
            if not isinstance(item, str):
                self.wrong(f"{field}[{index}]", "must be a string")
            elif item in seen:
                self.wrong(f"{field}[{index}]", f"{item!r} is listed twice")
            else:
                seen[item] = None
                good.append((index, item))
        self.found[field] = [*seen]
        return good

    def seeds(self, peer_ids: Sequence[str], own_id: str | None, *, needed: bool) -> None:
        """Read the seeds: declared peers other than the node itself."""
        good = self._strings("seeds")
        for index, seed in good:
            if seed not in peer_ids:
                self.wrong(f"seeds[{index}]", f"{seed!r} is not a declared peer")
            elif seed == own_id:
                self.wrong(f"seeds[{index}]", "a node is no seed of its own")
        if needed and not good and "seeds" not in {field.partition("[")[0] for field, _ in self.complaints}:
            self.wrong("seeds", 'initial_state = "joining" needs at least one seed')

    def names(self) -> None:
        """Read the names that the node registers."""
        for index, name in self._strings("names"):
            self._text(f"names[{index}]", name)

    def _text(self, field: str, value: object) -> bool:
        if isinstance(value, str) and value and json_text_bytes(value) <= MAX_TEXT_BYTES:
            return True
        self.wrong(field, f"must be a non-empty string of at most {MAX_TEXT_BYTES} bytes as JSON text")
        return False

    def metadata(self) -> None:
        """Read the metadata table. Missing fields stay missing."""
        _, value = self._raw.get("metadata", ("metadata", {}))
        if not isinstance(value, Mapping):
            self.wrong("metadata", "must be a table with relay_url and node_name")
            return
        taken: dict[str, object] = {}
        for key, text in value.items():
            if key not in ("relay_url", "node_name"):
                self.wrong(f"metadata.{key}", "unknown field; metadata has relay_url, node_name")
            elif self._text(f"metadata.{key}", text):
                taken[key] = text
        if taken:
            self.found["metadata"] = {key: taken[key] for key in ("relay_url", "node_name") if key in taken}

    def bugs(self, profile: Profile) -> None:
        """Read the bugs: those of the profile and those listed, in the order of the enum."""
        named, rule = list[str](), f"must be one of {', '.join(Bug.__members__)}"
        for index, name in self._strings("bugs"):
            if name in Bug.__members__:
                named.append(name)
            else:
                self.wrong(f"bugs[{index}]", rule)
        self.found["bugs"] = [bug.value for bug in Bug if bug in profile.bugs or bug.value in named]

    def lifeguard(self) -> None:
        """Read the Lifeguard table. `true` enables it with all defaults. `false` disables it, like a missing table."""
        _, value = self._raw.get("lifeguard", ("lifeguard", False))
        if value is False:
            return
        if value is not True and not isinstance(value, Mapping):
            self.wrong("lifeguard", f"must be true, false or a table with {', '.join(_LIFEGUARD_BOUNDS)}")
            return
        table: Mapping[str, object] = {} if value is True else value
        for key in table:
            if key not in _LIFEGUARD_BOUNDS:
                known = ", ".join(_LIFEGUARD_BOUNDS)
                self.wrong(f"lifeguard.{key}", f"unknown field; lifeguard has {known}")
        defaults = msgspec.structs.asdict(Lifeguard())
        taken = {key: table.get(key, default) for key, default in defaults.items()}
        for key, (low, high) in _LIFEGUARD_BOUNDS.items():
            number = taken[key]
            if type(number) is not int or not low <= number <= high:
                self.wrong(f"lifeguard.{key}", f"must be an integer from {low} to {high}")
        self.found["lifeguard"] = taken

    def message_size(self) -> None:
        """Check that the byte limit leaves room for any update. With Lifeguard, updates also name an accuser."""
        least = MIN_LIFEGUARD_BYTES if "lifeguard" in self.found else MIN_MESSAGE_BYTES
        cap = self.found.get("max_message_bytes")
        if isinstance(cap, int) and 0 < cap < least:
            rule = f"must be 0 (no cap) or at least {least}, so that every message can carry news"
            self.wrong("max_message_bytes", rule)


def json_text_bytes(text: str) -> int:
    """Return the size of `text` as a JSON string, quotes included."""
    return len(msgspec.json.encode(text))


def config_from(resolved: Mapping[str, Any], tick_period_ns: int) -> SwimConfig:
    """Build a node's configuration from a resolved table.

    Args:
        resolved: What `resolve` returned.
        tick_period_ns: The node's tick.
    """
    metadata: Mapping[str, str] = resolved.get("metadata", {})
    return SwimConfig(
        tick_period_ns=tick_period_ns,
        probe_interval=resolved["probe_interval_ns"] // tick_period_ns,
        probe_timeout=resolved["probe_timeout_ns"] // tick_period_ns,
        suspicion_timeout=resolved["suspicion_timeout_ns"] // tick_period_ns,
        indirect_probes=resolved["indirect_ping_fanout"],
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
