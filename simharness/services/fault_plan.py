"""The fault plan of a service test: faults strike at the sites inside the blocks of `world.faults` (rulings SV3, SV7)."""

from collections import Counter
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.draws._hypothesis import Draws
from simharness.draws.numbers import POOL, logarithmic
from simharness.fault_kinds.allowed import Faults
from simharness.fault_kinds.effects import Effects
from simharness.fault_kinds.kinds import FAULTS
from simharness.fault_kinds.state import FaultState
from simharness.model.errors import ArgumentError
from simharness.model.fault_ends import end_of, over_ns
from simharness.model.fault_names import PROCESS_SIGNAL
from simharness.model.fault_targets import aimed_at
from simharness.model.interactions import INTERACTION, Interaction, Site, interaction_of
from simharness.model.kind import KindRegistry
from simharness.model.links import LinkRef
from simharness.model.mutations import (
    RECORDER,
    After,
    ConnectionDrop,
    ConnectionFault,
    Mutation,
    PeerPause,
    Triggered,
    kind_of,
    resolve_targets,
)
from simharness.model.records import EventRecord, MutationRecord
from simharness.model.scenario import Scenario
from simharness.model.service_test import FAULTS_BEGAN, FAULTS_ENDED, TEST_PEER
from simharness.model.units import NS_PER_MS
from simharness.run import Run, kinds_of
from simharness.search.coverage import count
from simharness.search.fault_plan import FaultPlan
from simharness.search.simulation import Simulation
from simharness.search.site_list import Outcome, Pair, Rank
from simharness.services import world
from simharness.services.outcomes import AT_LINE, WAYS, End, rank_of, ways_at
from simharness.services.planner import Aim, Assignment, Findings, Sighting

SERVICE_FAULTS: Final = Faults(kinds=world.FAULTS, duration_ms=logarithmic(100, 10_000))
"""All that a block may allow. Some faults outlast the usual timeout of five seconds."""
_BRIEF_MS: Final = 500
"""Another request can run to its end in this time, and a timeout of one second does not expire."""
_LONG_MS: Final = 10_000
_DURATIONS_MS: Final = {
    Outcome.HELD_BRIEFLY: _BRIEF_MS,
    **dict.fromkeys((Outcome.HELD_LONG, Outcome.CALLER_PAUSED, Outcome.REPLY_LOST, Outcome.REQUEST_LOST), _LONG_MS),
}
"""TCP repeats a lost message, so it is only lost if its sender gives up first. Other outcomes have a drawn duration."""
_MAX_AIMED: Final = 4
"""Pairs that strike in one example. They may follow each other, and together must not outlast `world.retry`."""
_IN_FLIGHT_NS: Final = 1_000
"""So long after a message was sent, it has not arrived."""

_MAX_RANDOM: Final = 3
"""Random faults in one block that follow the requests of one service, and their replies."""
_MEAN_GAPS: Final = st.sampled_from((None, 4, 8, 2, 4, 8, 2, 16, 1))
"""The mean number of writes between two random faults; None for no faults. A block may have 3 of them or 100."""
_GAPS: Final = st.sampled_from(range(POOL))
_DELAYS_NS: Final = st.sampled_from((*[_IN_FLIGHT_NS] * 9, NS_PER_MS, 30 * NS_PER_MS, 300 * NS_PER_MS))
"""Most random faults come before the answer to their message. Later ones hit work that sends nothing."""
_WRITE: Final = 1_024
_OTHER: Final = _WRITE // 16
"""How much of a gap the first visit of a site fills."""


def require_possible_kinds(block: Mapping[str, Any], base: Scenario, host_kinds: KindRegistry) -> None:
    """Check the event that has begun a block.

    Raises:
        ArgumentError: If it names a kind of faults that the system cannot have.
    """
    state = FaultState(base, kinds_of(base, host_kinds), block["peers"])
    for kind in block["faults"]:
        if block["peers"] and not FAULTS[kind].possible(state):
            raise ArgumentError("world.faults", f"{kind} is not possible on this system")


