"""The faults. A class names a fault kind, and an instance is one fault with its time and target.

A fault takes effect at the virtual time `at_ns`. Scenario files, events and counters name its class in snake case.

Example:
    >>> faults = sim.faults(sim.fault.Partition, sim.fault.Restart)  # a search draws them
    >>> kill = sim.fault.PeerKill(at_ns=100 * MS, peer="a")
    >>> state.inject(kill)  # in a rule: self.inject(kill)
    >>> run = sim.simulate(replace(scenario, mutations=(kill,)))  # or in a scenario
    >>> sim.fault.PeerKill.kind
    'peer_kill'
"""

from simharness.support import public_names as _public_names

TYPE_CHECKING = False  # as in `typing`, which is slow to import
if TYPE_CHECKING:
    from simharness.processes.faults.delays import SlowDisk as SlowDisk
    from simharness.processes.faults.delays import Stall as Stall
    from simharness.processes.faults.sockets import ConnectionDrop as ConnectionDrop
    from simharness.processes.faults.sockets import ConnectionReset as ConnectionReset
    from simharness.processes.faults.sockets import DnsDelay as DnsDelay
    from simharness.processes.faults.sockets import DnsFailure as DnsFailure
    from simharness.services.shared.operator_faults import OperatorAction as OperatorAction
    from simharness.services.shared.operator_faults import Upgrade as Upgrade
    from simharness.services.shared.service_fault import ServiceFault as ServiceFault
    from simharness.simulator.scenario.faults.command import GiveCommand as GiveCommand
    from simharness.simulator.scenario.faults.custom import NodeFault as NodeFault
    from simharness.simulator.scenario.faults.disks import DiskCorruption as DiskCorruption
    from simharness.simulator.scenario.faults.disks import DiskCrash as DiskCrash
    from simharness.simulator.scenario.faults.disks import DiskFull as DiskFull
    from simharness.simulator.scenario.faults.disks import DiskSyncFailure as DiskSyncFailure
    from simharness.simulator.scenario.faults.network import BandwidthDrop as BandwidthDrop
    from simharness.simulator.scenario.faults.network import DuplicateBurst as DuplicateBurst
    from simharness.simulator.scenario.faults.network import Heal as Heal
    from simharness.simulator.scenario.faults.network import LatencySpike as LatencySpike
    from simharness.simulator.scenario.faults.network import LossBurst as LossBurst
    from simharness.simulator.scenario.faults.network import MessageDelay as MessageDelay
    from simharness.simulator.scenario.faults.network import MessageLoss as MessageLoss
    from simharness.simulator.scenario.faults.network import OneWayCut as OneWayCut
    from simharness.simulator.scenario.faults.network import Partition as Partition
    from simharness.simulator.scenario.faults.network import RelayBuffer as RelayBuffer
    from simharness.simulator.scenario.faults.peers import ClockDrift as ClockDrift
    from simharness.simulator.scenario.faults.peers import ClockOffset as ClockOffset
    from simharness.simulator.scenario.faults.peers import PeerKill as PeerKill
    from simharness.simulator.scenario.faults.peers import PeerPause as PeerPause
    from simharness.simulator.scenario.faults.peers import PeerResurrect as PeerResurrect
    from simharness.simulator.scenario.faults.peers import PeerSlow as PeerSlow
    from simharness.simulator.scenario.faults.peers import ProcessExit as ProcessExit
    from simharness.simulator.scenario.faults.peers import ProcessSignal as ProcessSignal
    from simharness.simulator.scenario.faults.peers import Restart as Restart
    from simharness.simulator.scenario.faults.peers import WorkerExit as WorkerExit
    from simharness.simulator.scenario.faults.relays import RelayBoot as RelayBoot
    from simharness.simulator.scenario.faults.relays import RelayCapacityChange as RelayCapacityChange
    from simharness.simulator.scenario.faults.relays import RelayKill as RelayKill
    from simharness.simulator.scenario.faults.relays import RelayPeerConnDown as RelayPeerConnDown
    from simharness.simulator.scenario.mutations import Mutation as Mutation
    from simharness.simulator.scenario.triggers import After as After
    from simharness.simulator.scenario.triggers import Triggered as Triggered
else:  # hidden from type checkers, which accept every name of a module that has `__getattr__`

    def __getattr__(name: str) -> object:
        """Import a public name."""
        return _public_names.import_name(__name__, name)

    def __dir__() -> list[str]:
        """Return the public names."""
        return __getattr__("__all__")
