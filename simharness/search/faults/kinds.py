"""The table of all faults that a property can inject, and `sim.faults`, which selects from it.

`FAULTS` has one `FaultKind` for each fault class (§5.5), which answers three questions:

- How is such a fault drawn? The builders are in `strategies.py`. An argument such as
  `prob_ppm="loss_ppm"` draws the fault's field `prob_ppm` from the user's option `loss_ppm`.
- Is the fault possible now? This is decided from the run's `FaultState`.
- Did it have a visible effect? This is counted from the run's `Effects`, for coverage.

A new fault class needs an entry in `_ENTRIES`, or this module fails to import.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypedDict, Unpack, get_args

import msgspec
from hypothesis import strategies as st

from simharness.processes.shared.program_events import (
    PROCESS_KINDS,
    PROGRAM_SOCKET_FAULT,
    PROGRAM_STALLED,
    PROGRAM_SYNC_DELAYED,
)
from simharness.search.draws._hypothesis import composite
from simharness.search.draws.numbers import pick
from simharness.search.faults.allowed import Faults, Ints, durations_up_to
from simharness.search.faults.effects import Effects
from simharness.search.faults.state import FaultState
from simharness.search.faults.strategies import (
    Strategy,
    at_peer,
    at_relay,
    capacity_changes,
    clock_offsets,
    cuts,
    disk_corruptions,
    draw_numbers,
    heals,
    on_links,
    on_messages,
    refused_pairs,
    restarts,
    worker_exits,
)
from simharness.simulator.disk.corruption import FILE_CORRUPTED
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.scenario.fault_arguments import checked_kinds, checked_outage_ms
from simharness.simulator.scenario.mutations import (
    FAULT_TYPES,
    BandwidthDrop,
    ClockDrift,
    ClockFault,
    ClockOffset,
    ConnectionDrop,
    ConnectionReset,
    DiskCorruption,
    DiskCrash,
    DiskFull,
    DiskSyncFailure,
    DnsDelay,
    DnsFailure,
    DuplicateBurst,
    Heal,
    LatencySpike,
    LossBurst,
    MachineFault,
    MessageDelay,
    MessageLoss,
    Mutation,
    OneWayCut,
    Partition,
    PeerKill,
    PeerMutation,
    PeerPause,
    PeerResurrect,
    PeerSlow,
    ProcessExit,
    ProcessSignal,
    RelayBoot,
    RelayBuffer,
    RelayCapacityChange,
    RelayKill,
    RelayPeerConnDown,
    Restart,
    SlowDisk,
    Stall,
    WorkerExit,
    kind_of,
    kinds_in,
)
from simharness.support.errors import ArgumentError
from simharness.support.units import PPM

MACHINE_FAULTS: Final = kinds_in(*get_args(MachineFault))


class AfterEvents(NamedTuple):
    """The result of `after_events`."""

    events: tuple[str, ...]


def after_events(*events: str) -> AfterEvents:
    """Allow only these event kinds to trigger faults. Pass the result to `sim.faults`.

    By default, any event kind may trigger faults, and rare ones are favoured.

    Example:
        >>> class SurvivesCrashAfterWrite(Store):
        ...     faults = sim.faults(sim.fault.Restart, sim.after_events("Stored"))
    """
    return AfterEvents(events)


class FaultOptions(TypedDict, total=False):
    """The fields of `Faults` that `sim.faults` and `world.faults` take by name."""

    duration_ms: Ints | int
    factor_x100: Ints | int
    loss_ppm: Ints | int
    duplicate_ppm: Ints | int
    floor_ms: Ints | int
    capacity_bps: Ints | int
    queue_bytes: Ints | int
    offset_ms: Ints | int
    drift_ppm: Ints | int
    preserve_state: st.SearchStrategy[bool]
    last_sender_first: st.SearchStrategy[bool | None]
    down_ms: Ints | int
    change: Ints | int
    kept_ppm: Ints | int
    connection: Ints | int
    stall_ms: Ints | int
    stall_ppm: Ints | int
    events: tuple[str, ...] | None


_PROBABILITIES: Final = ("loss_ppm", "duplicate_ppm", "kept_ppm", "stall_ppm")
_MINIMUMS: Final = {
    **dict.fromkeys((*_PROBABILITIES, "down_ms", "floor_ms", "connection", "queue_bytes"), 0),
    **dict.fromkeys(("duration_ms", "stall_ms", "change", "capacity_bps"), 1),
    "factor_x100": 100,  # a lower factor would speed things up
    "drift_ppm": -PPM,
}


def faults(
    *kinds: type[Mutation] | AfterEvents,
    peers: Iterable[str | Kind] = (),
    leader: Callable[[Any], str | None] | None = None,
    outage_seconds: float | None = None,
    from_ms: int = 0,
    **numbers: Unpack[FaultOptions],
) -> Faults:
    """Return the faults that a property may inject. Each example uses a random subset of them.

    Args:
        kinds: Fault classes such as `sim.fault.Partition`, and the result of `sim.after_events`. With no fault class,
            each example uses the default faults that apply to its peers and links.
        peers: The peers that faults may hit, as ids or host kinds. Defaults to all peers.
        leader: A function that gets the machine and returns the leader's peer id, or None. Faults favour the leader.
            Without this function, the leader is guessed from the traffic.
        outage_seconds: The limit on all durations. Unless `duration_ms` is set, they are spread on a log scale from
            50 ms to this limit.
        from_ms: The earliest time of a fault, so that the system can start undisturbed. It excludes `sim.after_events`.
        numbers: Any of the options below. Each number is an integer or a strategy.

    Keyword Args:
        duration_ms: The duration of a fault: 100 to 5,000 by default.
        down_ms: How long a restarted or corrupted peer is down: 10 to 3,000.
        factor_x100: The factor of a latency spike, a bandwidth drop or a slow peer: 150 to 1,000.
        loss_ppm: The probability of loss in a burst: 5 % to 100 %.
        duplicate_ppm: The probability of a duplicate in a burst: 5 % to 100 %.
        offset_ms: The clock offset: up to 10,000 in either direction.
        drift_ppm: The clock drift: up to 5 % in either direction.
        change: The disk change before which a peer loses power: the 1st to the 20th.
        kept_ppm: The fraction of unsynced bytes that survive a power loss: 0 to 100 %.
        stall_ms: The longest stall: 250 to 2,000.
        stall_ppm: The probability of a stall at each point of a program: 0.1 % to 20 %.
        connection: The index of the connection that is reset or dropped: 0 to 7.
        floor_ms: The minimum delay of `RelayBuffer`: 10 to 2,000.
        capacity_bps: The new capacity of a relay: 1,000 to 1,000,000.
        queue_bytes: The new queue size of a relay: 1,000 to 100,000.
        preserve_state: A strategy for whether a resurrected peer keeps its memory.
        last_sender_first: A strategy for whether a peer reads the last sender's messages first after a pause.
        events: None disables event-triggered faults.

    Raises:
        InputError: If a fault kind or option is unknown, or an option has the wrong type.

    Example:
        >>> class SurvivesShortOutages(Store):
        ...     faults = sim.faults(sim.fault.Restart, peers=[SERVER], down_ms=sim.ints(10, 500))
    """
    classes, options = checked_options("sim.faults", kinds, numbers)
    names = checked_kinds(classes, offered=FAULTS, where="sim.faults(kinds)")
    if leader is not None and not callable(leader):
        raise ArgumentError("sim.faults(leader)", f"must be a function that returns the leader's id, not {leader!r}")
    allowed = Faults(
        kinds=names or tuple([name for name, kind in FAULTS.items() if kind.is_default]),
        is_default=not names,
        peers=tuple([peer.kind_tag if isinstance(peer, Kind) else peer for peer in peers]),
        leader=leader,
        **options,
    )
    if type(from_ms) is not int or from_ms < 0:
        raise ArgumentError("sim.faults(from_ms)", f"must be an integer of at least 0, not {from_ms!r}")
    if from_ms:
        allowed = allowed.starting_at(from_ms)
    if outage_seconds is None:
        return allowed
    outage_ms = checked_outage_ms(outage_seconds, where="sim.faults(outage_seconds)")
    duration_ms = options.get("duration_ms", durations_up_to(outage_ms))
    return msgspec.structs.replace(allowed, duration_ms=duration_ms).limited_to(outage_ms)


def checked_options(
    function: str, arguments: Sequence[object], numbers: Mapping[str, Any]
) -> tuple[list[object], dict[str, Any]]:
    """Split the arguments of `sim.faults` or `world.faults` into the fault classes and the fields of `Faults`.

    Raises:
        InputError: If an option is unknown or has the wrong type. The message names `function`.
    """
    events = [event for argument in arguments if isinstance(argument, AfterEvents) for event in argument.events]
    options = {"events": tuple(events), **numbers}
    classes = [argument for argument in arguments if not isinstance(argument, AfterEvents)]
    return classes, {name: _checked_option(f"{function}({name})", name, value) for name, value in options.items()}


def _checked_option(where: str, name: str, value: Any) -> Any:
    """Return an option of `faults`. A strategy raises `InputError` if it draws something other than an integer."""

    def checked(number: object) -> object:
        if not isinstance(number, int) and (name, number) != ("last_sender_first", None):
            raise ArgumentError(where, f"its strategy draws {number!r}; draw whole numbers only")
        if isinstance(number, int) and name in _MINIMUMS and number < _MINIMUMS[name]:
            raise ArgumentError(where, f"must be at least {_MINIMUMS[name]:,}, not {number:,}")
        if isinstance(number, int) and name in _PROBABILITIES and number > PPM:
            raise ArgumentError(where, f"is in parts per million, so it must be at most {PPM:,}, not {number:,}")
        return number

    if name not in FaultOptions.__annotations__:
        raise ArgumentError(where, f"unknown option; the ranges are {', '.join(FaultOptions.__annotations__)}")
    if name == "events":
        if isinstance(value, str):
            raise ArgumentError(where, f"write `sim.after_events({value!r})`")
        return value
    if isinstance(value, int):
        return st.just(checked(value))
    if not isinstance(value, st.SearchStrategy):
        rule = f"{value!r} is neither a whole number nor a strategy such as `sim.ints(1, 100)`"
        raise ArgumentError(where, rule)
    return value.map(checked)


def suited_to(allowed: Faults, start: FaultState) -> Faults:
    """Drop the default fault kinds that cannot apply to a scenario. Kinds that the user named are kept."""
    kinds = tuple([kind for kind in allowed.kinds if not allowed.is_default or FAULTS[kind].applies_to(start)])
    return msgspec.structs.replace(allowed, kinds=kinds)


# --- the table -------------------------------------------------------------------------------------------------------


class FaultKind(NamedTuple):
    """Everything that properties need to know about one kind of mutation."""

    draws: Strategy
    possible: Callable[[FaultState], bool]
    """Whether such a fault makes sense now."""
    effect: Callable[[Any, Effects], int]
    """Counts its visible effects in a run."""
    needs_observer: bool = False
    """Whether the records do not show the effect, so that a `DeliveryObserver` must count it."""
    applies: Callable[[FaultState], bool] | None = None
    """Whether such a fault can ever make sense in a scenario. None if `possible` tells that at the start of a run."""
    is_default: bool = False
    """Whether `sim.faults()` includes this kind: it is common in practice, and correct code must survive it."""

    def applies_to(self, start: FaultState) -> bool:
        """Tell whether such a fault can ever make sense in a scenario, given the state at its start."""
        return (self.applies or self.possible)(start)


def _has_links(state: FaultState) -> bool:
    return any(peer in state.senders for peer in state.exposed)


def _has_target(fault_class: type[Mutation]) -> Callable[[FaultState], bool]:
    return lambda state: any(state.takes(fault_class.kind, peer) for peer in state.peers)


def _can_kill_a_peer(state: FaultState) -> bool:
    # Another peer must stay up to notice the kill.
    return sum(map(state.is_up, state.peers)) > 1 and _has_target(PeerKill)(state)


def _has_running_relay(state: FaultState) -> bool:
    return any(map(state.relay_is_up, state.relays))


def _count_cut_messages(fault: Partition | OneWayCut, effects: Effects) -> int:
    lost = effects.dropped_messages(fault, "partitioned", "partition", until_ns=effects.healed_ns(fault))
    is_two_way = isinstance(fault, Partition)
    return sum(
        (source in fault.peers_a and target in fault.peers_b)
        or (is_two_way and target in fault.peers_a and source in fault.peers_b)
        for source, target in lost
    )


def _count_burst_losses(fault: LossBurst, effects: Effects) -> int:
    """Count lost messages on the links of a fault. A relayed route is given by its legs, so only one end must match."""
    end_ns = fault.at_ns + fault.duration_ns
    drops = [drop.event for drop in effects.drops if fault.at_ns <= drop.virtual_time_ns < end_ns]
    lossy = [(event["from"], event["to"]) for event in drops if event["reason"] == "lossy"]
    return sum(any(source == link.source or target == link.target for link in fault.links) for source, target in lossy)


def _count_delayed_messages(fault: MessageDelay, effects: Effects) -> int:
    # The network reports this fault's delay in the field `relay_buffer`.
    return sum(
        delivery.message_kind == fault.message_kind and delivery.delay.relay_buffer >= fault.delay_ns > 0
        for delivery in effects.deliveries
        if fault.at_ns <= delivery.sent_at_ns < fault.at_ns + fault.duration_ns
    )


def _count_throttled_messages(fault: BandwidthDrop, effects: Effects) -> int:
    deliveries = effects.sent_over(fault.links, fault.at_ns, fault.at_ns + fault.duration_ns)
    return sum(delivery.delay.serialisation > 0 for delivery in deliveries)


def _loses_memory(fault: PeerKill | Restart, effects: Effects) -> int:
    """Count the peers not killed already. They lose their memory, which an invariant can see without a message or event."""
    return sum(not effects.is_killed(peer, fault.at_ns) for peer in fault.peers_hit())


def _records_at_fault(fault: Any, effects: Effects) -> int:
    """Count what the peer recorded at the instant of the fault."""
    return effects.event_times(fault.peer).count(fault.at_ns)


def _records_since_fault(fault: ProcessSignal, effects: Effects) -> int:
    """Count what the peer recorded at the fault or later: a graceful shutdown takes time."""
    return sum(at_ns >= fault.at_ns for at_ns in effects.event_times(fault.peer))


def _count_skewed_calls(fault: ClockFault, effects: Effects) -> int:
    return sum(peer == fault.peer and at_ns >= fault.at_ns for peer, at_ns in effects.skewed_calls)


def _count_held_calls(fault: PeerPause, effects: Effects) -> int:
    end_ns = fault.at_ns + fault.duration_ns
    return sum(peer == fault.peer and fault.at_ns <= at_ns < end_ns for peer, at_ns in effects.held_calls)


def _count_corrupted_files(fault: DiskCorruption, effects: Effects) -> int:
    """Count the files that were damaged since the fault. A real process records them only when it starts again."""
    records = (item for item in effects.events if item.host_id == fault.peer and item.virtual_time_ns >= fault.at_ns)
    return sum(record.event["kind"] == FILE_CORRUPTED for record in records)


def _socket_fault(fault_class: type[Mutation], *, is_default: bool = False, **fields: str) -> FaultKind:
    """Return the entry of a fault that needs a program with a link. The program records each connection or lookup that it hits."""

    def count_hits(fault: PeerMutation, effects: Effects) -> int:
        times = range(fault.at_ns, effects.repeated_ns(fault))
        events = (item.event for item in effects.events if item.host_id == fault.peer and item.virtual_time_ns in times)
        return sum(event["kind"] == PROGRAM_SOCKET_FAULT and event.get("fault") == kind_of(fault) for event in events)

    return FaultKind(
        is_default=is_default,
        draws=at_peer(fault_class, **fields),
        possible=lambda state: _has_links(state) and _has_target(fault_class)(state),
        effect=count_hits,
    )


_ENTRIES: Final[Mapping[type[Mutation], FaultKind]] = {
    Partition: FaultKind(
        is_default=True,
        draws=cuts(Partition),
        possible=lambda state: len(state.senders) > 1,
        effect=_count_cut_messages,
    ),
    Heal: FaultKind(
        is_default=True,
        draws=heals,
        possible=lambda state: state.is_cut,
        applies=lambda start: len(start.senders) > 1,
        effect=lambda fault, effects: effects.count_healed(fault.at_ns),
        needs_observer=True,
    ),
    LatencySpike: FaultKind(
        is_default=True,
        draws=on_links(LatencySpike, factor_x100="factor_x100", duration_ns="duration_ms"),
        possible=_has_links,
        effect=lambda fault, effects: effects.count_delayed_on_links(fault, "latency_spike"),
        needs_observer=True,
    ),
    LossBurst: FaultKind(
        is_default=True,
        draws=on_links(LossBurst, prob_ppm="loss_ppm", duration_ns="duration_ms"),
        possible=_has_links,
        effect=_count_burst_losses,
    ),
    RelayBuffer: FaultKind(
        draws=on_links(RelayBuffer, floor_ns="floor_ms", duration_ns="duration_ms"),
        possible=_has_links,
        effect=lambda fault, effects: effects.count_delayed_on_links(fault, "relay_buffer"),
        needs_observer=True,
    ),
    PeerKill: FaultKind(
        draws=at_peer(PeerKill),
        possible=_can_kill_a_peer,
        effect=_loses_memory,
    ),
    PeerResurrect: FaultKind(
        draws=at_peer(PeerResurrect, preserve_state="preserve_state"),
        possible=_has_target(PeerResurrect),
        effect=lambda fault, effects: effects.count_activity(fault.peer, fault.at_ns),
        needs_observer=True,
    ),
    WorkerExit: FaultKind(draws=worker_exits, possible=_has_target(WorkerExit), effect=_records_at_fault),
    RelayKill: FaultKind(
        is_default=True,
        draws=at_relay(RelayKill, up=True),
        possible=_has_running_relay,
        effect=lambda fault, effects: len(effects.dropped_messages(fault, "relay_down")),
    ),
    RelayBoot: FaultKind(
        is_default=True,
        draws=at_relay(RelayBoot, up=False),
        possible=lambda state: not all(map(state.relay_is_up, state.relays)),
        applies=_has_running_relay,
        effect=lambda fault, effects: effects.count_delayed(fault, "relay_cold_start"),
        needs_observer=True,
    ),
    RelayCapacityChange: FaultKind(
        draws=capacity_changes,
        possible=_has_running_relay,
        effect=lambda fault, effects: (
            len(effects.dropped_messages(fault, "relay_queue_full"))
            + effects.count_delayed(fault, "relay_egress", "relay_ingress")
        ),
        needs_observer=True,
    ),
    RelayPeerConnDown: FaultKind(
        is_default=True,
        draws=refused_pairs,
        possible=lambda state: any(state.through(relay, peer) for relay in state.relays for peer in state.exposed),
        effect=lambda fault, effects: effects.dropped_messages(fault, "relay_peer_conn_down").count(
            (fault.source, fault.target)
        ),
    ),
    PeerPause: FaultKind(
        is_default=True,
        draws=at_peer(PeerPause, duration_ns="duration_ms", last_sender_first="last_sender_first"),
        possible=_has_target(PeerPause),
        effect=_count_held_calls,
        needs_observer=True,
    ),
    PeerSlow: FaultKind(
        is_default=True,
        draws=at_peer(PeerSlow, factor_x100="factor_x100", duration_ns="duration_ms"),
        possible=_has_target(PeerSlow),
        effect=lambda fault, effects: _records_at_fault(fault, effects) + effects.count_late_receipts(fault),
        needs_observer=True,
    ),
    Stall: FaultKind(
        is_default=True,
        draws=at_peer(Stall, duration_ns="duration_ms", delay_ns="stall_ms", prob_ppm="stall_ppm"),
        possible=_has_target(Stall),
        effect=lambda fault, effects: effects.count_events(fault, PROGRAM_STALLED),
    ),
    ProcessExit: FaultKind(draws=at_peer(ProcessExit), possible=_has_target(ProcessExit), effect=_records_at_fault),
    ProcessSignal: FaultKind(
        draws=at_peer(ProcessSignal), possible=_has_target(ProcessSignal), effect=_records_since_fault
    ),
    ClockOffset: FaultKind(
        draws=clock_offsets,
        possible=_has_target(ClockOffset),
        effect=_count_skewed_calls,
        needs_observer=True,
    ),
    ClockDrift: FaultKind(
        draws=at_peer(ClockDrift, drift_ppm="drift_ppm"),
        possible=_has_target(ClockDrift),
        effect=_count_skewed_calls,
        needs_observer=True,
    ),
    DuplicateBurst: FaultKind(
        is_default=True,
        draws=on_links(DuplicateBurst, prob_ppm="duplicate_ppm", duration_ns="duration_ms"),
        possible=_has_links,
        effect=lambda fault, effects: sum(at_ns >= fault.at_ns for at_ns in effects.copied_at),
        needs_observer=True,
    ),
    BandwidthDrop: FaultKind(
        draws=on_links(BandwidthDrop, factor_x100="factor_x100", duration_ns="duration_ms"),
        possible=_has_links,
        effect=_count_throttled_messages,
        needs_observer=True,
    ),
    OneWayCut: FaultKind(
        is_default=True,
        draws=cuts(OneWayCut),
        possible=lambda state: len(state.senders) > 1,
        effect=_count_cut_messages,
    ),
    Restart: FaultKind(
        is_default=True,
        draws=restarts,
        possible=_has_target(Restart),
        effect=_loses_memory,
    ),
    DiskCrash: FaultKind(
        is_default=True,
        draws=at_peer(DiskCrash, nth="change", duration_ns="duration_ms", kept_ppm="kept_ppm"),
        possible=_has_target(DiskCrash),
        effect=lambda fault, effects: effects.count_disk_errors(fault, "power_lost"),
    ),
    DiskFull: FaultKind(
        draws=at_peer(DiskFull, duration_ns="duration_ms"),
        possible=_has_target(DiskFull),
        effect=lambda fault, effects: effects.count_disk_errors(fault, "full"),
    ),
    DiskSyncFailure: FaultKind(
        draws=at_peer(DiskSyncFailure, duration_ns="duration_ms"),
        possible=_has_target(DiskSyncFailure),
        effect=lambda fault, effects: effects.count_disk_errors(fault, "sync_failed"),
    ),
    MessageLoss: FaultKind(
        is_default=True,
        draws=on_messages(MessageLoss, duration_ns="duration_ms"),
        possible=lambda state: bool(state.message_kinds),
        applies=lambda start: bool(start.senders),
        effect=lambda fault, effects: len(effects.dropped_messages(fault, "message_loss")),
        needs_observer=True,
    ),
    MessageDelay: FaultKind(
        is_default=True,
        draws=on_messages(MessageDelay, delay_ns="duration_ms", duration_ns="duration_ms"),
        possible=lambda state: bool(state.message_kinds),
        applies=lambda start: bool(start.senders),
        effect=_count_delayed_messages,
        needs_observer=True,
    ),
    ConnectionReset: _socket_fault(ConnectionReset, connection="connection"),
    ConnectionDrop: _socket_fault(ConnectionDrop, is_default=True, duration_ns="duration_ms", connection="connection"),
    DnsFailure: _socket_fault(DnsFailure, duration_ns="duration_ms"),
    DnsDelay: _socket_fault(DnsDelay, delay_ns="duration_ms", duration_ns="duration_ms"),
    SlowDisk: FaultKind(
        is_default=True,
        draws=at_peer(SlowDisk, delay_ns="duration_ms", duration_ns="duration_ms"),
        possible=_has_target(SlowDisk),
        effect=lambda fault, effects: effects.count_events(fault, PROGRAM_SYNC_DELAYED),
    ),
    DiskCorruption: FaultKind(
        draws=disk_corruptions, possible=_has_target(DiskCorruption), effect=_count_corrupted_files
    ),
}

FAULTS: Final[Mapping[str, FaultKind]] = {kind: _ENTRIES[cls] for kind, cls in FAULT_TYPES.items()}
"""The entry of each fault kind. A `KeyError` here means that a new fault class has no entry yet."""


@composite
def faults_from_start(
    draw: st.DrawFn, kind: str, allowed: Faults, start: FaultState, last_ns: int, *, is_certain: bool
) -> tuple[Mutation, ...]:
    """Draw faults that begin at time 0, since a program may do all its work in that instant.

    `kind` is one of `MACHINE_FAULTS`. Stalls hit every exposed program until after `last_ns`. Other kinds
    hit one program, and less often, because they may block it for a long time. Unless `is_certain`
    is set, some draws give no fault.
    """
    peers = [peer.id for peer in start.scenario.peers if peer.kind in PROCESS_KINDS and start.takes(kind, peer.id)]
    if not peers or not FAULTS[kind].possible(start):
        return ()
    chances = (False, True, True) if kind == Stall.kind else (False, True)
    if not is_certain and not draw(st.sampled_from(chances)):
        return ()
    if kind != Stall.kind:
        fault = draw(FAULTS[kind].draws(allowed, start, 0))
        return (msgspec.structs.replace(fault, peer=draw(pick(peers))),)
    numbers = draw_numbers(
        draw, allowed, {"duration_ns": "duration_ms", "delay_ns": "stall_ms", "prob_ppm": "stall_ppm"}
    )
    numbers["duration_ns"] += last_ns
    return tuple([Stall(at_ns=0, peer=peer, **numbers) for peer in peers])
