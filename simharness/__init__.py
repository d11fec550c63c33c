"""Deterministic simulation of distributed protocols, driven by Hypothesis. Use it as `import simharness as sim`.

The imports below are the one list of the names that tests use. `simharness.extension` has those for authors of plugins.
Type checkers read the list as it stands. At run time each name is imported on first use, so that the command line, and a host
that needs only `sim.Send`, start without Hypothesis.
"""

TYPE_CHECKING = False  # as in `typing`, which is slow to import
if TYPE_CHECKING:
    from simharness import extension as extension
    from simharness import fault as fault
    from simharness.search.draws.numbers import ints as ints
    from simharness.search.draws.numbers import seeds as seeds
    from simharness.search.faults.kinds import after_events as after_events
    from simharness.search.faults.kinds import faults as faults
    from simharness.search.scenario_parts import declare_peers as declare_peers
    from simharness.search.scenario_parts import links as links
    from simharness.services.decorator import test as test
    from simharness.services.guest.world import World as World
    from simharness.services.system.definitions import Service as Service
    from simharness.services.system.definitions import ServiceSystem as ServiceSystem
    from simharness.services.system.definitions import service as service
    from simharness.services.system.definitions import system as system
    from simharness.services.system.presets import etcd as etcd
    from simharness.services.system.presets import mariadb as mariadb
    from simharness.services.system.presets import mongodb as mongodb
    from simharness.services.system.presets import nats as nats
    from simharness.services.system.presets import nginx as nginx
    from simharness.services.system.presets import postgres as postgres
    from simharness.services.system.presets import rabbitmq as rabbitmq
    from simharness.services.system.presets import redis as redis
    from simharness.simulator.checks.bounds import MessageSizeBounded as MessageSizeBounded
    from simharness.simulator.checks.bounds import RelayQueueDepthBounded as RelayQueueDepthBounded
    from simharness.simulator.checks.counts import EventCount as EventCount
    from simharness.simulator.checks.counts import EventRate as EventRate
    from simharness.simulator.checks.histories.linearizability import Judgement as Judgement
    from simharness.simulator.checks.histories.linearizability import is_linearizable as is_linearizable
    from simharness.simulator.checks.histories.linearizability import (
        is_sequentially_consistent as is_sequentially_consistent,
    )
    from simharness.simulator.checks.histories.models import Model as Model
    from simharness.simulator.checks.histories.operations import Operation as Operation
    from simharness.simulator.checks.histories.run_checks import linearizable as linearizable
    from simharness.simulator.checks.histories.run_checks import sequentially_consistent as sequentially_consistent
    from simharness.simulator.checks.histories.totals import total_queue as total_queue
    from simharness.simulator.checks.histories.totals import total_set as total_set
    from simharness.simulator.checks.named_check import with_parameters as with_parameters
    from simharness.simulator.disk.interface import DiskFullError as DiskFullError
    from simharness.simulator.disk.interface import SyncFailedError as SyncFailedError
    from simharness.simulator.disk.interface import append as append
    from simharness.simulator.disk.interface import write_atomically as write_atomically
    from simharness.simulator.hosts.client import Client as Client
    from simharness.simulator.hosts.host import Action as Action
    from simharness.simulator.hosts.host import Answer as Answer
    from simharness.simulator.hosts.host import Command as Command
    from simharness.simulator.hosts.host import Halt as Halt
    from simharness.simulator.hosts.host import Host as Host
    from simharness.simulator.hosts.host import HostContext as HostContext
    from simharness.simulator.hosts.host import HostMessage as HostMessage
    from simharness.simulator.hosts.host import ProcessExited as ProcessExited
    from simharness.simulator.hosts.host import Received as Received
    from simharness.simulator.hosts.host import RecordEvent as RecordEvent
    from simharness.simulator.hosts.host import ScheduleTimer as ScheduleTimer
    from simharness.simulator.hosts.host import Send as Send
    from simharness.simulator.hosts.host import SendFailed as SendFailed
    from simharness.simulator.hosts.host import SlowedDown as SlowedDown
    from simharness.simulator.hosts.host import TerminationRequested as TerminationRequested
    from simharness.simulator.hosts.host import TimerFired as TimerFired
    from simharness.simulator.hosts.host import WorkerExited as WorkerExited
    from simharness.simulator.hosts.kind import JsonKind as JsonKind
    from simharness.simulator.hosts.node import Node as Node
    from simharness.simulator.hosts.node import Timer as Timer
    from simharness.simulator.rng.streams import HostRng as HostRng
    from simharness.simulator.rng.streams import Stream as Stream
    from simharness.simulator.run import Run as Run
    from simharness.simulator.run import load as load
    from simharness.simulator.run import simulate as simulate
    from simharness.simulator.scenario.assertions import Verdict as Verdict
    from simharness.simulator.scenario.checks import CheckResult as CheckResult
    from simharness.simulator.scenario.checks import Event as Event
    from simharness.simulator.scenario.checks import Trace as Trace
    from simharness.simulator.scenario.checks import check as check
    from simharness.simulator.scenario.checks import unique_per_key as unique_per_key
    from simharness.simulator.scenario.links import LinkPolicy as LinkPolicy
    from simharness.simulator.scenario.links import LinkRef as LinkRef
    from simharness.simulator.scenario.links import RelayDecl as RelayDecl
    from simharness.simulator.scenario.scenario import LinkDecl as LinkDecl
    from simharness.simulator.scenario.scenario import MeshDecl as MeshDecl
    from simharness.simulator.scenario.scenario import PeerDecl as PeerDecl
    from simharness.simulator.scenario.scenario import Scenario as Scenario
    from simharness.simulator.scenario.scenario import SnapshotDecl as SnapshotDecl
    from simharness.stateful.machine import SimulationMachine as SimulationMachine
    from simharness.stateful.machine import peers as peers
    from simharness.stateful.seeded_examples import scenarios as scenarios
    from simharness.stateful.strategies import chains as chains
    from simharness.stateful.strategies import meshes as meshes
    from simharness.stateful.strategies import peer_ids as peer_ids
    from simharness.stateful.strategies import relayed as relayed
    from simharness.stateful.strategies import relays as relays
    from simharness.stateful.strategies import rings as rings
    from simharness.stateful.strategies import space as space
    from simharness.stateful.strategies import stars as stars
    from simharness.support.errors import EngineAbort as EngineAbort
    from simharness.support.errors import InputError as InputError
    from simharness.support.errors import ScenarioError as ScenarioError
    from simharness.support.units import NS_PER_MS as NS_PER_MS
    from simharness.support.units import NS_PER_S as NS_PER_S
else:  # hidden from type checkers, which accept every name of a module that has `__getattr__`

    def __getattr__(name: str) -> object:
        """Import a public name."""
        if (
            name.startswith("_") and name != "__all__"
        ):  # pytest asks for such names, also in projects that do not use us
            raise AttributeError(f"module 'simharness' has no attribute {name!r}")
        from simharness.support.public_names import import_name  # noqa: PLC0415  # as above

        return import_name(__name__, name)

    def __dir__() -> list[str]:
        """Return the public names; under pytest only those that are in use."""
        import sys  # noqa: PLC0415  # it is not a public name

        # pytest imports this package in every project. freezegun reads each name of each module, which would import them all.
        return [*globals()] if "simharness.pytest_plugin.plugin" in sys.modules else __getattr__("__all__")
