"""Track which faults a run of a service test has had, and how long their effects last.

The orchestrator uses this to decide whether a fault explains a service's error, and how long the
test must wait for recovery. A `Mutation` is a fault or a repair. It has one of three sources:

- *Declared* in the scenario, with a fixed time.
- *Triggered* by an event. When it fires, the engine *aims* it: it fills in the time and the target.
- *Injected* through this module, by the test (as with `world.kill`) or by a restart policy.

A long fault has effects after its repair, because clients with exponential backoff are still
waiting to retry. `with_backoff_ns` extends a fault's length to cover that wait.
"""

from collections.abc import Mapping
from typing import Protocol

from simharness.processes.outages import MAX_SHORT_NS, short_shutdown_end_ns
from simharness.processes.shared.interactions import Site
from simharness.processes.shared.service_events import TEST_PEER
from simharness.services.faults.long_faults import MAX_SHUTDOWN_NS, fault_lengths_ns, with_backoff_ns
from simharness.services.orchestrator.replica import Replica
from simharness.services.shared.operator_faults import OperatorAction
from simharness.services.shared.world_requests import (
    FaultPeriod,
    ReplicaState,
    StartsPeer,
    StopsPeer,
)
from simharness.simulator.scenario.fault_ends import repair_ns
from simharness.simulator.scenario.faults.disks import DiskCorruption
from simharness.simulator.scenario.faults.network import Cut
from simharness.simulator.scenario.faults.peers import PeerResurrect, ProcessSignal, Restart
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import Triggered
from simharness.support.units import U63_MAX


class Control(Protocol):
    """The part of the engine that the orchestrator uses."""

    @property
    def now_ns(self) -> int:
        """The current time."""

    def apply_later(self, mutation: Mutation) -> None:
        """Add a mutation during the call of a host."""

    def count_visits(self, site_class: type[Site]) -> None:
        """Count the visits to sites, so that faults can follow them."""

    def keep_off(self, peer_id: str, *, is_off: bool) -> None:
        """Drop every resurrect of a peer from now on, or stop doing so."""

    def paused_until_ns(self, peer_id: str) -> int:
        """Return the time at which the pause of a peer ends. It is not in the future if the peer is not paused."""

    def end_now(self) -> None:
        """End the run after the current instant."""

    def declared_mutations(self) -> tuple[Mutation, ...]:
        """Return the timed faults. A search adds them during the run, and a replay has them from the start."""

    def aimed_triggers(self) -> tuple[tuple[Triggered, Mutation], ...]:
        """Return each triggered fault that has fired, paired with its resolved time and target."""

    def is_killed_at(self, peer_id: str, site: Site, ahead: int) -> bool:
        """Return whether a fault kills the peer immediately at the visit of `site` that is `ahead` visits away."""


