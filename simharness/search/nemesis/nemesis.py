"""Carry out plans during a run. Jepsen calls the process that injects faults the nemesis.

`Nemesis` is the same for properties and for service tests. What differs between them is behind a
`Subject`: where cues come from, who the leader is, and how a fault is written into the scenario. The
scenario gets only plain faults with named peers, so it replays and shrinks without a plan.

All faults and repairs of an incident are injected at once, when its cue comes.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from itertools import cycle
from typing import Final, NamedTuple, Protocol

from simharness.search.draws._hypothesis import Draws, draw_seeded
from simharness.search.example.fault_injector import FaultInjector
from simharness.search.example.simulation import Simulation
from simharness.search.nemesis.plans import Cue, Plan, Step, Window, draw_plan
from simharness.search.nemesis.targets import Situation, faults_of_step, peers_in_role
from simharness.simulator.scenario.faults.disks import DiskCorruption
from simharness.simulator.scenario.faults.network import Cut, Heal, OneWayCut, Partition
from simharness.simulator.scenario.faults.peers import PeerKill, PeerStop, Restart
from simharness.simulator.scenario.mutations import Mutation, PeerMutation, kind_of
from simharness.simulator.scenario.triggers import After
from simharness.support.units import NS_PER_MS

_CUE_TIMEOUT_NS: Final = 500 * NS_PER_MS
"""How long an incident waits for its cue. Then it begins without one."""
_MAX_STEPS_WITHOUT_WORK: Final = 3
"""Once the workload has ended, a plan goes on only if it has taken fewer steps. Each fault keeps the window open for longer."""
_CUTS: Final = (Partition.kind, OneWayCut.kind)
_ALWAYS_RARE: Final = 2
"""The first messages of each kind count as rare too, since a short run has no frequent kinds."""


class Moment(NamedTuple):
    """Something that has just happened, and that an incident may have been waiting for."""

    cue: Cue
    actor: str | None = None
    receiver: str | None = None
    """As in `Role`."""
    trigger: After | None = None
    """The event that a saved fault should follow, if that is a better reference than the time."""


class Subject(Protocol):
    """The system under test, as the nemesis sees it."""

    @property
    def window(self) -> Window | None:
        """The current window, or None while no fault is allowed. Each window is one object, and gets one plan."""

    @property
    def servers(self) -> tuple[str, ...]:
        """The peers that are not clients."""

    @property
    def leader(self) -> str | None:
        """The latest known or guessed leader."""

    @property
    def is_working(self) -> bool:
        """Whether the workload still runs. Afterwards, a fault needs a `Moment.trigger`."""

    def advance_once(self, limit_ns: int) -> Sequence[Moment]:
        """Advance the run a little, at most until `limit_ns`, and return what has happened."""

    def inject(self, mutation: Mutation, trigger: After | None) -> None:
        """Add a fault or a repair, dated now or later, to the run."""


class MessageCounts:
    """Tells a subject which of its messages are rare: their kind is less frequent than the average kind."""

    def __init__(self) -> None:
        self._counts: Counter[Hashable] = Counter()

    def add(self, kind: Hashable) -> bool:
        """Count a message, and return whether its kind is rare."""
        self._counts[kind] = count = self._counts[kind] + 1
        return count <= _ALWAYS_RARE or count * len(self._counts) < self._counts.total()


class Nemesis(FaultInjector):
    """Draws a plan for each window of a subject, and injects its steps as time passes.

    If the first window is already open, its plan is drawn at once. A property relies on that, because
    `advance` also runs inside the user's rules, where a draw would be recorded as part of that rule.
    """

    def __init__(self, run: Simulation, draws: Draws, subject: Subject) -> None:
        super().__init__(run)
        self._draws = draws
        self._subject = subject
        self._execution: _Execution | None = None
        self._follow_window()

    def advance(self, to_ns: int) -> None:
        """Let time pass until `to_ns`, and inject the steps that become due.

        Raises:
            EngineAbort: If the run is aborted.
        """
        run = self._run
        while run.now_ns < to_ns and not run.has_ended:
            due_ns = self._execution.due_ns if self._execution else None
            moments = self._subject.advance_once(to_ns if due_ns is None else min(to_ns, max(due_ns, run.now_ns + 1)))
            if not run.has_ended:
                self._follow_window()
                if self._execution:
                    self._execution.observe(moments)
        run.advance(max(run.now_ns, to_ns))

    def _follow_window(self) -> None:
        window = self._subject.window
        if window is None:
            self._execution = None
        elif self._execution is None or self._execution.window is not window:
            self._execution = _Execution(draw_plan(self._draws, window), window, self._run, self._subject)


class _Execution:
    """The progress of one plan in its window.

    The next incident waits for its cue from `_waits_from_ns` until `_waits_until_ns`, and then begins in any case.
    """

    def __init__(self, plan: Plan, window: Window, run: Simulation, subject: Subject) -> None:
        self.window = window
        self._incidents = cycle(plan.incidents)
        self._incident = next(self._incidents)
        """The incident that begins next."""
        self._run = run
        self._subject = subject
        self._steps_taken = 0
        self._cues_to_skip = 0
        self._previous_target: tuple[str, ...] = ()
        self._heal_ns = 0
        """When the latest cut ends."""
        self._incident_has_cut = False
        """Whether the latest incident has injected a cut."""
        self._ends_ns: dict[tuple[str, tuple[str, ...]], int] = {}
        """When the latest step of each kind and target ends."""
        self._restart_ns_by_peer: dict[str, int] = {}
        """When each peer that the plan has stopped starts again."""
        self._restarting: list[str] = []
        """The peers in `_restart_ns_by_peer` whose start has not been passed on as a cue yet."""
        self._waits_from_ns = self._waits_until_ns = 0
        if subject.is_working:
            until_start_ms = max(0, window.start_ns - run.now_ns) // NS_PER_MS
            for step in plan.background:
                self._inject_step(step._replace(delay_ms=until_start_ms), Moment(Cue.TIME))
            self._steps_taken = 0  # the limit applies to incidents
        self._await_cue(window.start_ns + plan.start_ms * NS_PER_MS, previous_end_ns=None)

    @property
    def _is_over(self) -> bool:
        max_steps = self.window.max_steps if self._subject.is_working else _MAX_STEPS_WITHOUT_WORK
        return self._steps_taken >= max_steps or self._run.now_ns >= self.window.last_ns

    @property
    def due_ns(self) -> int | None:
        """When the next incident begins if no cue comes. None if it cannot begin without one."""
        return None if self._is_over or not self._subject.is_working else self._waits_until_ns

    def observe(self, moments: Sequence[Moment]) -> None:
        """Begin the next incident if one of the latest moments is its cue, or if it has waited long enough."""
        now_ns = self._run.now_ns
        restarted = [peer for peer in self._restarting if self._restart_ns_by_peer[peer] < now_ns]
        self._restarting = [peer for peer in self._restarting if peer not in restarted]
        if self._is_over or now_ns < self._waits_from_ns:
            return
        is_working = self._subject.is_working
        is_overdue = now_ns >= self._waits_until_ns
        for moment in (*moments, *[Moment(Cue.RESTART, peer) for peer in restarted]):
            if not (is_working or moment.trigger):
                continue
            if moment.cue is self._incident.cue:
                self._cues_to_skip -= 1
            if is_overdue or self._cues_to_skip < 0:
                self._begin_incident(moment)
                return
        if is_overdue and is_working:
            self._begin_incident(Moment(Cue.TIME))

    def _begin_incident(self, moment: Moment) -> None:
        now_ns = self._run.now_ns
        steps = self._incident.steps
        self._incident_has_cut = False
        for step in steps:
            if now_ns + step.delay_ms * NS_PER_MS < self.window.last_ns:
                self._inject_step(step, moment)

        length_ms = max(step.duration_ms for step in steps)
        self._incident = next(self._incidents)
        gap_ms = max(1, length_ms * self._incident.gap_percent // 100)
        last_start_ns = now_ns + steps[-1].delay_ms * NS_PER_MS
        self._await_cue(last_start_ns + gap_ms * NS_PER_MS, previous_end_ns=last_start_ns + length_ms * NS_PER_MS)

    def _await_cue(self, from_ns: int, previous_end_ns: int | None) -> None:
        """Let the next incident wait for its cue. `previous_end_ns` is None for the first incident."""
        cue = self._incident.cue
        self._cues_to_skip = self._incident.skipped_cues
        self._waits_from_ns = self._waits_until_ns = from_ns
        if cue is Cue.EVENT:
            self._waits_until_ns = self.window.last_ns  # a test that names its events wants no faults at other times
        elif cue in (Cue.MESSAGE, Cue.REPLY):
            self._waits_until_ns += _CUE_TIMEOUT_NS
        elif cue is not Cue.TIME and previous_end_ns is not None:
            # Only the previous incident can cause a change of leader or a restart, so do not miss it.
            self._cues_to_skip = 0
            self._waits_from_ns = self._run.now_ns
            self._waits_until_ns = previous_end_ns + _CUE_TIMEOUT_NS

    def _inject_step(self, step: Step, moment: Moment) -> None:
        subject = self._subject
        situation = Situation(subject.servers, subject.leader, self._previous_target, moment.actor, moment.receiver)
        at_ns = self._run.now_ns + step.delay_ms * NS_PER_MS
        end_ns = at_ns + step.duration_ms * NS_PER_MS

        def resolve(draws: Draws) -> tuple[tuple[str, ...], list[Mutation]]:
            target = peers_in_role(step.role, situation, self.window.state, draws)
            return target, faults_of_step(step, target, at_ns, situation, self.window, draws)

        resolved = draw_seeded(resolve, str(step.seed))
        if resolved is None:
            return  # a filter in one of the user's strategies has rejected the draw
        target, faults = resolved
        self._previous_target = target
        if at_ns < self._ends_ns.get((step.kind, target), 0):
            return  # the target still has this fault
        if step.kind in _CUTS and not self._incident_has_cut:
            self._ends_ns = {key: ends_ns for key, ends_ns in self._ends_ns.items() if key[0] not in _CUTS}
        self._ends_ns[step.kind, target] = end_ns
        self._steps_taken += 1
        for fault in faults:
            if isinstance(fault, Cut):
                self._inject_cut(fault, end_ns, moment)
            else:
                self._inject_fault(fault, end_ns, moment)

    def _repairs(self, fault: Mutation, end_ns: int) -> list[Mutation]:
        allowed_ends = self.window.allowed_ends
        repairs = fault.end(end_ns, self._run.base)
        return [repair for repair in repairs if allowed_ends is None or kind_of(repair) in allowed_ends]

    def _inject_cut(self, cut: Mutation, end_ns: int, moment: Moment) -> None:
        """Inject a cut, which replaces those of earlier incidents.

        A heal ends all cuts, so a cut that begins before an earlier one's heal lasts only until then.
        """
        if cut.at_ns < self._heal_ns:
            end_ns = self._heal_ns
            if not self._incident_has_cut:
                self._subject.inject(Heal(at_ns=cut.at_ns), moment.trigger)
        self._incident_has_cut = True
        self._subject.inject(cut, moment.trigger)
        for repair in self._repairs(cut, end_ns):
            self._subject.inject(repair, moment.trigger)
            self._heal_ns = end_ns

    def _inject_fault(self, fault: Mutation, end_ns: int, moment: Moment) -> None:
        """Inject a fault with its repairs, unless the plan has stopped its peer."""
        peer = fault.peers_hit()[0] if isinstance(fault, PeerMutation | Restart) else None
        running = self._running_peers(fault.at_ns)
        if peer is not None and peer not in running:
            return
        if isinstance(fault, PeerKill) and running == [peer]:
            return  # another peer must stay up to notice the kill
        repairs = self._repairs(fault, end_ns)
        for mutation in (fault, *repairs):
            self._subject.inject(mutation, moment.trigger)
        if peer is not None and isinstance(fault, PeerStop | Restart | DiskCorruption):
            is_for_good = isinstance(fault, PeerStop) and not repairs
            self._restart_ns_by_peer[peer] = self.window.last_ns if is_for_good else end_ns
            self._restarting.append(peer)

    def _running_peers(self, at_ns: int) -> list[str]:
        state = self.window.state
        return [peer for peer in state.peers if state.is_up(peer) and at_ns > self._restart_ns_by_peer.get(peer, -1)]
