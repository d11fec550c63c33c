"""Deterministic simulation of distributed protocols, driven by Hypothesis. Use it as `import simharness as sim`.

The imports below are the one list of public names. Type checkers read it as it stands. At run time each name is imported on first
use, so that the command line, and a host that needs only `sim.Send`, start without Hypothesis.
"""

TYPE_CHECKING = False  # as in `typing`, which is slow to import
if TYPE_CHECKING:
    from simharness.checks.bounds import MessageSizeBounded as MessageSizeBounded
    from simharness.checks.bounds import RelayQueueDepthBounded as RelayQueueDepthBounded
    from simharness.checks.checker import Checker as Checker
    from simharness.checks.checker import EvidenceRef as EvidenceRef
    from simharness.checks.checker import Handler as Handler
    from simharness.checks.checker import Payload as Payload
    from simharness.checks.checker import SnapshotView as SnapshotView
    from simharness.checks.checker import Subscription as Subscription
    from simharness.checks.checker import int_field as int_field
    from simharness.checks.checker import recorded_mutation as recorded_mutation
    from simharness.checks.checker import whole_stream as whole_stream
    from simharness.checks.counts import EventCount as EventCount
    from simharness.checks.counts import EventRate as EventRate
    from simharness.checks.histories.consistency import Judgement as Judgement
    from simharness.checks.histories.consistency import is_linearizable as is_linearizable
    from simharness.checks.histories.consistency import is_sequentially_consistent as is_sequentially_consistent
    from simharness.checks.histories.models import Model as Model
    from simharness.checks.histories.operations import Operation as Operation
    from simharness.checks.named_check import with_parameters as with_parameters
    from simharness.checks.templates import Facts as Facts
    from simharness.checks.templates import Template as Template
    from simharness.extension import Option as Option
    from simharness.extension import Plugin as Plugin
    from simharness.extension import Subcommand as Subcommand
    from simharness.model import mutations as mutations
    from simharness.model.assertions import Assertion as Assertion
    from simharness.model.assertions import Outcome as Outcome
    from simharness.model.assertions import SafetyAssertion as SafetyAssertion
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
    from simharness.model.errors import OperationalError as OperationalError
    from simharness.model.errors import ScenarioError as ScenarioError
    from simharness.model.errors import UnavailableError as UnavailableError
    from simharness.model.host import Action as Action
    from simharness.model.host import Answer as Answer
    from simharness.model.host import Codec as Codec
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
    from simharness.model.host import Wire as Wire
    from simharness.model.host import WorkerExited as WorkerExited
    from simharness.model.idle_ticks import IdleTicks as IdleTicks
    from simharness.model.kind import ConfigError as ConfigError
    from simharness.model.kind import JsonKind as JsonKind
    from simharness.model.kind import Kind as Kind
    from simharness.model.kind import PeerFacts as PeerFacts
    from simharness.model.kind import Validated as Validated
    from simharness.model.links import LinkPolicy as LinkPolicy
    from simharness.model.links import LinkRef as LinkRef
    from simharness.model.links import Occupancy as Occupancy
    from simharness.model.links import RelayDecl as RelayDecl
    from simharness.model.node import Node as Node
    from simharness.model.node import Timer as Timer
    from simharness.model.rng import HostRng as HostRng
    from simharness.model.rng import Stream as Stream
    from simharness.model.scenario import LinkDecl as LinkDecl
    from simharness.model.scenario import MeshDecl as MeshDecl
    from simharness.model.scenario import MeshShape as MeshShape
    from simharness.model.scenario import PeerDecl as PeerDecl
    from simharness.model.scenario import Scenario as Scenario
    from simharness.model.scenario import SnapshotDecl as SnapshotDecl
    from simharness.model.topology import Topology as Topology
    from simharness.model.units import NS_PER_MS as NS_PER_MS
    from simharness.model.units import NS_PER_S as NS_PER_S
    from simharness.properties.conformance import HostKindConformance as HostKindConformance
    from simharness.properties.consistency import linearizable as linearizable
    from simharness.properties.consistency import sequentially_consistent as sequentially_consistent
    from simharness.properties.faults.kinds import after_events as after_events
    from simharness.properties.faults.kinds import faults as faults
    from simharness.properties.faults.names import BANDWIDTH_DROP as BANDWIDTH_DROP
    from simharness.properties.faults.names import CLOCK_DRIFT as CLOCK_DRIFT
    from simharness.properties.faults.names import CLOCK_OFFSET as CLOCK_OFFSET
    from simharness.properties.faults.names import CONNECTION_DROP as CONNECTION_DROP
    from simharness.properties.faults.names import CONNECTION_RESET as CONNECTION_RESET
    from simharness.properties.faults.names import DISK_CRASH as DISK_CRASH
    from simharness.properties.faults.names import DISK_FULL as DISK_FULL
    from simharness.properties.faults.names import DISK_SYNC_FAILURE as DISK_SYNC_FAILURE
    from simharness.properties.faults.names import DNS_DELAY as DNS_DELAY
    from simharness.properties.faults.names import DNS_FAILURE as DNS_FAILURE
    from simharness.properties.faults.names import DUPLICATE_BURST as DUPLICATE_BURST
    from simharness.properties.faults.names import HEAL as HEAL
    from simharness.properties.faults.names import LATENCY_SPIKE as LATENCY_SPIKE
    from simharness.properties.faults.names import LOSS_BURST as LOSS_BURST
    from simharness.properties.faults.names import MESSAGE_DELAY as MESSAGE_DELAY
    from simharness.properties.faults.names import MESSAGE_LOSS as MESSAGE_LOSS
    from simharness.properties.faults.names import ONE_WAY_CUT as ONE_WAY_CUT
    from simharness.properties.faults.names import PARTITION as PARTITION
    from simharness.properties.faults.names import PEER_KILL as PEER_KILL
    from simharness.properties.faults.names import PEER_PAUSE as PEER_PAUSE
    from simharness.properties.faults.names import PEER_RESURRECT as PEER_RESURRECT
    from simharness.properties.faults.names import PEER_SLOW as PEER_SLOW
    from simharness.properties.faults.names import PROCESS_EXIT as PROCESS_EXIT
    from simharness.properties.faults.names import PROCESS_SIGNAL as PROCESS_SIGNAL
    from simharness.properties.faults.names import RELAY_BOOT as RELAY_BOOT
    from simharness.properties.faults.names import RELAY_BUFFER as RELAY_BUFFER
    from simharness.properties.faults.names import RELAY_CAPACITY_CHANGE as RELAY_CAPACITY_CHANGE
    from simharness.properties.faults.names import RELAY_KILL as RELAY_KILL
    from simharness.properties.faults.names import RELAY_PEER_CONN_DOWN as RELAY_PEER_CONN_DOWN
    from simharness.properties.faults.names import RESTART as RESTART
    from simharness.properties.faults.names import STALL as STALL
    from simharness.properties.faults.names import WORKER_EXIT as WORKER_EXIT
    from simharness.properties.machine import SimulationMachine as SimulationMachine
    from simharness.properties.machine import peers as peers
    from simharness.properties.seeded_examples import scenarios as scenarios
    from simharness.properties.strategies import Number as Number
    from simharness.properties.strategies import chains as chains
    from simharness.properties.strategies import declare_peers as declare_peers
    from simharness.properties.strategies import ints as ints
    from simharness.properties.strategies import links as links
    from simharness.properties.strategies import meshes as meshes
    from simharness.properties.strategies import peer_ids as peer_ids
    from simharness.properties.strategies import relayed as relayed
    from simharness.properties.strategies import relays as relays
    from simharness.properties.strategies import rings as rings
    from simharness.properties.strategies import seeds as seeds
    from simharness.properties.strategies import space as space
    from simharness.properties.strategies import stars as stars
    from simharness.properties.strategies import value_of as value_of
    from simharness.run import Run as Run
    from simharness.run import load as load
    from simharness.run import simulate as simulate
    from simharness.scenario.kind_config import resolve_config as resolve_config
    from simharness.services.decorator import test as test
    from simharness.services.definitions import Service as Service
    from simharness.services.definitions import ServiceSystem as ServiceSystem
    from simharness.services.definitions import service as service
    from simharness.services.definitions import system as system
    from simharness.services.presets import etcd as etcd
    from simharness.services.presets import postgres as postgres
    from simharness.services.presets import redis as redis
    from simharness.services.world import World as World
    from simharness.sweep.planted_bugs import PlantedBug as PlantedBug
    from simharness.sweep.target import SweepTarget as SweepTarget
else:  # hidden from type checkers, which accept every name of a module that has `__getattr__`
    from functools import cache as _cache

    @_cache
    def _modules() -> dict[str, str]:
        """Return the module of each public name, read from the imports above."""
        import ast  # noqa: PLC0415  # most commands use no public name
        from pathlib import Path  # noqa: PLC0415  # it is not a public name

        block = next(node for node in ast.parse(Path(__file__).read_bytes()).body if isinstance(node, ast.If))
        return {alias.name: node.module for node in block.body for alias in node.names}

    def __getattr__(name: str) -> object:
        """Import a public name."""
        if name == "__all__":
            return __dir__()
        if name.startswith("_") or name not in _modules():
            raise AttributeError(f"module 'simharness' has no attribute {name!r}")
        value = getattr(__import__(_modules()[name], fromlist=[name]), name)  # `fromlist` loads a submodule too
        globals()[name] = value  # hosts use names such as `sim.Send` for each message
        return value

    def __dir__() -> list[str]:
        """Return the public names."""
        return sorted(_modules())
