"""Faults that follow an event, such as an election: how they are drawn (ruling M9)."""

from collections.abc import Mapping, Sequence
from typing import Final, Protocol

import msgspec
from hypothesis import strategies as st

from simharness.search.draws._hypothesis import composite
from simharness.search.draws.numbers import logarithmic, pick
from simharness.search.example.fault_injector import FaultInjector
from simharness.search.example.simulation import Simulation
from simharness.search.faults.allowed import Faults
from simharness.search.faults.kinds import FAULTS
from simharness.search.faults.state import FaultState
from simharness.simulator.process_formats.program_events import PROGRAM_PRINTED, PROGRAM_STARTED
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import (
    OTHERS,
    RECORDER,
    SAME_KIND,
    After,
    ClockFault,
    Cut,
    DiskCrash,
    DiskFault,
    LatencySpike,
    MessageDelay,
    MessageLoss,
    Mutation,
    PeerKill,
    PeerPause,
    PeerResurrect,
    PeerSlow,
    PolicyMutation,
    ProcessExit,
    Restart,
    TimedFault,
    Triggered,
    kind_of,
    kinds_in,
)
from simharness.stateful.fault_injectors.drawn_times import DrawnTimesInjector, Pace
from simharness.support.units import NS_PER_MS


def aimable(kind: str, now: FaultState) -> bool:
    """Tell whether a fault of this kind can be aimed at the peer that records an event, whichever it is."""
    if kind in _AIMABLE_AT_PEERS:
        return now.all_accept(kind)
    if kind in (MessageLoss.kind, MessageDelay.kind):
        return bool(now.message_kinds)
    return kind in _AIMABLE_AT_LINKS


_AIMABLE_AT_PEERS: Final = kinds_in(PeerKill, PeerPause, PeerSlow, ProcessExit, Restart, ClockFault, DiskFault)
_AIMABLE_AT_LINKS: Final = kinds_in(Cut, LatencySpike, PolicyMutation)


class AfterEventsInjector(FaultInjector):
    """Lets the rules add faults only after events. A fault at a drawn time seldom hits a short state, such as an election."""

    def __init__(self, run: Simulation, allowed: Faults, pace: Pace) -> None:
        super().__init__(run)
        self._events, self._pace = allowed.events, pace

    def kinds_after_event(self) -> tuple[str, ...]:
        """Return the fault kinds that a rule may now tie to an event."""
        if self._events is None or not self._pace.allows_after_event or not (self._events or self._run.event_counts):
            return ()
        return tuple([kind for kind in self._pace.kinds if aimable(kind, self._run.fault_state)])

    def or_fallback(self) -> FaultInjector:
        """Give up after a quarter of the time without events. Else hosts that record nothing would often have no fault."""
        is_silent = self._run.now_ns >= self._pace.last_ns // 4 and not self._run.event_counts
        return DrawnTimesInjector(self._run, after_events=self) if is_silent else self


class Events(Protocol):
    """The events that the hosts of a run have recorded so far."""

    now_ns: int
    """The current time."""

    @property
    def event_counts(self) -> Mapping[str, int]:
        """How often the peers that faults may hit have recorded each kind."""

    def since(self, event: str) -> int:
        """Return the nanoseconds since the latest event of a kind, at the peers that faults may hit."""


@composite
def triggered(
    draw: st.DrawFn, kinds: Sequence[str], allowed: Faults, now: FaultState, run: Events
) -> tuple[Triggered, ...]:
    """Return faults that follow the latest event of a kind and the next ones, and their ends.

    Two faults hit the same peer and take the same time, such as a pause and a cut. The second one may begin later.

    Rare events are preferred: what happens seldom, such as an election, often changes the state of many hosts.

    Args:
        draw: Given by Hypothesis.
        kinds: The fault kinds; see `aimable`.
        allowed: The events and the numbers.
        now: The active faults.
        run: The events so far.
    """
    counts = run.event_counts
    events = allowed.events or sorted(counts, key=lambda event: (counts[event], event))
    event = events[draw(_RANKS) % len(events)]
    soon_ns = draw(_SOON_MS) * NS_PER_MS
    peer = draw(st.sampled_from((RECORDER, RECORDER, OTHERS)))
    others = draw(st.sampled_from((SAME_KIND, SAME_KIND, OTHERS)))
    if now.recorders is not None or len(now.peers) == 1:
        peer = RECORDER  # no fault may hit some of the others, or there are none
    if not now.reaches_alike:
        others = OTHERS
    direction, length_ns = draw(_DIRECTIONS), draw(allowed.duration_ms) * NS_PER_MS
    steps: list[tuple[Mutation, int]] = []
    for kind in draw(st.lists(pick(kinds), min_size=min(2, len(kinds)), max_size=2, unique=True)):
        drawn = draw(FAULTS[kind].draws(allowed, now, run.now_ns))
        fault = _redirected(drawn, peer, others, direction)
        if isinstance(fault, TimedFault):
            fault = msgspec.structs.replace(fault, duration_ns=length_ns)
        later_ns = length_ns * draw(_PERCENT_LATER) // 100 if steps else 0
        steps.append((fault, later_ns))
        steps += [(end, later_ns + length_ns) for end in fault.end(0, now.scenario) if kind_of(end) in allowed.kinds]
    first, faults = max(1, counts.get(event, 0)), []
    step = draw(_STEPS)
    restarts = any(isinstance(mutation, Restart | PeerResurrect | DiskCrash) for mutation, _ in steps)
    times = _TIMES_AFTER_START if restarts and event in _START_EVENTS and not allowed.events else _TIMES
    for nth in range(first, first + times * step, step):
        passed_ns = -(-run.since(event) // NS_PER_MS) * NS_PER_MS if nth == counts.get(event, 0) else 0
        for mutation, after_ns in steps:
            after = After(event=event, nth=nth, delay_ns=passed_ns + soon_ns + after_ns, peers=now.recorders)
            faults.append(Triggered(after=after, mutation=mutation))
    return tuple(faults)


_RANKS: Final = st.sampled_from((0, 0, 0, 1, 1, 2, 3, 4, 5, 6))
"""The place of an event in the order from rare to frequent."""
_STEPS: Final = st.sampled_from((1, 1, 1, 10))
"""The faults follow every event, or every tenth. Frequent events come in groups."""
_TIMES: Final = 12
"""After how many events the faults come. Some bugs need them often."""
_START_EVENTS: Final = (PROGRAM_STARTED, PROGRAM_PRINTED)
"""A server records these again at each start, so a restart after them triggers the next one."""
_TIMES_AFTER_START: Final = 2
"""How many restarts follow such events. The second one can hit the recovery from the first."""
_SOON_MS: Final = st.just(0) | logarithmic(10, 1_000) | logarithmic(100, 1_000)
"""Most faults come later than the event, because a new leader, for example, has nothing to lose before it has done some work."""
_PERCENT_LATER: Final = st.sampled_from((0, 0, 50, 100))
"""When the second fault begins, in percent of the duration of the first: an old message may arrive after a restart."""


_DIRECTIONS: Final = st.sampled_from(("both", "both", "from", "to"))


def _redirected(fault: Mutation, peer: str, others: str, direction: str) -> Mutation:
    """Return a fault that hits `peer`, or the links between the peer that records the event and `others`."""
    outward, inward = LinkRef(source=RECORDER, target=others), LinkRef(source=others, target=RECORDER)
    links = {"both": (outward, inward), "from": (outward,), "to": (inward,)}[direction]
    return fault.aimed_at(peer=peer, cut=outward, links=links)
