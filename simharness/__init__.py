"""Deterministic simulation of distributed protocols, driven by Hypothesis. Use it as `import simharness as sim`.

The imports below are the one list of the names that tests use. `simharness.extension` has those for authors of plugins.
Type checkers read the list as it stands. At run time each name is imported on first use, so that the command line, and a host
that needs only `sim.Send`, start without Hypothesis.
"""

TYPE_CHECKING = False  # as in `typing`, which is slow to import
if TYPE_CHECKING:
    from simharness import extension as extension
    from simharness.checks.bounds import MessageSizeBounded as MessageSizeBounded
    from simharness.checks.bounds import RelayQueueDepthBounded as RelayQueueDepthBounded
    from simharness.checks.counts import EventCount as EventCount
    from simharness.checks.counts import EventRate as EventRate
    from simharness.checks.histories.consistency import Judgement as Judgement
    from simharness.checks.histories.consistency import is_linearizable as is_linearizable
    from simharness.checks.histories.consistency import is_sequentially_consistent as is_sequentially_consistent
    from simharness.checks.histories.models import Model as Model
    from simharness.checks.histories.operations import Operation as Operation
    from simharness.checks.histories.totals import total_queue as total_queue
    from simharness.checks.histories.totals import total_set as total_set
    from simharness.checks.named_check import with_parameters as with_parameters
    from simharness.draws.numbers import ints as ints
    from simharness.draws.numbers import seeds as seeds
    from simharness.fault_kinds.kinds import after_events as after_events
    from simharness.fault_kinds.kinds import faults as faults
    from simharness.model import mutations as mutations
    from simharness.model.assertions import Verdict as Verdict
    from simharness.model.checks import CheckResult as CheckResult
    from simharness.model.checks import Event as Event
    from simharness.model.checks import Trace as Trace
    from simharness.model.checks import check as check
    from simharness.model.checks import unique_per_key as unique_per_key
    from simharness.model.client import Client as Client
    from simharness.model.disk import DiskFullError as DiskFullError
    from simharness.model.disk import SyncFailedError as SyncFailedError
    from simharness.model.disk import append as append
    from simharness.model.disk import write_atomically as write_atomically
    from simharness.model.errors import EngineAbort as EngineAbort
    from simharness.model.errors import InputError as InputError
    from simharness.model.errors import ScenarioError as ScenarioError
    from simharness.model.fault_names import BANDWIDTH_DROP as BANDWIDTH_DROP
    from simharness.model.fault_names import CLOCK_DRIFT as CLOCK_DRIFT
    from simharness.model.fault_names import CLOCK_OFFSET as CLOCK_OFFSET
    from simharness.model.fault_names import CONNECTION_DROP as CONNECTION_DROP
    from simharness.model.fault_names import CONNECTION_RESET as CONNECTION_RESET
    from simharness.model.fault_names import DISK_CRASH as DISK_CRASH
    from simharness.model.fault_names import DISK_FULL as DISK_FULL
    from simharness.model.fault_names import DISK_SYNC_FAILURE as DISK_SYNC_FAILURE
    from simharness.model.fault_names import DNS_DELAY as DNS_DELAY
    from simharness.model.fault_names import DNS_FAILURE as DNS_FAILURE
    from simharness.model.fault_names import DUPLICATE_BURST as DUPLICATE_BURST
    from simharness.model.fault_names import HEAL as HEAL
    from simharness.model.fault_names import LATENCY_SPIKE as LATENCY_SPIKE
    from simharness.model.fault_names import LOSS_BURST as LOSS_BURST
    from simharness.model.fault_names import MESSAGE_DELAY as MESSAGE_DELAY
    from simharness.model.fault_names import MESSAGE_LOSS as MESSAGE_LOSS
    from simharness.model.fault_names import ONE_WAY_CUT as ONE_WAY_CUT
    from simharness.model.fault_names import PARTITION as PARTITION
    from simharness.model.fault_names import PEER_KILL as PEER_KILL
    from simharness.model.fault_names import PEER_PAUSE as PEER_PAUSE
    from simharness.model.fault_names import PEER_RESURRECT as PEER_RESURRECT
    from simharness.model.fault_names import PEER_SLOW as PEER_SLOW
    from simharness.model.fault_names import PROCESS_EXIT as PROCESS_EXIT
    from simharness.model.fault_names import PROCESS_SIGNAL as PROCESS_SIGNAL
    from simharness.model.fault_names import RELAY_BOOT as RELAY_BOOT
    from simharness.model.fault_names import RELAY_BUFFER as RELAY_BUFFER
    from simharness.model.fault_names import RELAY_CAPACITY_CHANGE as RELAY_CAPACITY_CHANGE
    from simharness.model.fault_names import RELAY_KILL as RELAY_KILL
    from simharness.model.fault_names import RELAY_PEER_CONN_DOWN as RELAY_PEER_CONN_DOWN
    from simharness.model.fault_names import RESTART as RESTART
    from simharness.model.fault_names import STALL as STALL
    from simharness.model.fault_names import WORKER_EXIT as WORKER_EXIT
    from simharness.model.host import Action as Action
    from simharness.model.host import Answer as Answer
    from simharness.model.host import Command as Command
    from simharness.model.host import Halt as Halt
    from simharness.model.host import Host as Host
    from simharness.model.host import HostContext as HostContext
    from simharness.model.host import HostMessage as HostMessage
    from simharness.model.host import ProcessExited as ProcessExited
    from simharness.model.host import Received as Received
    from simharness.model.host import RecordEvent as RecordEvent
    from simharness.model.host import ScheduleTimer as ScheduleTimer
    from simharness.model.host import Send as Send
    from simharness.model.host import SendFailed as SendFailed
    from simharness.model.host import SlowedDown as SlowedDown
    from simharness.model.host import TerminationRequested as TerminationRequested
    from simharness.model.host import TimerFired as TimerFired
    from simharness.model.host import WorkerExited as WorkerExited
    from simharness.model.kind import JsonKind as JsonKind
    from simharness.model.links import LinkPolicy as LinkPolicy
    from simharness.model.links import LinkRef as LinkRef
    from simharness.model.links import RelayDecl as RelayDecl
    from simharness.model.node import Node as Node
    from simharness.model.node import Timer as Timer
    from simharness.model.rng import HostRng as HostRng
    from simharness.model.rng import Stream as Stream
    from simharness.model.scenario import LinkDecl as LinkDecl
    from simharness.model.scenario import MeshDecl as MeshDecl
    from simharness.model.scenario import PeerDecl as PeerDecl
    from simharness.model.scenario import Scenario as Scenario
    from simharness.model.scenario import SnapshotDecl as SnapshotDecl
    from simharness.model.units import NS_PER_MS as NS_PER_MS
    from simharness.model.units import NS_PER_S as NS_PER_S
    from simharness.properties.consistency import linearizable as linearizable
    from simharness.properties.consistency import sequentially_consistent as sequentially_consistent
    from simharness.properties.machine import SimulationMachine as SimulationMachine
    from simharness.properties.machine import peers as peers
    from simharness.properties.seeded_examples import scenarios as scenarios
    from simharness.properties.strategies import chains as chains
    from simharness.properties.strategies import meshes as meshes
    from simharness.properties.strategies import peer_ids as peer_ids
    from simharness.properties.strategies import relayed as relayed
    from simharness.properties.strategies import relays as relays
    from simharness.properties.strategies import rings as rings
    from simharness.properties.strategies import space as space
    from simharness.properties.strategies import stars as stars
    from simharness.run import Run as Run
    from simharness.run import load as load
    from simharness.run import simulate as simulate
    from simharness.search.scenario_parts import declare_peers as declare_peers
    from simharness.search.scenario_parts import links as links
    from simharness.services.decorator import test as test
    from simharness.services.definitions import Service as Service
    from simharness.services.definitions import ServiceSystem as ServiceSystem
    from simharness.services.definitions import service as service
    from simharness.services.definitions import system as system
    from simharness.services.presets import etcd as etcd
    from simharness.services.presets import mariadb as mariadb
    from simharness.services.presets import mongodb as mongodb
    from simharness.services.presets import nats as nats
    from simharness.services.presets import nginx as nginx
    from simharness.services.presets import postgres as postgres
    from simharness.services.presets import rabbitmq as rabbitmq
    from simharness.services.presets import redis as redis
    from simharness.services.world import World as World
else:  # hidden from type checkers, which accept every name of a module that has `__getattr__`

    def __getattr__(name: str) -> object:
        """Import a public name."""
        if (
            name.startswith("_") and name != "__all__"
        ):  # pytest asks for such names, also in projects that do not use us
            raise AttributeError(f"module 'simharness' has no attribute {name!r}")
        from simharness.model.public_names import import_name  # noqa: PLC0415  # as above

        return import_name(__name__, name)

    def __dir__() -> list[str]:
        """Return the public names; under pytest only those that are in use."""
        import sys  # noqa: PLC0415  # it is not a public name

        # pytest imports this package in every project. freezegun reads each name of each module, which would import them all.
        return [*globals()] if "simharness.pytest_plugin.plugin" in sys.modules else __getattr__("__all__")
