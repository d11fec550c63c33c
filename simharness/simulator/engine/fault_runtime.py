"""The part of the engine that applies mutations (§4.5).

`mutate` records a mutation, lets the network apply its part, and then calls the mutation's `take_effect`.
The other public methods are the `Controls` from which a fault class builds that effect. Each acts at the current time.
"""

from heapq import heappush
from typing import Any

from simharness.simulator.disk.faults import DiskFaults
from simharness.simulator.disk.interface import CrashableDisk
from simharness.simulator.engine.host_runtime import HostRuntime
from simharness.simulator.engine.peer_state import PeerState
from simharness.simulator.engine.queue import UNDECLARED, Tick, deliveries, envelope_entry, start_entry
from simharness.simulator.engine.records import MutationRecord
from simharness.simulator.hosts.host import Command, HostMessage
from simharness.simulator.scenario.fault_ends import leaves_fault_active
from simharness.simulator.scenario.faults.command import from_toml_value
from simharness.simulator.scenario.faults.custom import CustomFault
from simharness.simulator.scenario.faults.peers import ClockOffset, PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import Mutation, PeerMutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import describe_exception, shown


class FaultRuntime:
    """Applies the mutations of one run to its hosts and its network."""

    def __init__(self, hosts: HostRuntime, scenario: Scenario) -> None:
        self._hosts = hosts
        self._peers = hosts.peers
        self._scenario = scenario
        self._mutation_index = UNDECLARED
        """The index of the mutation that is taking effect. It becomes the id of a command."""

    def mutate(self, mutation: Mutation, index: int) -> None:
        """Record a mutation and apply it.

        Its effects are recorded in a fixed order: dropped messages, network notices, and then
        whatever the host does. `index` is the position in `declared_mutations`, or `UNDECLARED`.
        """
        if not mutation.is_recorded:
            mutation.take_effect(self)
            return
        peer = self._peers[mutation.peer] if isinstance(mutation, PeerMutation) else None
        if peer is not None:
            self._validate_mutation(mutation, index, peer)
            if peer.is_kept_off and isinstance(mutation, PeerResurrect):
                return  # write no record, because reports would show it as a restart
        self._hosts.write(MutationRecord(self._hosts.now_ns, self._hosts.record_count, index, mutation))
        if isinstance(mutation, PeerKill) and peer is not None:
            if peer.dead:
                return  # a second kill of a dead peer changes nothing
            for delivery in deliveries(peer.held):
                self._hosts.drop_on_delivery(delivery.source, peer.id, "host_killed", delivery.sent_at_ns)
        for step in self._checked_steps(mutation):
            self.apply_later(step)
        self._hosts.apply_to_network(mutation)
        self._mutation_index = index
        mutation.take_effect(self)

    def _validate_mutation(self, mutation: Mutation, index: int, peer: PeerState) -> None:
        """Abort if the peer does not accept the mutation, or if a clock would show a time before 0.

        The scenario loader checks both, but not all mutations pass through it.
        """
        if not mutation.is_accepted_by(peer.kind):
            detail = f"mutation {index} aims a {mutation.kind} at a peer of kind {peer.tag!r}"
            self._hosts.abort(f"{type(mutation).__name__}OnWrongKind", detail, peer)
        if isinstance(mutation, ClockOffset) and self._hosts.now_ns + mutation.offset_ns < 0:
            self._hosts.abort("clock-before-zero", f"mutation {index} sets a clock to before 0", peer)

    def _checked_steps(self, mutation: Mutation) -> list[Mutation]:
        """Return the steps of a mutation. A user may have written them, and a late step could fail correct code."""
        where = f"{type(mutation).__name__}.steps"
        try:
            steps: list[Any] = list(mutation.steps())
        except Exception as error:
            raise ArgumentError(where, f"raised {describe_exception(error)}") from error
        for step in steps:
            is_fault = isinstance(step, Mutation) and not (step.is_command or isinstance(step, CustomFault))
            if not is_fault or not all(peer in self._peers for peer in step.peers_hit()):
                raise ArgumentError(where, f"{shown(step)} is not a built-in fault of this scenario's peers")
            if step.at_ns < mutation.at_ns or step.over_ns() > mutation.over_ns():
                rule = f"{shown(step)} must begin at `self.at_ns` or later, and be over within `self.duration_ns`"
                raise ArgumentError(where, rule)
        if leaves_fault_active(sorted(steps, key=lambda step: step.at_ns), self._scenario):
            raise ArgumentError(where, "one of these faults never ends; add its repair, such as `Heal`")
        return steps

    # --- the controls ----------------------------------------------------------------------------------------------

    def apply_now(self, mutation: Mutation) -> None:
        """Record and apply a mutation that the scenario does not declare, before anything else happens."""
        self.mutate(mutation, UNDECLARED)

    def apply_later(self, mutation: Mutation) -> None:
        """Enqueue a mutation that the scenario does not declare. It must not be in the past."""
        self._hosts.apply_later(mutation)

    def notify(self, peer_id: str, notice: HostMessage) -> None:
        """Pass a notice to a host's `recv`. It waits while the peer is paused, and is lost if the peer is down."""
        peer = self._peers[peer_id]
        self._hosts.deliver_envelope(peer, notice, envelope_entry(peer, notice, self._hosts.now_ns))

    def leave_for_host(self, peer_id: str, fault: Mutation) -> None:
        """Add a fault to `HostContext.faults`, where this host and all later ones can read it."""
        self._peers[peer_id].host_faults.append(fault)

    def record(self, peer_id: str, event: dict[str, Any]) -> None:
        """Record an event of the engine about a peer."""
        self._hosts.record_engine_event(peer_id, event)

    def power_off(self, peer_id: str, *, keeps_names: bool) -> None:
        """Cut the power of a peer that is not dead."""
        peer = self._peers[peer_id]
        self._hosts.record_last_events(peer, is_killed=True)
        self._hosts.current_peer = peer
        peer.kill(keeps_names=keeps_names)

    def power_on(self, peer_id: str, *, preserve_state: bool) -> None:
        """Restart a dead or halted peer, and begin a new chain of ticks."""
        peer = self._peers[peer_id]
        if peer.dead or peer.halted:
            self._hosts.current_peer = peer
            rebuilt = peer.resurrect(self._hosts.now_ns, preserve_state=preserve_state)
            if peer.ticked:
                tick = Tick(self._hosts.now_ns + peer.period_ns, self._hosts.next_sequence(), peer)
                heappush(self._hosts.heap, tick.entry())
            if rebuilt and peer.starts:
                peer.held.insert(0, start_entry(peer, self._hosts.now_ns))
            self._hosts.wake(peer)
        else:
            # Like a service manager, let a graceful shutdown finish first. A healthy peer is left alone.
            peer.restarts_at_halt = peer.ended

    def end_process(self, peer_id: str, notice: HostMessage) -> None:
        """Tell a host that its process has died or must stop."""
        peer = self._peers[peer_id]
        if not peer.dead:
            peer.ended = True
        self.notify(peer_id, notice)

    def instance_of(self, peer_id: str) -> int:
        """Return how often a peer's host has been rebuilt."""
        return self._peers[peer_id].instance

    def has_halted(self, peer_id: str) -> bool:
        """Tell whether a peer's host has stopped itself."""
        return self._peers[peer_id].halted

    def pause(self, peer_id: str, duration_ns: int, *, last_sender_first: bool) -> None:
        """Pause a running peer. This never shortens a pause."""
        peer = self._peers[peer_id]
        until_ns = self._hosts.now_ns + duration_ns
        is_running = not (peer.dead or peer.recv_halted)
        if is_running and until_ns > max(self._hosts.now_ns, peer.paused_until_ns):
            self._hosts.pause(peer, until_ns, last_sender_first=last_sender_first)

    def slow_down(self, peer_id: str, duration_ns: int, factor_x100: int) -> None:
        """Slow a peer down, and notify its host now and at the end."""
        peer = self._peers[peer_id]
        until_ns = self._hosts.now_ns + duration_ns
        peer.slow(until_ns, factor_x100)
        self._hosts.notify_slowdown(peer)
        self._hosts.wake_at(peer, until_ns)

    def set_clock_offset(self, peer_id: str, offset_ns: int) -> None:
        """Set a peer's wall clock."""
        peer = self._peers[peer_id]
        peer.set_clock(peer.clock.with_offset(self._hosts.now_ns, offset_ns))

    def set_clock_drift(self, peer_id: str, drift_ppm: int) -> None:
        """Set the rate of a peer's wall clock."""
        peer = self._peers[peer_id]
        peer.set_clock(peer.clock.with_drift(self._hosts.now_ns, drift_ppm))

    def disk_of(self, peer_id: str) -> CrashableDisk | None:
        """Return the disk with a peer's files. An external host keeps its files elsewhere, so it has none."""
        peer = self._peers[peer_id]
        return None if peer.kind.is_external else peer.disk

    def disk_faults_of(self, peer_id: str) -> DiskFaults:
        """Return a peer's `DiskFaults`, hooking them into its disk on first use."""
        peer = self._peers[peer_id]
        if peer.disk_faults is None:

            def report(change: str, reason: str) -> None:
                self.record(peer_id, {"kind": "DiskFault", "change": change, "reason": reason})

            peer.disk_faults = DiskFaults(lambda: self._hosts.now_ns, report)
            peer.disk.before_change = peer.disk_faults.before_change
        return peer.disk_faults

    def give_command(self, peer_id: str, call: str, key: Any, argument: Any) -> None:
        """Record and deliver a command. A peer that is down loses the command, whose outcome stays unknown."""
        command_id = self._mutation_index
        event = self._hosts.commands.give(command_id, peer_id, call, from_toml_value(key), from_toml_value(argument))
        self.record(peer_id, event)
        # The host gets its own copies of the values, so that it cannot change the record.
        self.notify(peer_id, Command(command_id, call, from_toml_value(key), from_toml_value(argument)))
