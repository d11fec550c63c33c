"""`sim.faults`, with which a property selects fault classes and sets the ranges of their fields."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypedDict, Unpack

import msgspec
from hypothesis import strategies as st

from simharness.search.faults.allowed import Faults, Ints, durations_up_to
from simharness.search.faults.state import FaultState
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.plugins.fault_classes import fault_class, named_faults
from simharness.simulator.scenario.fault_arguments import checked_classes, checked_outage_ms
from simharness.simulator.scenario.faults.custom import NodeFault
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario_files.custom_faults import check_fault_class
from simharness.support.errors import ArgumentError
from simharness.support.units import PPM


class AfterEvents(NamedTuple):
    """The result of `after_events`."""

    events: tuple[str, ...]


def after_events(*events: str) -> AfterEvents:
    """Allow only these event kinds to trigger faults. Pass the result to `sim.faults`.

    By default, any event kind may trigger faults, and rare ones are favoured. A search fails if a named event never occurs.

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
        kinds: Fault classes such as `sim.fault.Partition` or your own, and the result of `sim.after_events`. With no
            fault class, each example uses the default faults that apply to its peers and links.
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
    offered = [cls for cls in named_faults().values() if not cls.needs_driver]
    chosen = checked_classes(classes, offered=offered, own_base=NodeFault, where="sim.faults(kinds)")
    for cls in chosen:
        check_fault_class(cls)
    names = tuple([cls.kind for cls in chosen])
    if leader is not None and not callable(leader):
        raise ArgumentError("sim.faults(leader)", f"must be a function that returns the leader's id, not {leader!r}")
    allowed = Faults(
        kinds=names or tuple([cls.kind for cls in offered if cls.is_default]),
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
    kinds = tuple([kind for kind in allowed.kinds if not allowed.is_default or fault_class(kind).applies_to(start)])
    return msgspec.structs.replace(allowed, kinds=kinds)
