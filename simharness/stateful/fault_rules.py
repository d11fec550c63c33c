"""The built-in rules that inject faults. `fault_policy.py` decides when they may run.

Each fault kind has a rule of its name, which `fault_rule` builds, and which injects a fault at once.

A fault at a random time rarely lands in a short-lived state. So the rule `after_event` draws faults from `triggered`,
which wait until a host records an event, such as a leader election. We cannot know in advance which peer that will be.
These faults therefore target the placeholders `RECORDER`, `OTHERS` and `SAME_KIND`, which the engine resolves when they fire.
"""

import re
from collections.abc import Callable, Container, Mapping, Sequence
from functools import cache
from typing import Any, Final, NamedTuple, Protocol

from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule

from simharness.search.draws._hypothesis import composite
from simharness.search.draws.numbers import logarithmic, pick
from simharness.search.faults.allowed import Faults
from simharness.search.faults.state import FaultState
from simharness.search.faults.strategies import faults_of_kind
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.simulator.scenario.faults.disks import DiskCorruption, DiskCrash
from simharness.simulator.scenario.faults.peers import (
    PeerResurrect,
    Restart,
)
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import LastingFault, Mutation, kind_of
from simharness.simulator.scenario.triggers import OTHERS, RECORDER, SAME_KIND, After, Triggered
from simharness.support.units import NS_PER_MS

_NO_SCHEDULED_END: Final = st.just(0)
"""The `lasts_ms` of a fault that stays until another rule or the quiet phase ends it."""

# Some bugs only appear after the same fault has struck many times.
_REPEATS: Final = 12
# Two restarts are enough for the second to interrupt recovery from the first.
_REPEATS_IN_RESTART_LOOP: Final = 2

# An event's rank is its index among the named events, or else among all events, rarest first.
_LAST_RANK: Final = 6

# In these strategies, a value is repeated to make it more likely.
_EVENT_RANKS: Final = st.sampled_from((0, 0, 0, 1, 1, 2, 3, 4, 5, _LAST_RANK))
_VICTIMS: Final = st.sampled_from((RECORDER, RECORDER, OTHERS))
_FAR_SIDES: Final = st.sampled_from((SAME_KIND, SAME_KIND, OTHERS))
_DIRECTIONS: Final = st.sampled_from(("both", "both", "from", "to"))
# Frequent events come in bursts, so we sometimes react to only every tenth one.
_STRIDES: Final = st.sampled_from((1, 1, 1, 10))
# Staggering two faults lets a delayed message arrive after a restart, for example.
_STAGGER_PERCENT: Final = st.sampled_from((0, 0, 50, 100))
# Usually wait a little: a new leader has nothing to lose until it has done some work.
_DELAYS_MS: Final = st.just(0) | logarithmic(10, 1_000) | logarithmic(100, 1_000)


def from_machine(get: Callable[[Any], st.SearchStrategy[Any]]) -> st.SearchStrategy[Any]:
    """Return a strategy that the running `SimulationMachine` provides."""
    return st.runner().flatmap(get)


@cache
def fault_rule(kind: str) -> Any:
    """Return the rule that injects faults of one kind. A property may override it."""

    def inject(self: Any, fault: Mutation, lasts_ms: int = 0) -> None:
        self.inject(fault, lasts_ms)

    def is_possible(machine: Any) -> bool:
        return bool(machine._policy.has_drawn_times() and machine.may(fault_class(kind)))  # noqa: SLF001  # its own rule

    def faults(machine: Any) -> st.SearchStrategy[Mutation]:
        return faults_of_kind(kind, machine.faults, machine.run.fault_state, machine.now_ns)

    def lengths_ms(machine: Any) -> st.SearchStrategy[int]:
        allowed: Faults = machine.faults
        return allowed.duration_ms if allowed.is_limited else _NO_SCHEDULED_END | allowed.duration_ms

    inject.__name__ = re.sub(r"\W", "_", kind)  # Hypothesis needs an identifier
    inject.__doc__ = f"Inject a `{kind}` now (§5.5)."
    arguments: dict[str, Any] = {"fault": from_machine(faults)}
    if issubclass(fault_class(kind), LastingFault):
        arguments["lasts_ms"] = from_machine(lengths_ms)
    as_rule: Callable[[Any], Any] = rule(**arguments)
    return precondition(is_possible)(as_rule(inject))


class Events(Protocol):
    """A run's events so far, counting only the peers that faults are allowed to hit."""

    now_ns: int

    @property
    def event_counts(self) -> Mapping[str, int]:
        """How many times each event has been recorded."""

    def since(self, event: str) -> int:
        """Return the nanoseconds since `event` was last recorded."""


class _Target(NamedTuple):
    """Where a fault strikes. Each kind of fault uses at most one of the fields."""

    peer: str
    cut: LinkRef
    links: tuple[LinkRef, ...]


class _TimedMutation(NamedTuple):
    """A fault or a repair, timed from the start of its incident."""

    mutation: Mutation
    offset_ns: int


