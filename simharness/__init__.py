"""Deterministic simulation of distributed protocols, driven by Hypothesis. Use it as `import simharness as sim`.

The imports below list the top-level names, and the namespaces that hold the less common names, such as `sim.host`.
Only type checkers follow these imports. At run time, `support/public_names.py` imports each name on first use, so that
the command line and hosts start without Hypothesis.
"""

TYPE_CHECKING = False  # as in `typing`, which is slow to import
if TYPE_CHECKING:
    from simharness import checks as checks
    from simharness import errors as errors
    from simharness import extension as extension
    from simharness import fault as fault
    from simharness import host as host
    from simharness import scenario as scenario
    from simharness import strategies as strategies
    from simharness import workloads as workloads
    from simharness.search.draws.numbers import ints as ints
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
    from simharness.simulator.checks.counts import EventCount as EventCount
    from simharness.simulator.checks.histories.run_checks import linearizable as linearizable
    from simharness.simulator.checks.histories.totals import total_queue as total_queue
    from simharness.simulator.checks.histories.totals import total_set as total_set
    from simharness.simulator.hosts.client import Client as Client
    from simharness.simulator.hosts.kind import JsonKind as JsonKind
    from simharness.simulator.hosts.node import Node as Node
    from simharness.simulator.run import Run as Run
    from simharness.simulator.run import load as load
    from simharness.simulator.run import simulate as simulate
    from simharness.simulator.scenario.checks import CheckResult as CheckResult
    from simharness.simulator.scenario.checks import Event as Event
    from simharness.simulator.scenario.checks import Trace as Trace
    from simharness.simulator.scenario.checks import check as check
    from simharness.simulator.scenario.checks import unique_per_key as unique_per_key
    from simharness.simulator.scenario.scenario import Scenario as Scenario
    from simharness.stateful.machine import SimulationMachine as SimulationMachine
    from simharness.stateful.machine import peers as peers
    from simharness.stateful.strategies import meshes as meshes
    from simharness.stateful.strategies import space as space
    from simharness.support.units import NS_PER_MS as NS_PER_MS
    from simharness.support.units import NS_PER_S as NS_PER_S
else:  # hidden from type checkers, which accept every name of a module that has `__getattr__`

    def __getattr__(name: str) -> object:
        """Import a public name."""
        # pytest asks for private names, even in projects that do not use simharness.
        if name.startswith("_") and name != "__all__":
            raise AttributeError(f"module 'simharness' has no attribute {name!r}")
        from simharness.support.public_names import import_name  # noqa: PLC0415  # keeps `import simharness` fast

        return import_name(__name__, name)

    def __dir__() -> list[str]:
        """Return the public names; under pytest only those that are in use."""
        import sys  # noqa: PLC0415  # it is not a public name

        # pytest imports this package in every project. freezegun reads each name of each module, which would import them all.
        return [*globals()] if "simharness.pytest_plugin.plugin" in sys.modules else __getattr__("__all__")