class _RandomSchedule:
    """Chooses the messages of one service that random faults follow.

    Each service has its own. With one for all, the first service in a chain would take the faults, and a worker would get none.
    """

    def __init__(self, draws: Draws) -> None:
        self._draws, self._mean_gap = draws, draws(_MEAN_GAPS)
        self._left = _MAX_RANDOM if self._mean_gap else 0
        self._gap = self._draw_gap()

    def _draw_gap(self) -> int:
        return 2 * self._mean_gap * _WRITE * self._draws(_GAPS) // POOL if self._mean_gap and self._left else 0

    def is_due(self, rank: Rank, nth: int) -> bool:
        """Count the nth visit of a site, and tell whether a fault follows it. Later visits count less, or polling would get all."""
        self._gap -= max(1, (_WRITE if rank is Rank.WRITE else _OTHER) // nth)
        if self._gap >= 0 or not self._left:
            return False
        self._left -= 1
        self._gap = self._draw_gap()
        return True


class _Strike(NamedTuple):
    """A pair whose fault was injected."""

    pair: Pair
    fault: Mutation
    """With its time and target."""
    ends: tuple[str, str]
    over_ns: int


class FaultsAtSites(FaultPlan):
    """Lets the pairs of an assignment strike, adds its random faults, and notes the sites that the run visits."""

    def __init__(self, run: Simulation, draws: Draws, host_kinds: KindRegistry, assignment: Assignment) -> None:
        super().__init__(run)
        self._draws, self._host_kinds, self._assignment = draws, host_kinds, assignment
        self._findings, self._seen = Findings(), 0
        self._waiting = {aim: draws.pick(range(aim.visits)) for aim in assignment.aims}
        """Each aim that has not struck, with the visits that it still lets pass."""
        self._armed: dict[Aim, list[Triggered]] = {}
        """The faults that wait for a change of a file."""
        self._strikes: list[_Strike] = []
        self._visits = Counter[Site]()
        self._has_had_fault = False
        self._signalled: set[str] = set()
        """The peers that have got a stop signal. They get no second one: many programs take that as an order to exit at once."""
        # Of the latest block: the kinds of faults, the peers that they may hit, and a schedule for each client.
        self._kinds: list[str] = []
        self._exposed: list[str] = []
        self._schedules: dict[str, _RandomSchedule] = {}

    def advance(self, to_ns: int) -> None:
        """Run one instant at a time, so that a fault can come right after its message.

        Raises:
            EngineAbort: If the run is aborted.
        """
        run = self._run
        while not run.has_ended and run.next_ns < to_ns:
            run.advance(run.next_ns + 1)
            new, self._seen = run.records[self._seen :], len(run.records)
            for record in new:
                if isinstance(record, MutationRecord):
                    # What the test does by hand is a part of its workload.
                    self._has_had_fault |= len(run.triggered) > sum(map(len, self._armed.values()))
                elif isinstance(record, EventRecord):
                    if record.host_id == TEST_PEER and record.event["kind"] == FAULTS_BEGAN:
                        self._begin_block(record.event)
                    elif record.host_id == TEST_PEER and record.event["kind"] == FAULTS_ENDED:
                        self.disarm()
                    elif (visit := interaction_of(record.event)) is not None:
                        self._visit(visit)
        run.advance(to_ns)

    def disarm(self) -> None:
        """Remove the faults that still wait for a change of a file. A scenario has only faults that have struck."""
        if self._armed:
            self._armed.clear()
            self._run.forget_waiting()

    def findings(self, run: Run, effects: Effects) -> Findings:
        """Return what the finished run has shown. A pair counts as tried only if its fault has had an effect."""
        counters, findings = count(run.records, run.scenario, (), effects), self._findings
        findings.tried = [
            strike.pair
            for strike in self._strikes
            if strike.fault.at_ns <= run.termination.at_ns
            and FAULTS[kind_of(strike.fault)].effect(strike.fault, effects)
        ]
        findings.has_effect = any(counters[kind] for kind in world.FAULTS)
        return findings

    def _begin_block(self, block: Mapping[str, Any]) -> None:
        self._exposed, self._schedules = block["peers"], {}
        self._kinds = [kind for kind in block["faults"] if self._exposed and FAULTS[kind].possible(self._state())]
        if not self._kinds or self._run.has_ended:
            return
        for aim in self._waiting:
            if aim.pair.site.is_file and aim.way.kind in self._kinds and len(self._strikes) < _MAX_AIMED:
                self._arm(aim)
        if not self._assignment.has_random_faults:
            return
        # A stall, or a wrong clock, is no outcome of a site. Such a fault should cover the work, so it begins with the block.
        others = [kind for kind in self._kinds if all(kind != way.kind for _, way in WAYS if way != AT_LINE)]
        if not self._assignment.aims:  # else the example might have no fault at all
            self._inject_random(None, self._draws.pick(self._kinds))
        elif others:
            self._inject_random(None, self._draws.pick(others))

    def _visit(self, visit: Interaction) -> None:
        self._visits[visit.site] += 1
        if not self._kinds or not (visit.peer in self._exposed or visit.other_peer in self._exposed):
            return
        findings, site = self._findings, visit.site.listed
        rank = Rank.RECOVERY_FILE if site.is_file and self._has_had_fault else rank_of(visit)
        ways = [
            (pair, way)
            for pair, way in ways_at(visit, self._kinds, self._exposed)
            if self._may_hit(way.kind, way.target(visit))
        ]
        findings.visits[site] = self._visits[site] or 1  # a server may push data without a request
        latest = self._strikes[-1].pair if self._strikes else None
        for pair_and_way in ways:
            findings.seen.setdefault(pair_and_way, Sighting(rank, self._has_had_fault, latest))
        if visit.site.is_file:
            self._visit_file(visit)
            return
        # A fault can follow only the latest visit of a site, and one instant may have several.
        can_follow = self._visits[visit.site] == self._run.visits(visit.site) and not self._run.has_ended
        for aim in [aim for aim in self._waiting if (aim.pair, aim.way) in ways]:
            self._waiting[aim] -= 1
            if can_follow and self._waiting[aim] < 0 and self._is_free(aim, visit):
                self._strike(aim, visit)
        if self._assignment.has_random_faults and can_follow:
            if visit.client not in self._schedules:
                self._schedules[visit.client] = _RandomSchedule(self._draws)
            if self._schedules[visit.client].is_due(rank, self._visits[visit.site]):
                self._inject_random(visit, self._draws.pick(self._kinds))

    def _may_hit(self, kind: str, peer: str) -> bool:
        return kind != PROCESS_SIGNAL or peer not in self._signalled

    def _note_hit(self, kind: str, peer: str) -> None:
        if kind == PROCESS_SIGNAL:
            self._signalled.add(peer)

    def _arm(self, aim: Aim) -> None:
        """Inject the fault of a file ahead of its visit. The process must stop in the middle of a turn, before any event of it."""
        site, fault = aim.pair.site, self._draw_fault(aim.way.kind, RECORDER, End.SENDER)
        after = After(event=INTERACTION, site=site, nth=self._run.visits(site) + 1 + self._waiting[aim])
        if all(entries[0].after != after for entries in self._armed.values()):
            self._armed[aim] = self._inject(fault, after, self._duration_ns(aim))

    def _visit_file(self, visit: Interaction) -> None:
        for aim in [aim for aim in self._armed if aim.pair.site == visit.site]:
            self._waiting[aim] -= 1
            if self._waiting[aim] < 0:
                entries = self._armed.pop(aim)
                self._add_strike(aim, visit, entries)

    def _is_free(self, aim: Aim, visit: Interaction) -> bool:
        """Tell whether a pair may strike now. While another one lasts at the same peers, each would hide the other."""
        busy = [peer for strike in self._strikes if self._run.now_ns <= strike.over_ns for peer in strike.ends]
        is_hidden = not aim.is_recovery and (visit.peer in busy or visit.other_peer in busy)
        return len(self._strikes) < _MAX_AIMED and not is_hidden and self._may_hit(aim.way.kind, aim.way.target(visit))

    def _duration_ns(self, aim: Aim) -> int:
        return (_DURATIONS_MS.get(aim.pair.outcome) or self._draws(SERVICE_FAULTS.duration_ms)) * NS_PER_MS

    def _strike(self, aim: Aim, visit: Interaction) -> None:
        """Inject the fault of a pair while the message of a visit is in flight."""
        fault, duration_ns = self._draw_fault(aim.way.kind, visit.other_peer, aim.way.end), self._duration_ns(aim)
        if isinstance(fault, PeerPause | ConnectionDrop):
            fault = replace(fault, duration_ns=duration_ns)
        if aim.way.loses_message:
            fault = replace(fault, loses_request=True)
        self._note_hit(aim.way.kind, aim.way.target(visit))
        self._add_strike(aim, visit, self._inject(fault, self._after(visit, _IN_FLIGHT_NS), duration_ns))

    def _add_strike(self, aim: Aim, visit: Interaction, entries: list[Triggered]) -> None:
        """Note that the fault of a pair follows a visit of this instant. `entries` has it, then its ends."""
        del self._waiting[aim]
        event_ns, kinds = self._run.now_ns - 1, {peer.id: peer.kind for peer in self._run.base.peers}
        timed = {
            entry.mutation: resolve_targets(entry.mutation, event_ns + entry.after.delay_ns, visit.peer, kinds)[0]
            for entry in entries
        }
        ends, end_ns = (visit.peer, visit.other_peer), max(map(over_ns, timed.values()))
        self._strikes.append(_Strike(aim.pair, timed[entries[0].mutation], ends, end_ns))
        if len(self._strikes) >= _MAX_AIMED:
            self.disarm()

    def _inject_random(self, visit: Interaction | None, kind: str) -> None:
        """Inject a fault at one end of a message. At the start of a block it hits any service."""
        draws, exposed = self._draws, self._exposed
        receiver = visit.other_peer if visit else draws.pick(exposed)
        hits_sender = visit and visit.peer in exposed and (receiver not in exposed or draws.pick((True, False)))
        target = visit.peer if visit and hits_sender else receiver
        if not self._may_hit(kind, target):
            return
        self._note_hit(kind, target)
        fault = self._draw_fault(kind, receiver, End.SENDER if hits_sender else End.RECEIVER, is_exact=False)
        self._inject(fault, self._after(visit, draws(_DELAYS_NS)), draws(SERVICE_FAULTS.duration_ms) * NS_PER_MS)

    def _state(self) -> FaultState:
        """Return the state of the peers as if none were down."""
        return FaultState(self._run.base, kinds_of(self._run.base, self._host_kinds), self._exposed)

    def _draw_fault(self, kind: str, receiver: str, end: End, *, is_exact: bool = True) -> Mutation:
        """Return a fault at one end of a message. An exact one hits the connection of that message, and no other."""
        # `RECORDER` is whichever replica sends the message, so the fault stays in place while the arguments shrink.
        peer, other = (RECORDER, receiver) if end is End.SENDER else (receiver, RECORDER)
        drawn = self._draws(FAULTS[kind].draws(SERVICE_FAULTS, self._state(), self._run.now_ns))
        outward, inward = LinkRef(source=peer, target=other), LinkRef(source=other, target=peer)
        fault = aimed_at(drawn, peer=peer, cut=outward, links=(outward, inward))
        return replace(fault, connection=0, other=other) if is_exact and isinstance(fault, ConnectionFault) else fault

    def _after(self, visit: Interaction | None, delay_ns: int) -> After:
        """Return the trigger for a visit of this instant, or else for the start of the block."""
        if visit is None:
            return After(event=FAULTS_BEGAN, nth=self._run.event_counts[FAULTS_BEGAN], delay_ns=delay_ns)
        return After(event=INTERACTION, site=visit.site, nth=self._run.visits(visit.site), delay_ns=delay_ns)

    def _inject(self, fault: Mutation, after: After, duration_ns: int) -> list[Triggered]:
        """Inject a fault, and its ends if it needs any. Return them all."""
        later = replace(after, delay_ns=after.delay_ns + duration_ns)
        entries = [Triggered(after=after, mutation=fault)]
        entries += [Triggered(after=later, mutation=end) for end in end_of(fault, 0, self._run.base)]
        self._run.inject_after(*entries)
        return entries
