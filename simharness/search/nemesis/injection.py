"""Inject the steps of a plan, and leave out the faults that make no sense or that the system need not survive."""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from simharness.search.draws._hypothesis import Draws, draw_seeded
from simharness.search.example.simulation import Simulation
from simharness.search.nemesis.minority import Minority
from simharness.search.nemesis.plans import Cue, Incident, Plan, Role, Step, Window, is_outage
from simharness.search.nemesis.subject import Moment, Subject
from simharness.search.nemesis.targets import Situation, action_of_step, faults_of_step, peers_in_role
from simharness.simulator.scenario.faults.disks import DiskCorruption
from simharness.simulator.scenario.faults.network import Cut, Heal, OneWayCut, Partition
from simharness.simulator.scenario.faults.peers import (
    PeerKill,
    ProcessExit,
    ProcessSignal,
    Restart,
)
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.support.units import NS_PER_MS

_CUTS: Final = (Partition.kind, OneWayCut.kind)


class StepInjector:
    """Injects the steps of one plan. It tracks their faults itself, because they may lie in the future."""

    def __init__(self, plan: Plan, window: Window, run: Simulation, subject: Subject) -> None:
        self._window = window
        self._run = run
        self._subject = subject
        self._powerless = Minority(window.services_with_power_loss if plan.keeps_power_of_majority else {})
        self.steps_taken = 0
        """The steps of incidents that were not left out."""
        self.over_ns = 0
        """When the last of those steps ends."""
        self.outages_over_ns = 0
        """When the last of their crashes, pauses and cuts ends."""
        self._heal_ns = 0
        """When the latest cut ends."""
        self._background_heal_ns = 0
        """When a cut of the background ends. Until then, no other cut replaces it."""
        self._incident_has_cut = False
        """Whether the latest incident has injected a cut."""
        self._hit: tuple[str, ...] = ()
        """The targets of the latest incident so far."""
        self._ends_ns: dict[tuple[str, tuple[str, ...]], int] = {}
        """When the latest step of each kind and target ends."""
        self._restart_ns_by_peer: dict[str, int] = {}
        """When each peer that the plan has stopped starts again."""
        self._upgraded: list[str] = []
        self._restarting: list[str] = []
        """The peers in `_restart_ns_by_peer` that `take_restarted` has not returned yet."""

    def inject_background(self, steps: Iterable[Step]) -> tuple[str, ...]:
        """Inject the background, before any incident. Return the target of its last step."""
        target: tuple[str, ...] = ()
        for step in steps:
            target = self._inject_step(step, Moment(Cue.TIME), target)
        self._background_heal_ns = self._heal_ns
        self.steps_taken = self.over_ns = 0
        return target

    def inject_incident(self, incident: Incident, moment: Moment, target: tuple[str, ...]) -> tuple[str, ...]:
        """Inject an incident whose cue has come. `target` is that of the step before it. Return that of its last step."""
        self._incident_has_cut = False
        self._hit = ()
        for step in incident.steps:
            at_ns = self._run.now_ns + step.delay_ms * NS_PER_MS
            if at_ns < self._window.last_ns:
                duration_ms = min(step.duration_ms, (self._window.last_end_ns - at_ns) // NS_PER_MS)
                target = self._inject_step(step._replace(duration_ms=duration_ms), moment, target)
                self._hit += target
        return target

    def take_restarted(self) -> list[str]:
        """Return the peers that have started again since the previous call."""
        restarted = [peer for peer in self._restarting if self._restart_ns_by_peer[peer] < self._run.now_ns]
        self._restarting = [peer for peer in self._restarting if peer not in restarted]
        return restarted

    def _inject_step(self, step: Step, moment: Moment, previous_target: tuple[str, ...]) -> tuple[str, ...]:
        subject = self._subject
        at_ns = self._run.now_ns + step.delay_ms * NS_PER_MS
        end_ns = at_ns + step.duration_ms * NS_PER_MS

        def resolve(draws: Draws) -> tuple[tuple[str, ...], list[Mutation]]:
            situation = self._situation(step, moment, previous_target, draws)
            # The first corruption may use up the limit, and the roles of a plan mostly name the leader.
            role = draws.pick((step.role, Role.FOLLOWER)) if step.kind == DiskCorruption.kind else step.role
            target = peers_in_role(role, situation, self._window.state, draws)
            if step.action:
                action = action_of_step(step, target, at_ns, self._window, draws)
                return action.peers_hit(), [action]
            return target, faults_of_step(step, target, at_ns, situation, self._window, draws)

        resolved = draw_seeded(resolve, str(step.seed))
        if resolved is None:
            return previous_target  # a filter in one of the user's strategies has rejected the draw
        target, faults = resolved
        if at_ns < self._ends_ns.get((step.action or step.kind, target), 0):
            return target  # it still has this fault
        if subject.has_backlog_of(step.kind) or (step.kind in _CUTS and at_ns < self._background_heal_ns):
            return target
        if step.kind in _CUTS and not self._incident_has_cut:
            self._ends_ns = {key: ends_ns for key, ends_ns in self._ends_ns.items() if key[0] not in _CUTS}
        self._ends_ns[step.action or step.kind, target] = end_ns
        self.steps_taken += 1
        self.over_ns = max(self.over_ns, end_ns)
        for fault in faults:
            if is_outage(fault.kind):
                self.outages_over_ns = max(self.outages_over_ns, end_ns)
            if isinstance(fault, Cut):
                self._inject_cut(fault, end_ns, moment)
            else:
                self._inject_fault(fault, end_ns, moment)
        return target

    def _situation(self, step: Step, moment: Moment, previous_target: tuple[str, ...], draws: Draws) -> Situation:
        """Return who has which role. In a sharded system, a step stays in the group of its cue or of the previous step."""
        subject = self._subject
        situation = Situation(subject.servers, subject.leader, previous_target, moment.actor, moment.receiver)
        if shards := [shard for shard in subject.shards if len(shard.members) > 1] or list(subject.shards):
            near = {moment.actor, *self._hit, *(previous_target if step.role is Role.PREVIOUS else ())}
            shard = draws.pick([shard for shard in shards if not near.isdisjoint(shard.members)] or shards)
            situation = situation._replace(leader=shard.leader, shard=shard.members)
        return situation._replace(expendable=self._window.expendable, hit=self._hit, parents=subject.parents)

    def _repairs(self, fault: Mutation, end_ns: int) -> list[Mutation]:
        allowed_ends = self._window.allowed_ends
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
        if (redirected := self._redirect(fault)) is None:
            return
        fault = redirected
        peer = next(iter(fault.peers_targeted()), None)
        running = self._running_peers(fault.at_ns)
        if peer is not None and peer not in running:
            return
        if isinstance(fault, PeerKill) and running == [peer]:
            return  # another peer must stay up to notice the kill
        if peer is not None and isinstance(fault, Restart) and self._powerless.redirect(peer) != peer:
            if ProcessExit.kind not in self._window.allowed.kinds:
                return
            fault = ProcessExit(at_ns=fault.at_ns, peer=peer)  # unlike a power cut, it keeps unsynced data
        if isinstance(fault, ProcessSignal) and fault.changes_program:
            self._upgraded.append(fault.peer)
        repairs = self._repairs(fault, end_ns)
        for mutation in (fault, *repairs):
            self._subject.inject(mutation, moment.trigger)
        if peer is not None and fault.halts_peer and (fault.is_reboot or fault.is_lasting()):
            is_for_good = fault.is_lasting() and not repairs
            self._restart_ns_by_peer[peer] = self._window.last_ns if is_for_good else end_ns
            self._restarting.append(peer)

    def _redirect(self, fault: Mutation) -> Mutation | None:
        """Move a corruption or an upgrade to a peer that can have it. Return None if there is none."""
        if isinstance(fault, DiskCorruption):
            peer = self._window.corrupted.redirect(fault.peer)
            # An earlier window may have used up the limit on a peer that this one spares.
            return replace(fault, peer=peer) if peer in self._window.state.exposed else None
        if isinstance(fault, ProcessSignal) and fault.changes_program:
            outdated = [peer for peer in (fault.peer, *self._window.outdated) if peer in self._window.outdated]
            return next((replace(fault, peer=peer) for peer in outdated if peer not in self._upgraded), None)
        return fault

    def _running_peers(self, at_ns: int) -> list[str]:
        state = self._window.state
        return [peer for peer in state.peers if state.is_up(peer) and at_ns > self._restart_ns_by_peer.get(peer, -1)]
