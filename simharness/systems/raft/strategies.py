"""Hypothesis strategies for fault-free Raft scenarios. A property such as `RaftUnderFaults` adds the faults."""

from collections.abc import Sequence

from hypothesis import strategies as st

from simharness import NS_PER_MS, NS_PER_S, Scenario, declare_peers, ints, links
from simharness.scenario import LinkPolicy, MeshDecl
from simharness.strategies import seeds

SERVERS = ("a", "b", "c")
CLIENTS = ("x", "y")
TICK_NS = 50 * NS_PER_MS


@st.composite
def clusters(draw: st.DrawFn, link: st.SearchStrategy[LinkPolicy], bugs: Sequence[str] = ()) -> Scenario:
    """Draw a full mesh of three servers and two clients, with the planted `bugs` switched on."""
    config = {
        "bugs": list(map(str, bugs)),
        "snapshot_every": draw(st.sampled_from((10, 3))),
        # Keep the timeout short: a client that is waiting for an isolated server observes nothing.
        "timeout_ns": 300 * NS_PER_MS,
        "pause_ns": 100 * NS_PER_MS,
    }
    peers = dict.fromkeys(SERVERS, ("raft", config)) | dict.fromkeys(CLIENTS, ("raft_client", config))
    return Scenario(
        name="base",
        seed=draw(seeds()),
        duration_ns=20 * NS_PER_S,
        default_tick_period_ns=TICK_NS,
        default_link=draw(link),
        peers=declare_peers(peers, tick_ns=TICK_NS),
        meshes=(MeshDecl(),),
    )


# Fast links with jitter, which reorder up to 20% of the messages.
LINK = links(latency_ms=ints(5, 20), jitter_ms=ints(0, 10), reorder_ppm=ints(0, 200_000, step=50_000), occupancy="wire")
