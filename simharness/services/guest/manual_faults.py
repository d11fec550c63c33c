"""Keep track of the faults that a test has injected itself. No block and no restart policy repairs them."""

from simharness.processes.shared.service_events import TEST_PEER
from simharness.services.guest.injected_faults import refuse
from simharness.services.guest.readiness import Readiness
from simharness.services.shared.world_requests import StartsPeer, StopsPeer
from simharness.services.system.definitions import ServiceSystem
from simharness.simulator.scenario.faults.network import Cut, Heal
from simharness.simulator.scenario.faults.peers import ProcessSignal
from simharness.simulator.scenario.mutations import Mutation


class ManualFaults:
    """The peers and the cuts that the test must repair itself, and the shutdowns that it has begun."""

    def __init__(self, system: ServiceSystem, readiness: Readiness) -> None:
        self._system = system
        self._readiness = readiness
        self.killed_peers: list[str] = []
        """The peers that the test has taken down, and that stay off until it starts them."""
        self.is_partitioned = False
        self._signalled_peers: list[str] = []
        """The peers that the test has sent SIGTERM without a grace period, so they must exit by themselves."""

    def follow(self, mutation: Mutation) -> None:
        """Take note of a fault that the test has injected."""
        stays_down = mutation.is_crash() and mutation.is_lasting()
        peers = mutation.peers_hit()
        if isinstance(mutation, ProcessSignal):
            self._signalled_peers = [peer for peer in self._signalled_peers if peer != mutation.peer]
            if mutation.grace_ns is None:
                self._signalled_peers.append(mutation.peer)
        if isinstance(mutation, StopsPeer) or (stays_down and self._system.by_peer[peers[0]].restart == "no"):
            self.killed_peers += peers
        elif isinstance(mutation, StartsPeer):
            self.killed_peers = [peer for peer in self.killed_peers if peer not in peers]
        elif isinstance(mutation, Cut):
            self.is_partitioned = True
        elif isinstance(mutation, Heal):
            self.is_partitioned = False

    def protect_shutdowns(self, kill: Mutation, *, is_in_block: bool) -> None:
        """Keep a fault from killing a process that must exit by itself, since that would hide a hung shutdown."""
        for peer in kill.peers_hit():
            may_get_random_signal = is_in_block and peer not in (*self.killed_peers, TEST_PEER)
            if may_get_random_signal and self._system.by_peer[peer].stop_grace_seconds is None:
                self._readiness.wait_for_shutdown(peer)
            elif not may_get_random_signal and peer in self._signalled_peers and self._readiness.is_stopping(peer):
                # Do not wait, because the test may mean to interrupt this shutdown.
                advice = "wait for its exit, or give the signal a `grace_ns`"
                refuse(kill, "", f"{peer} has not exited since the test sent SIGTERM; {advice}")

    def check_shutdowns(self) -> None:
        """Raise if a shutdown that the test has begun hangs. A block waits for the shutdowns that the search begins."""
        for peer in self._signalled_peers:
            self._readiness.wait_for_shutdown(peer)
