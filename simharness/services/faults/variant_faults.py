"""Decide what can go wrong at a fault point, and build the fault that makes it happen.

A *fault point* is a message, SQL statement or file change inside a `world.faults` block. A
*variant* is what the program experiences there, such as a lost reply. `variants_at` lists the
variants for the planner, and `faults_for` turns one into the entries of a scenario.

Several kinds of fault look the same to a program: a reset, a partition and a dropped connection all
lose a reply. Trying each would multiply the fault list and find little more. So `_TABLE` lists each
variant's causes in order of preference, and we use the first that the block allows. The choice is
not random, and does not depend on what a request seems to do.

No listed fault leaves its outcome to the seed, because all entries of a list share one seed. So a
power cut says what it `keeps`: the names in the two `KEEPS_NAMES` variants, and otherwise nothing.

A `block` argument is the block's `FaultsBegan` event. It lists the allowed kinds (`faults`), the
peers that they may hit (`peers`), and the length of long outages (`outage_ns`).

A `visit` argument is the fault point itself. `visit.peer` sends the message and records the event,
and `visit.other_peer` receives it. In a fault, the placeholder `RECORDER` stands for the sender.
In a variant's name, the *caller* sent the request, and the *other* peer answers it.

For example, the first cause of `REPLY_LOST` reads: at a reply, reset the connection at the reply's
receiver. If the block forbids resets, the second cause partitions the sender from the receiver.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Any, Final, Literal, NamedTuple

from msgspec.structs import replace

from simharness.processes.faults.delays import Stall
from simharness.processes.faults.sockets import ConnectionDrop, ConnectionFault, ConnectionReset
from simharness.processes.outages import MAX_SHORT_NS
from simharness.processes.shared.interactions import AT_STATEMENT, INTERACTION, Interaction
from simharness.services.faults.block_options import longest_ns
from simharness.services.faults.fault_variant import FaultVariant
from simharness.services.shared.service_table import table_of
from simharness.simulator.scenario.faults.network import LatencySpike, OneWayCut, Partition
from simharness.simulator.scenario.faults.peers import PeerPause, ProcessExit, ProcessSignal, Restart, kills_child
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import RECORDER, After, Triggered
from simharness.support.units import NS_PER_MS, NS_PER_S

IN_FLIGHT_NS: Final = 1_000
"""A delay so short that the message is still on its way."""
_AT_WORK_NS: Final = 30 * NS_PER_MS
"""A delay after which the receiver is processing the message. Any earlier, a shutdown or a killed
child process would have no work to lose."""
_BRIEF_NS: Final = 500 * NS_PER_MS
"""Long enough for another request to finish, but shorter than a one-second timeout."""
_DOWN_NS: Final = 2 * NS_PER_S
"""The time from a crash or stop signal to the restart that ends the fault."""
_BLOCK_OUTAGE: Final = None
"""In place of a duration: the variant lasts for the block's `outage_ns`."""
_LATE_NS: Final = 3 * NS_PER_S
"""The caller has time to reconnect and to check, and the usual keep-alive timeout of five seconds does not expire."""
_BEYOND_TIMEOUTS_NS: Final = MAX_SHORT_NS
"""TCP resends a lost message, so it is only lost if its sender gives up first. The usual timeout is five seconds."""


_SiteType = Literal["connect", "request", "reply", "datagram", "statement", "change", "changed"]


class _End(Enum):
    """The end of a message that a fault hits. A process that changes a file or runs a statement counts as a sender."""

    SENDER = auto()
    RECEIVER = auto()


class _Cause(NamedTuple):
    """A fault that begins while a message is in flight, or at a change of a file."""

    site_type: _SiteType
    """Where the cause applies. "change" is just before a file change, and "changed" just after it."""
    fault: Mutation
    """A template, whose target and duration are filled in later."""
    end: _End


class _Row(NamedTuple):
    """How long a variant lasts, and its causes in order of preference."""

    duration_ns: int | None
    """None for the `outage_seconds` of the block."""
    causes: tuple[_Cause, ...]


def _row(duration_ns: int | None, *causes: tuple[_SiteType, Mutation, _End]) -> _Row:
    return _Row(duration_ns, tuple([_Cause(*cause) for cause in causes]))


