"""Runs subclasses of `Node` in small scenarios."""

from msgspec.structs import replace

import simharness as sim
from simharness.simulator.disk.crash import CrashDisk
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.rng.streams import Root
from simharness.simulator.scenario_files.loader import loads

MS = sim.NS_PER_MS
_BASE = """
name = "nodes"
seed = 1
duration_ns = 1
default_tick = { period_ns = 100_000_000 }
default_link = { latency_ns = 10_000_000, occupancy = "wire" }
meshes = [{ shape = "full" }]
"""


def context_of(kinds):
    """Return the context of the first of some peers, which are given as id and kind."""
    peers = tuple(
        sim.scenario.PeerDecl(id=peer, kind=kind, initial_state="ready", kind_config={}) for peer, kind in kinds.items()
    )
    return sim.host.HostContext(
        host_id=peers[0].id,
        config={},
        initial_state="ready",
        tick_period_ns=100 * MS,
        rng=Root(0).host_rng(peers[0].id),
        peers=peers,
        disk=CrashDisk(),
    )


def run_of(classes, *mutations, duration_ms=1_000):
    """Return the trace of a full mesh of peers, which are given as id and class."""
    kinds = Kinds()
    for host in dict.fromkeys(classes.values()):
        kinds.register(sim.JsonKind(host.__name__.lower(), host))
    peers = "".join(f'[[peers]]\nid = "{peer}"\nkind = "{host.__name__.lower()}"\n' for peer, host in classes.items())
    scenario = replace(loads(_BASE + peers, kinds), mutations=mutations, duration_ns=duration_ms * MS)
    run = sim.simulate(scenario, kinds)
    assert run.abort is None, run.abort
    return sim.Trace(scenario, run.events)