@composite
def triggered(
    draw: st.DrawFn,
    kinds: Sequence[str],
    allowed: Faults,
    state: FaultState,
    run: Events,
    restart_events: Container[str] = (),
) -> tuple[Triggered, ...]:
    """Draw an event and an incident, which is one or two faults and their repairs.

    The incident follows the event's most recent occurrence, if any, and several future ones.

    Args:
        draw: Supplied by Hypothesis.
        kinds: The kinds of fault to choose from. Each must be able to follow an event.
        allowed: The property's fault settings.
        state: The peers and the faults that are currently active.
        run: The events recorded so far.
        restart_events: As in `FaultTiming`.
    """
    event = _draw_event(draw, allowed, run.event_counts)
    delay_ns = draw(_DELAYS_MS) * NS_PER_MS
    incident = _draw_incident(draw, kinds, allowed, state, run.now_ns)
    stride = draw(_STRIDES)

    occurrences = run.event_counts.get(event, 0)
    first_nth = max(1, occurrences)
    faults = []
    for repeat in range(_repeat_count(incident, allowed, follows_restarts=event in restart_events)):
        nth = first_nth + repeat * stride
        start_ns = delay_ns
        if nth == occurrences:
            # This occurrence has already happened, and the engine refuses faults in the past.
            start_ns += _round_up_to_ms(run.since(event))
        for mutation, offset_ns in incident:
            after = After(event=event, nth=nth, delay_ns=start_ns + offset_ns, peers=state.recorders)
            faults.append(Triggered(after=after, mutation=mutation))
    return tuple(faults)


def _draw_event(draw: st.DrawFn, allowed: Faults, counts: Mapping[str, int]) -> str:
    if allowed.events and len(allowed.events) > _LAST_RANK + 1:
        # There are not enough ranks, and each event that the user has named needs a fair share.
        return draw(pick(allowed.events))

    # Favour rare events, such as elections: they tend to change the state of many hosts.
    rarest_first = sorted(counts, key=lambda event: (counts[event], event))
    candidates = allowed.events or rarest_first
    rank = draw(_EVENT_RANKS)
    if rank == _LAST_RANK and len(candidates) > _LAST_RANK + 1:
        # The most frequent events share the last rank.
        return draw(pick(candidates[_LAST_RANK:]))
    return candidates[rank % len(candidates)]


def _draw_incident(
    draw: st.DrawFn, kinds: Sequence[str], allowed: Faults, state: FaultState, now_ns: int
) -> list[_TimedMutation]:
    """Draw two different faults (one, if there is only one kind) and the repairs that end them."""
    target = _draw_target(draw, state)
    duration_ns = draw(allowed.duration_ms) * NS_PER_MS
    drawn_kinds = draw(st.lists(pick(kinds), min_size=min(2, len(kinds)), max_size=2, unique=True))

    incident = []
    for index, kind in enumerate(drawn_kinds):
        fault = draw(faults_of_kind(kind, allowed, state, now_ns))
        fault = fault.aimed_at(peer=target.peer, cut=target.cut, links=target.links)
        fault = fault.with_duration(duration_ns)

        stagger_percent = 0 if index == 0 else draw(_STAGGER_PERCENT)
        offset_ns = duration_ns * stagger_percent // 100
        incident.append(_TimedMutation(fault, offset_ns))

        repairs = [repair for repair in fault.end(0, state.scenario) if kind_of(repair) in allowed.kinds]
        incident.extend(_TimedMutation(repair, offset_ns + duration_ns) for repair in repairs)
    return incident


def _draw_target(draw: st.DrawFn, state: FaultState) -> _Target:
    victim = draw(_VICTIMS)
    if state.recorders is not None or len(state.peers) == 1:
        # `OTHERS` would either include peers that faults must spare, or be empty.
        victim = RECORDER

    far_side = draw(_FAR_SIDES)
    if not state.reaches_alike:
        # Peers of the same kind have no links to disturb.
        far_side = OTHERS

    outbound = LinkRef(source=RECORDER, target=far_side)
    inbound = LinkRef(source=far_side, target=RECORDER)
    links_by_direction = {"both": (outbound, inbound), "from": (outbound,), "to": (inbound,)}
    return _Target(peer=victim, cut=outbound, links=links_by_direction[draw(_DIRECTIONS)])


def _repeat_count(incident: Sequence[_TimedMutation], allowed: Faults, *, follows_restarts: bool) -> int:
    # A restarted server records its start-up events again, so each restart would trigger the next.
    # Keep that loop short, unless the user asked for this event by name.
    restarts_a_peer = any(
        isinstance(mutation, Restart | PeerResurrect | DiskCrash | DiskCorruption) for mutation, _ in incident
    )
    if restarts_a_peer and follows_restarts and not allowed.events:
        return _REPEATS_IN_RESTART_LOOP
    return _REPEATS


def _round_up_to_ms(time_ns: int) -> int:
    return (time_ns + NS_PER_MS - 1) // NS_PER_MS * NS_PER_MS
