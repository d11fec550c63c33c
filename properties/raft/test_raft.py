"""Raft: the property that must hold under all faults."""

from hypothesis import strategies as st

import simharness as sim
from simharness.support.units import PPM
from simharness.systems.raft.checks import leader_stays, one_leader_per_term, same_commands_applied
from simharness.systems.raft.strategies import LINK, clusters


class RaftUnderFaults(sim.SimulationMachine):
    """The store behaves like a single copy (it is linearizable) while servers and clients are isolated, restarted and paused.

    No term has two leaders. No two servers execute different commands at the same index. After the faults there are no more
    elections.
    """

    scenarios = clusters(LINK)  # three servers and two clients, on links with jitter and reordering
    faults = sim.faults(
        sim.fault.LossBurst,
        sim.fault.Restart,
        sim.fault.PeerPause,
        sim.after_events("BecameLeader"),
        duration_ms=st.sampled_from((1_000, 2_000, 3_000)),
        loss_ppm=st.just(PPM),  # a burst loses every message, which isolates a peer
    )
    assertions = (
        one_leader_per_term,
        same_commands_applied,
        sim.linearizable,
        leader_stays,
    )
    step_ms = sim.ints(50, 1_000, step=50)
    max_duration_ms = 10_000
    quiet_ms = 4_000
    max_examples = 200
