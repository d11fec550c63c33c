"""The parts of a `Scenario`, for building a scenario in Python instead of TOML.

Example:
    >>> slow = replace(scenario, default_link=sim.scenario.LinkPolicy(latency_ns=80 * MS))
"""

from simharness.simulator.scenario.links import LinkPolicy as LinkPolicy
from simharness.simulator.scenario.links import LinkRef as LinkRef
from simharness.simulator.scenario.links import RelayDecl as RelayDecl
from simharness.simulator.scenario.scenario import LinkDecl as LinkDecl
from simharness.simulator.scenario.scenario import MeshDecl as MeshDecl
from simharness.simulator.scenario.scenario import PeerDecl as PeerDecl
from simharness.simulator.scenario.scenario import SnapshotDecl as SnapshotDecl