class FaultTimeline:
    """The faults of one run. It reads the replicas' states, but never changes them."""

    def __init__(self, engine: Control, scenario: Scenario, replicas: Mapping[str, Replica]) -> None:
        self._engine = engine
        self._scenario = scenario
        self._replicas = replicas
        self._injected_mutations: list[Mutation] = []
        self._kept_off: dict[str, list[range]] = {peer: [] for peer in replicas}
        """Each peer's periods from `world.kill` to `world.start`, in nanoseconds. An open period ends at `U63_MAX`."""

    def all_faults(self) -> list[Mutation]:
        """Return the faults and repairs from all three sources, including those still to come."""
        aimed = [mutation for _, mutation in self._engine.aimed_triggers()]
        faults = [*self._engine.declared_mutations(), *self._injected_mutations, *aimed]
        return [fault for fault in faults if not self._is_dropped(fault)]

    def backoff_ends_ns(self, now_ns: int) -> dict[Mutation, int]:
        """Map each long fault so far to the time by which clients with exponential backoff have retried.

        A fault counts as long if it exceeds `MAX_SHORT_NS` together with the faults before it. For a stop
        signal, the shutdown's length counts too.
        """
        lengths_ns = self._lengths_ns(now_ns)
        ends_ns = {}
        for fault, length_ns in lengths_ns.items():
            total_ns = sum(other_ns for other, other_ns in lengths_ns.items() if other.at_ns <= fault.at_ns)
            if length_ns and total_ns > MAX_SHORT_NS:
                ends_ns[fault] = fault.at_ns + with_backoff_ns(length_ns)
            if isinstance(fault, ProcessSignal) and (shutdown_ns := self._shutdown_ns(fault, now_ns)) > MAX_SHORT_NS:
                max_ns = with_backoff_ns(fault.grace_ns) if fault.grace_ns else MAX_SHUTDOWN_NS
                ends_ns[fault] = max(ends_ns.get(fault, 0), fault.at_ns + min(with_backoff_ns(shutdown_ns), max_ns))
        return ends_ns

    def is_long_outage(self, fault: Mutation, now_ns: int) -> bool:
        """Tell whether a triggered fault that has begun lasts longer than `MAX_SHORT_NS` by itself."""
        return self._lengths_ns(now_ns).get(fault, 0) > MAX_SHORT_NS

    def _lengths_ns(self, now_ns: int) -> dict[Mutation, int]:
        """Map each triggered fault that has begun to its length. Only a replay would know all the later ones."""
        aimed = self._engine.aimed_triggers()
        lengths_ns = fault_lengths_ns([trigger for trigger, _ in aimed], self._scenario)
        return {fault: lengths_ns[trigger] for trigger, fault in aimed if fault.at_ns <= now_ns}

    def _shutdown_ns(self, fault: ProcessSignal, now_ns: int) -> int:
        """Return how long the shutdown after a signal has taken so far."""
        for period in self._replicas[fault.peer].shutdowns:
            if period.start >= fault.at_ns:
                return min(period.stop, now_ns) - period.start
        return 0

    def _fault_end_ns(self, fault: Mutation, now_ns: int) -> int:
        """Return when a fault is over, allowing time for a shutdown that has not finished yet."""
        if isinstance(fault, ProcessSignal) and (
            fault.at_ns >= now_ns or self._replicas[fault.peer].state is ReplicaState.STOPPING
        ):
            return short_shutdown_end_ns(fault)
        return fault.over_ns()

    def _is_dropped(self, fault: Mutation) -> bool:
        """Return whether this is a restart that the engine ignores because of `world.kill`."""
        return isinstance(fault, PeerResurrect) and any(fault.at_ns in period for period in self._kept_off[fault.peer])

    def inject(self, fault: Mutation) -> None:
        """Apply a fault that the test has requested.

        A peer that the test kills or stops stays off until the test starts it, regardless of restart
        policies and of the repairs of other faults.
        """
        if isinstance(fault, StopsPeer | StartsPeer):
            for peer in fault.peers_hit():
                periods = self._kept_off[peer]
                periods[:] = [range(period.start, min(period.stop, fault.at_ns)) for period in periods]
                if isinstance(fault, StopsPeer):
                    periods.append(range(fault.at_ns, U63_MAX))
                self._engine.keep_off(peer, is_off=isinstance(fault, StopsPeer))
        self._injected_mutations.append(fault)
        self._engine.apply_later(fault)

    def schedule_restart(self, peer: str, at_ns: int) -> None:
        """Restart a peer for its restart policy. Unlike `inject`, this does not undo a `world.kill`."""
        restart = PeerResurrect(at_ns=at_ns, peer=peer)
        self._injected_mutations.append(restart)
        self._engine.apply_later(restart)

    def time_left_ns(self, now_ns: int, *, after_ns: int) -> int:
        """Return the time until every triggered fault so far has been over for `after_ns`, and the test's restarts are done."""
        ends_ns = [self._fault_end_ns(fault, now_ns) + after_ns for _, fault in self._engine.aimed_triggers()]
        ends_ns += [fault.over_ns() for fault in self._injected_mutations if isinstance(fault, Restart)]
        return max([now_ns, *ends_ns]) - now_ns

    def periods(self, now_ns: int, custom_ends_ns: Mapping[Mutation, int], *, shift_ns: int) -> list[FaultPeriod]:
        """Return the period of each fault that has begun. `shift_ns` converts the times to another clock."""
        mutations = [mutation for mutation in self.all_faults() if mutation.at_ns <= now_ns]
        periods = []
        for fault in mutations:
            if fault.is_end(self._scenario) or fault.peers_hit() == (TEST_PEER,):  # a stall of the clients is short
                continue
            end_ns = custom_ends_ns.get(fault, fault.over_ns())
            if fault.is_lasting():
                end_ns = repair_ns(fault, mutations, self._scenario, default=now_ns)
            if isinstance(fault, ProcessSignal):  # its restart waits for the shutdown
                end_ns = max(end_ns, fault.at_ns + self._shutdown_ns(fault, now_ns))
            if isinstance(fault, DiskCorruption):  # the peer may never serve again
                end_ns = now_ns
            periods.append(FaultPeriod(fault.at_ns + shift_ns, end_ns + shift_ns, _sides_of(fault)))
        return periods

    def extra_time_ns(self, since_ns: int, now_ns: int) -> int:
        """Return how much time after `since_ns` is taken up by long faults and their backoff."""
        total_ns = 0
        counted_until_ns = since_ns  # faults may overlap
        for start_ns, end_ns in sorted([(fault.at_ns, end) for fault, end in self.backoff_ends_ns(now_ns).items()]):
            total_ns += max(0, end_ns - max(start_ns, counted_until_ns))
            counted_until_ns = max(counted_until_ns, end_ns)
        return total_ns


def _sides_of(fault: Mutation) -> list[list[str]]:
    """Return `FaultPeriod.sides`. A peer that is cut off from the test alone gives the others no reason to replace it."""
    if isinstance(fault, Cut):
        pairs = ((fault.peers_a, fault.peers_b), (fault.peers_b, fault.peers_a))
        return [list(side) for side, other_side in pairs if set(other_side) != {TEST_PEER}]
    is_outage = fault.halts_peer or isinstance(fault, OperatorAction)
    return [list(fault.peers_hit())] if is_outage else []
