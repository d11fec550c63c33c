"""When the last fault of a run is over, as checks see it."""

import pytest
from msgspec.structs import replace

from simharness.simulator.scenario.checks import Event, Trace
from simharness.simulator.scenario.faults.network import Heal, LossBurst, MessageDelay, Partition
from simharness.simulator.scenario.faults.peers import ClockDrift, ClockOffset, PeerKill, PeerResurrect, Restart
from simharness.simulator.scenario.faults.relays import RelayCapacityChange, RelayPeerConnDown
from simharness.simulator.scenario.links import LinkPolicy, RelayDecl
from simharness.simulator.scenario.mutations import Mutation, as_table
from simharness.simulator.scenario.scenario import Scenario

S = 1_000_000_000
CUT = Partition(at_ns=1 * S, peers_a=("a",), peers_b=("b",))
SCENARIO = Scenario(name="x", seed=0, duration_ns=60 * S, default_tick_period_ns=1, default_link=LinkPolicy(), peers=())


def trace(*mutations: Mutation, more: tuple[Event, ...] = ()) -> Trace:
    """Return a run with these mutations, then other events."""
    faults = [
        Event(number, one.at_ns, None, "Mutation", {"kind": "Mutation", "mutation": as_table(one)})
        for number, one in enumerate(mutations)
    ]
    return Trace(SCENARIO, [*faults, *more])


@pytest.mark.parametrize(
    ("mutations", "end_ns"),
    [
        ((), 0),
        ((CUT,), 60 * S),
        ((CUT, Heal(at_ns=9 * S)), 9 * S),
        ((PeerKill(at_ns=S, peer="a"), Heal(at_ns=9 * S)), 60 * S),
        ((PeerKill(at_ns=S, peer="a"), PeerResurrect(at_ns=4 * S, peer="a")), 4 * S),
        ((Restart(at_ns=S, peers=("a", "b"), down_ns=2 * S, gap_ns=S),), 6 * S),
        ((LossBurst(at_ns=S, duration_ns=7 * S, links=(), prob_ppm=1), Heal(at_ns=2 * S)), 8 * S),
        ((MessageDelay(at_ns=S, duration_ns=S, delay_ns=3 * S, message_kind="m"),), 5 * S),
    ],
)
def test_the_last_fault_is_over(mutations: tuple[Mutation, ...], end_ns: int) -> None:
    """By itself, or by the mutation that ends it; a fault that nothing ends lasts until the end of the run."""
    assert trace(*mutations).faults_end_ns == end_ns


OFFSET = ClockOffset(at_ns=S, peer="a", offset_ns=S)
SMALL_QUEUE = RelayCapacityChange(at_ns=S, relay="r", queue_depth_bytes=1)


@pytest.mark.parametrize(
    ("mutations", "end_ns"),
    [
        ((OFFSET, *OFFSET.end(2 * S, SCENARIO)), 2 * S),
        ((OFFSET, ClockDrift(at_ns=2 * S, peer="a", drift_ppm=0)), 60 * S),
        ((SMALL_QUEUE, RelayCapacityChange(at_ns=2 * S, relay="r", queue_depth_bytes=9)), 2 * S),
        ((SMALL_QUEUE, RelayCapacityChange(at_ns=2 * S, relay="r", ingress_capacity_bps=9)), 60 * S),
        ((RelayPeerConnDown(at_ns=S, relay="r", source="a", target="b"),), 60 * S),
    ],
)
def test_a_clock_or_relay_fault_lasts_until_its_own_repair(mutations: tuple[Mutation, ...], end_ns: int) -> None:
    relay = RelayDecl(id="r", ingress_capacity_bps=9, egress_capacity_bps_per_link=9, queue_depth_bytes=9)
    assert Trace(replace(SCENARIO, relays=(relay,)), trace(*mutations).events).faults_end_ns == end_ns
