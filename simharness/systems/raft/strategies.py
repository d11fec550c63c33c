"""Generated clusters of Raft servers and clients."""

from collections.abc import Sequence

from hypothesis import strategies as st

from simharness.model.links import LinkPolicy
from simharness.model.scenario import MeshDecl, Scenario
from simharness.model.units import NS_PER_MS
from simharness.properties.strategies import DEFAULT_DURATION_NS, ints, links, resolved_peers, seeds, use_kind

SERVERS = ("a", "b", "c")
CLIENTS = ("x", "y")
TICK_NS = 50 * NS_PER_MS


@st.composite
def clusters(draw: st.DrawFn, link: st.SearchStrategy[LinkPolicy], bugs: Sequence[str] = ()) -> Scenario:
    """Three servers and two clients."""
    peers = SERVERS + CLIENTS
    config = {
        "bugs": list(bugs),
        "snapshot_every": draw(st.sampled_from((10, 3))),
        # Impatient clients: while one waits for a server that was cut off, it notices nothing.
        "timeout_ns": 300 * NS_PER_MS,
        "pause_ns": 100 * NS_PER_MS,
    }
    declared = [
        resolved_peers(use_kind(kind), peers, config, initial_state="ready", tick_ns=TICK_NS)
        for kind in ("raft", "raft_client")
    ]
    return Scenario(
        name="base",
        seed=draw(seeds()),
        duration_ns=DEFAULT_DURATION_NS,
        default_tick_period_ns=TICK_NS,
        default_link=draw(link),
        peers=declared[0][: len(SERVERS)] + declared[1][len(SERVERS) :],
        meshes=(MeshDecl(),),
    )


LINK = links(latency_ms=ints(5, 20), jitter_ms=ints(0, 10), reorder_ppm=ints(0, 200_000, step=50_000), occupancy="wire")