_DATAGRAM: Final = "datagram"
"""A pseudo site type that matches requests over UDP."""
_SENDER = _End.SENDER
_RECEIVER = _End.RECEIVER
# Fault templates. `_aim_fault` fills in their targets, and `_with_duration` their durations.
_RESET: Final = ConnectionReset(at_ns=0, peer="")
_DROP: Final = ConnectionDrop(at_ns=0, peer="", duration_ns=0)
_PARTITION: Final = Partition(at_ns=0, peers_a=(), peers_b=())
_CUT: Final = OneWayCut(at_ns=0, peers_a=(), peers_b=())
_SPIKE: Final = LatencySpike(at_ns=0, links=(), factor_x100=1_000, duration_ns=0)
_PAUSE: Final = PeerPause(at_ns=0, peer="", duration_ns=0)
_EXIT: Final = ProcessExit(at_ns=0, peer="")
_SIGNAL: Final = ProcessSignal(at_ns=0, peer="")
_KILL_CHILD: Final = replace(_EXIT, only_child=True)
_RESTART: Final = Restart(at_ns=0, peers=(), down_ns=0)
_KEEP_NAMES: Final = replace(_RESTART, keeps="names")
_HOLD: Final = Stall(at_ns=0, peer="", duration_ns=10 * NS_PER_MS, delay_ns=0, line=AT_STATEMENT)

_TABLE: Final[Mapping[FaultVariant, _Row]] = {
    FaultVariant.REPLY_LOST: _row(
        _BEYOND_TIMEOUTS_NS,
        ("reply", _RESET, _RECEIVER),
        ("reply", _PARTITION, _SENDER),
        ("reply", _DROP, _RECEIVER),
        ("reply", _CUT, _SENDER),
    ),
    FaultVariant.DIES_AFTER: _row(
        _DOWN_NS,
        ("reply", _EXIT, _RECEIVER),
        ("reply", _RESTART, _RECEIVER),
        ("changed", _EXIT, _SENDER),
        ("changed", _RESTART, _SENDER),
        # A datagram may get no reply, and `DIES_BEFORE` cannot take back the next datagram. Without
        # these causes, a sender would never crash between two datagrams.
        (_DATAGRAM, _EXIT, _SENDER),
        (_DATAGRAM, _RESTART, _SENDER),
    ),
    # TCP resends the message. Only its connection waits, so other messages of the same process overtake it.
    FaultVariant.HELD_BRIEFLY: _row(
        _BRIEF_NS,
        ("request", _DROP, _RECEIVER),
        ("request", _SPIKE, _RECEIVER),
        ("connect", _DROP, _SENDER),  # the receiver has no connection yet
        ("statement", _HOLD, _SENDER),
    ),
    FaultVariant.REPLY_HELD: _row(_BRIEF_NS, ("reply", _DROP, _RECEIVER), ("reply", _PAUSE, _RECEIVER)),
    FaultVariant.REQUEST_LOST: _row(
        _BEYOND_TIMEOUTS_NS,
        ("request", _RESET, _RECEIVER),
        ("request", _PARTITION, _SENDER),
        ("request", _CUT, _SENDER),
        ("connect", _PARTITION, _SENDER),
        ("connect", _CUT, _SENDER),
    ),
    FaultVariant.DIES_BEFORE: _row(
        _DOWN_NS,
        ("request", replace(_EXIT, loses_request=True), _SENDER),
        ("request", replace(_RESTART, loses_request=True), _SENDER),
        ("change", _EXIT, _SENDER),
        ("change", _RESTART, _SENDER),
        ("statement", _EXIT, _SENDER),
        ("statement", _RESTART, _SENDER),
    ),
    FaultVariant.CALLER_LOSES_POWER: _row(
        _DOWN_NS,
        ("reply", _RESTART, _RECEIVER),
        ("request", _RESTART, _SENDER),
        ("change", _RESTART, _SENDER),
        ("changed", _RESTART, _SENDER),
    ),
    FaultVariant.CALLER_KEEPS_NAMES: _row(
        _DOWN_NS,
        ("reply", _KEEP_NAMES, _RECEIVER),
        ("request", _KEEP_NAMES, _SENDER),
        ("change", _KEEP_NAMES, _SENDER),
        ("changed", _KEEP_NAMES, _SENDER),
    ),
    FaultVariant.HELD_LONG: _row(
        _BEYOND_TIMEOUTS_NS,
        ("request", _PAUSE, _RECEIVER),
        ("request", _DROP, _RECEIVER),
        ("request", _PARTITION, _SENDER),
    ),
    FaultVariant.CALLER_PAUSED: _row(_BEYOND_TIMEOUTS_NS, ("reply", _PAUSE, _RECEIVER)),
    FaultVariant.OTHER_EXITS: _row(
        _DOWN_NS,
        ("request", _EXIT, _RECEIVER),
        ("reply", _EXIT, _SENDER),
        ("connect", _EXIT, _RECEIVER),
    ),
    # The reply still arrives. So the caller relies on a write that may be lost, and no reset tells it of the restart.
    FaultVariant.OTHER_LOSES_POWER: _row(_DOWN_NS, ("reply", _RESTART, _SENDER), ("request", _RESTART, _RECEIVER)),
    FaultVariant.OTHER_KEEPS_NAMES: _row(
        _DOWN_NS, ("reply", _KEEP_NAMES, _SENDER), ("request", _KEEP_NAMES, _RECEIVER)
    ),
    FaultVariant.TAKES_EFFECT_LATE: _row(_LATE_NS, ("request", replace(_RESET, late_ns=_LATE_NS), _RECEIVER)),
    FaultVariant.CALLER_STOPPED: _row(_DOWN_NS, ("reply", _SIGNAL, _RECEIVER), ("request", _SIGNAL, _SENDER)),
    FaultVariant.OTHER_STOPPED: _row(_DOWN_NS, ("request", _SIGNAL, _RECEIVER)),
    FaultVariant.CHILD_KILLED: _row(
        0, ("request", _KILL_CHILD, _SENDER), ("request", _KILL_CHILD, _RECEIVER), ("reply", _KILL_CHILD, _RECEIVER)
    ),
    FaultVariant.LEASE_EXPIRES: _row(_BLOCK_OUTAGE, ("reply", _PAUSE, _RECEIVER)),
    FaultVariant.LONG_OUTAGE: _row(
        _BLOCK_OUTAGE,
        ("request", _EXIT, _RECEIVER),
        ("request", _RESTART, _RECEIVER),
        ("request", _PARTITION, _SENDER),
        ("request", _PAUSE, _RECEIVER),
        ("request", _CUT, _SENDER),
    ),
}
LISTED_KINDS: Final = frozenset(
    kind_of(cause.fault) for row in _TABLE.values() for cause in row.causes if cause.fault is not _HOLD
)
"""The kinds that cause a variant in `world.faults`. Others, such as a wrong clock, are only drawn at random."""


