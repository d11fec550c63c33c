"""A fault goes with its ends, and no end goes while its fault stays: correct code may fail if a fault lasts for ever."""

import pytest
from msgspec.structs import replace

from simharness.search.shrink.passes import faults_with_ends, removable, with_mutations, without
from simharness.simulator.scenario.faults.network import Heal, OneWayCut, Partition
from simharness.simulator.scenario.faults.peers import ClockDrift, ClockOffset, PeerKill, PeerResurrect, ProcessSignal
from simharness.simulator.scenario.faults.relays import RelayBoot, RelayCapacityChange, RelayKill
from simharness.simulator.scenario.links import RelayDecl
from simharness.simulator.scenario.mutations import LastingFault, Mutation
from simharness.simulator.scenario.scenario import faults_of
from simharness.simulator.scenario.triggers import RECORDER, SAME_KIND, After, Triggered
from simharness.systems.swim.assertions.convergence import PeerDetectedDeadWithin
from tests.benchmarks.meshes import echo_text, loaded
from tests.faults import kinds_in
from tests.simulator.engine import scripted

RELAY = RelayDecl(id="R", ingress_capacity_bps=1_000, egress_capacity_bps_per_link=1_000, queue_depth_bytes=500)
BASE = replace(loaded(echo_text(2, 1_000, records=False)), relays=(RELAY,))
STEADY = (ClockDrift(at_ns=9, peer="a", drift_ppm=0), ClockOffset(at_ns=9, peer="a", offset_ns=0))
ENDED = {
    "partition": (Partition(at_ns=5, peers_a=("a",), peers_b=("b",)), Heal(at_ns=9)),
    "one_way_cut": (OneWayCut(at_ns=5, peers_a=("a",), peers_b=("b",)), Heal(at_ns=9)),
    "peer_kill": (PeerKill(at_ns=5, peer="a"), PeerResurrect(at_ns=9, peer="a")),
    "relay_kill": (RelayKill(at_ns=5, relay="R"), RelayBoot(at_ns=9, relay="R")),
    "relay_capacity_change": (
        RelayCapacityChange(at_ns=5, relay="R", ingress_capacity_bps=1),
        RelayCapacityChange(at_ns=9, relay="R", ingress_capacity_bps=1_000),
    ),
    "clock_offset": (ClockOffset(at_ns=5, peer="a", offset_ns=3), *STEADY),
    "clock_drift": (ClockDrift(at_ns=5, peer="a", drift_ppm=3), *STEADY),
}


def without_each(*injected: Mutation | Triggered) -> list[tuple[Mutation | Triggered, ...]]:
    """Return what is left of some mutations when each fault is removed."""
    scenario = with_mutations(BASE, injected)
    return [faults_of(without(scenario, [fault])) for fault in faults_with_ends(scenario)]


def test_every_fault_that_lasts_is_here() -> None:
    """Those that end a process are ended like a kill."""
    lasting = set(kinds_in(LastingFault)) - set(kinds_in(ProcessSignal))
    assert lasting == {*ENDED, "worker_exit", "process_exit"}


@pytest.mark.parametrize("kind", ENDED)
def test_a_fault_goes_with_its_ends(kind: str) -> None:
    """The ends are no faults of their own."""
    assert without_each(*ENDED[kind]) == [()]


def test_a_shared_end_stays_until_its_last_fault_goes() -> None:
    """One heal ends two cuts. An offset that replaces another does not end it."""
    first, second = (Partition(at_ns=at_ns, peers_a=("a",), peers_b=("b",)) for at_ns in (1, 2))
    assert without_each(first, second, Heal(at_ns=9)) == [(second, Heal(at_ns=9)), (first, Heal(at_ns=9))]
    early, late = (ClockOffset(at_ns=at_ns, peer="a", offset_ns=at_ns) for at_ns in (1, 2))
    assert without_each(early, late, *STEADY) == [(late, *STEADY), (early, *STEADY)]


def test_each_kill_has_its_own_restart() -> None:
    """The peer is not down between the two."""
    one, two = ((PeerKill(at_ns=at_ns, peer="a"), PeerResurrect(at_ns=at_ns + 1, peer="a")) for at_ns in (1, 5))
    assert without_each(*one, *two) == [two, one]


def test_a_signal_keeps_all_later_restarts() -> None:
    """The process may still run at the first one."""
    restarts = [PeerResurrect(at_ns=at_ns, peer="a") for at_ns in (2, 9)]
    assert without_each(ProcessSignal(at_ns=1, peer="a"), *restarts) == [()]


def test_a_fault_after_an_event_keeps_an_end_at_a_time() -> None:
    """The quiet phase of a property ends such faults."""
    kill = Triggered(after=After(event="Elected"), mutation=PeerKill(at_ns=0, peer=RECORDER))
    assert without_each(PeerResurrect(at_ns=9, peer="a"), PeerResurrect(at_ns=9, peer="b"), kill) == [()]


def test_a_kill_of_the_same_kind_may_hit_the_presumed_peer() -> None:
    crash = Triggered(after=After(event="Ready"), mutation=PeerKill(at_ns=0, peer=SAME_KIND))
    crashing = replace(scripted.scenario("a", "b"), triggered=(crash,))
    detected = PeerDetectedDeadWithin(peer="b", after_ns=0, within_ns=1)
    assert removable(crashing)
    assert not removable(replace(crashing, assertions=(detected,)))