def variants_at(visit: Interaction, block: Mapping[str, Any], scenario: Scenario) -> list[FaultVariant]:
    """Return the variants that `block` allows at a fault point."""
    return [variant for variant in _TABLE if _first_allowed_fault(variant, visit, block, scenario) is not None]


def faults_for(
    variant: FaultVariant, visit: Interaction, nth: int, block: Mapping[str, Any], scenario: Scenario, lasts_ns: int = 0
) -> tuple[Triggered, ...]:
    """Return the fault that causes a variant, followed by any repairs that end it.

    `variant` must come from `variants_at`. `nth` says which occurrence of `visit.site` in the run
    triggers the fault, counting from 1. A nonzero `lasts_ns` overrides the variant's duration.
    """
    fault = _first_allowed_fault(variant, visit, block, scenario)
    assert fault is not None
    duration_ns = lasts_ns or _duration_ns(variant, fault, block)
    fault = with_grace(fault, visit.peer, block, scenario)
    fault = _with_duration(fault, duration_ns)
    if isinstance(fault, LatencySpike) and (factors := block.get("ranges", {}).get("factor_x100")):
        fault = replace(fault, factor_x100=max(factors))

    trigger = After(event=INTERACTION, site=visit.site, nth=nth, delay_ns=_trigger_delay_ns(fault, visit))
    repair_trigger = replace(trigger, delay_ns=trigger.delay_ns + duration_ns)
    repairs = [Triggered(after=repair_trigger, mutation=repair) for repair in fault.end(0, scenario)]
    return (Triggered(after=trigger, mutation=fault), *repairs)


def _duration_ns(variant: FaultVariant, fault: Mutation, block: Mapping[str, Any]) -> int:
    """Return how long a variant lasts, within the limits of its block."""
    limit_ns = longest_ns(block, "down_ms" if fault.is_reboot else "duration_ms")
    usual_ns = _TABLE[variant].duration_ns
    return limit_ns if usual_ns is _BLOCK_OUTAGE else min(limit_ns, usual_ns)


def _with_duration(fault: Mutation, duration_ns: int) -> Mutation:
    if isinstance(fault, ConnectionReset) and fault.late_ns:
        return replace(fault, late_ns=duration_ns)
    if isinstance(fault, Restart):
        return replace(fault, down_ns=duration_ns)
    if isinstance(fault, Stall):
        return replace(fault, delay_ns=duration_ns)
    return fault.with_duration(duration_ns)


def _trigger_delay_ns(fault: Mutation, visit: Interaction) -> int:
    interrupts_work = fault.begins_shutdown or kills_child(fault)
    if interrupts_work and RECORDER not in fault.peers_hit():
        return _AT_WORK_NS
    if visit.site.is_file or visit.site.type == "statement":
        return 0  # strike at this very operation, before the process does anything else
    return IN_FLIGHT_NS


def with_grace(fault: Mutation, recorder: str, block: Mapping[str, Any], scenario: Scenario) -> Mutation:
    """Let SIGKILL follow a SIGTERM if the service has a grace period and the block allows crashes.

    There is no default grace period, because the kill would hide a deadlock during shutdown.
    `recorder` is the peer that the placeholder `RECORDER` stands for.
    """
    if not (isinstance(fault, ProcessSignal) and ProcessExit.kind in block["faults"] and scenario.test):
        return fault
    name = table_of(scenario).service_by_peer()[recorder if fault.peer == RECORDER else fault.peer]
    return replace(fault, grace_ns=table_of(scenario).services[name].stop_grace_ns)


def _may_lose_child(end: _End, visit: Interaction, scenario: Scenario) -> bool:
    """Return whether we may kill a child process at this end of a message.

    A correct service may exit when it loses a child, so it must have a restart policy.
    """
    peer = visit.peer if end is _SENDER else visit.other_peer
    name = visit.site.service if end is _SENDER else visit.site.other
    service = table_of(scenario).services.get(name) if scenario.test else None
    return peer in visit.parents and service is not None and service.restart != "no"


def peers_with_power_loss(scenario: Scenario) -> list[str]:
    """Return the peers that lose unsynced data in a restart. The others keep their files, as in a crash."""
    return [peer.id for peer in scenario.peers if peer.kind_config.get("power_loss")]


def _first_allowed_fault(
    variant: FaultVariant, visit: Interaction, block: Mapping[str, Any], scenario: Scenario
) -> Mutation | None:
    """Return the variant's first possible cause, aimed at the peers of `visit`, or None if there is none."""
    if not _is_worth_trying(variant, visit, block, scenario):
        return None
    for cause in _TABLE[variant].causes:
        if kind_of(cause.fault) not in block["faults"] or not _can_strike_at(cause, visit, scenario):
            continue
        fault = _aim_fault(cause, visit)
        targets = [visit.peer if peer == RECORDER else peer for peer in fault.peers_hit()]
        if isinstance(fault, Restart):
            loses_power = targets[0] in peers_with_power_loss(scenario)
            if fault.keeps and not loses_power:
                continue
            if loses_power and not fault.keeps:
                fault = replace(fault, keeps="nothing")
        # A network fault has two ends, and the block needs to allow only one.
        if any(peer in block["peers"] for peer in targets):
            return fault
    return None


def _is_worth_trying(variant: FaultVariant, visit: Interaction, block: Mapping[str, Any], scenario: Scenario) -> bool:
    """Return False for a variant that the block has turned off, or that would repeat another variant."""
    if _TABLE[variant].duration_ns is _BLOCK_OUTAGE:
        outage_ns: int = block["outage_ns"]
        return outage_ns > MAX_SHORT_NS  # a low limit turns long outages off
    if variant is FaultVariant.CALLER_LOSES_POWER:
        # `DIES_BEFORE` and `DIES_AFTER` already use a restart if exits are forbidden. And a restart
        # adds to an exit only if the peer loses unsynced data.
        caller = visit.other_peer if visit.site.type == "reply" else visit.peer
        return ProcessExit.kind in block["faults"] and caller in peers_with_power_loss(scenario)
    return True


def _can_strike_at(cause: _Cause, visit: Interaction, scenario: Scenario) -> bool:
    """Return whether a cause is possible at a fault point, regardless of what the block allows."""
    uses_tcp = visit.tcp_port is not None
    if cause.site_type == _DATAGRAM:
        matches_site = visit.site.type == "request" and not uses_tcp
    else:
        matches_site = visit.site.type == cause.site_type
    if not matches_site:
        return False
    if kills_child(cause.fault):
        return _may_lose_child(cause.end, visit, scenario)
    needs_tcp = isinstance(cause.fault, ConnectionFault) or getattr(cause.fault, "loses_request", None)
    return uses_tcp or not needs_tcp


def _aim_fault(cause: _Cause, visit: Interaction) -> Mutation:
    # `RECORDER` is whichever replica sends the message, so the fault stays in place while the arguments shrink.
    peer, other = (RECORDER, visit.other_peer) if cause.end is _SENDER else (visit.other_peer, RECORDER)
    outward = LinkRef(source=peer, target=other)
    inward = LinkRef(source=other, target=peer)
    fault = cause.fault.aimed_at(peer=peer, cut=outward, links=(outward, inward))
    return replace(fault, other=other) if isinstance(fault, ConnectionFault) else fault
