"""Counters are raised where an effect is visible: with the effect they count, with it suppressed they are zero."""

import msgspec
import pytest
from hypothesis import find

from simharness import SimulationMachine, faults, ints, links, meshes
from simharness.report.summary import table
from simharness.report.vacuity_text import describe_missed_counters, describe_missed_goals
from simharness.search.coverage.counters import check_counter, count, fixed_counters, needs_observer
from simharness.search.coverage.goals import Goal, GoalKind
from simharness.search.example.simulation import Simulation
from simharness.search.faults.effects import Effects
from simharness.search.faults.state import FaultState
from simharness.search.faults.strategies import faults_of_kind
from simharness.search.result import SearchResult
from simharness.simulator.checks.bounds import MessageSizeBounded
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.faults.disks import DiskCrash, DiskFull, DiskSyncFailure
from simharness.simulator.scenario.faults.network import (
    DuplicateBurst,
    Heal,
    LatencySpike,
    LossBurst,
    MessageDelay,
    MessageLoss,
    OneWayCut,
    Partition,
    RelayBuffer,
)
from simharness.simulator.scenario.faults.peers import (
    ClockDrift,
    ClockOffset,
    PeerKill,
    PeerPause,
    PeerResurrect,
    PeerSlow,
    ProcessExit,
    ProcessSignal,
    Restart,
    WorkerExit,
)
from simharness.simulator.scenario.faults.relays import RelayBoot, RelayCapacityChange, RelayKill, RelayPeerConnDown
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import kind_of
from simharness.strategies import relays
from simharness.support.errors import InputError
from simharness.support.units import NS_PER_MS, NS_PER_S
from tests.faults import FAULTS
from tests.stateful.running import explore
from tests.stateful.running import record as result_record
from tests.stateful.toy import QuietKind, StoringKind, StreamKind

MS, S = NS_PER_MS, NS_PER_S
AB = (LinkRef(source="a", target="b"),)
BUSY, SILENT = {}, {"targets": []}
"""Configurations of an echo peer: one that sends on every tick, and one that never does, so that no fault finds a message."""


def echo(config, *, via=False):
    space = meshes(
        peers=3, config=config, link=links(latency_ms=20), **({"via": relays(cold_start_ms=50)} if via else {})
    )
    return find(space, lambda _: True)


def stage(config):
    del config
    return find(meshes(kind="stage", initial_state="cold", config={"name": "s", "address": "x:1"}), lambda _: True)


def counted(base, *mutations):
    """Return the counters of a run of five seconds with these mutations."""
    run = Simulation(base, KINDS, (), Effects())
    for mutation in mutations:
        run.advance(mutation.at_ns)
        run.inject(mutation)
    run.advance(5 * S)
    played = run.finish("x")
    return count(played.records, played.scenario, played.verdicts, run.effects)


CUT = Partition(at_ns=S, peers_a=("a",), peers_b=("b",))
WITH_EFFECT = {
    "partition": (echo, False, (CUT,)),
    "heal": (echo, False, (CUT, Heal(at_ns=2 * S))),
    "latency_spike": (echo, False, (LatencySpike(at_ns=S, links=AB, factor_x100=300, duration_ns=S),)),
    "loss_burst": (echo, False, (LossBurst(at_ns=S, links=AB, prob_ppm=1_000_000, duration_ns=S),)),
    "duplicate_burst": (echo, False, (DuplicateBurst(at_ns=S, links=AB, prob_ppm=1_000_000, duration_ns=S),)),
    "one_way_cut": (echo, False, (OneWayCut(at_ns=S, peers_a=("a",), peers_b=("b",)),)),
    "message_loss": (echo, False, (MessageLoss(at_ns=S, message_kind="echo::Ping", duration_ns=S),)),
    "message_delay": (
        echo,
        False,
        (MessageDelay(at_ns=S, message_kind="echo::Ping", delay_ns=9 * MS, duration_ns=S),),
    ),
    "restart": (echo, False, (Restart(at_ns=S, peers=("b",), down_ns=S),)),
    "relay_buffer": (echo, False, (RelayBuffer(at_ns=S, links=AB, floor_ns=90 * MS, duration_ns=S),)),
    "peer_kill": (echo, False, (PeerKill(at_ns=S, peer="b"),)),
    "relay_kill": (echo, True, (RelayKill(at_ns=S, relay="R"),)),
    "relay_boot": (echo, True, (RelayKill(at_ns=S, relay="R"), RelayBoot(at_ns=2 * S, relay="R"))),
    "relay_capacity_change": (
        echo,
        True,
        (RelayCapacityChange(at_ns=S, relay="R", egress_capacity_bps_per_link=5_000),),
    ),
    "relay_peer_conn_down": (echo, True, (RelayPeerConnDown(at_ns=S, relay="R", source="a", target="b"),)),
}


ON_A_LIVE_PEER = {
    "peer_pause": (PeerPause(at_ns=2 * S, peer="b", duration_ns=S), PeerPause(at_ns=2 * S, peer="b", duration_ns=1)),
    "peer_slow": (
        PeerSlow(at_ns=2 * S, peer="b", factor_x100=300, duration_ns=S),
        PeerSlow(at_ns=2 * S, peer="b", factor_x100=100, duration_ns=S),
    ),
    "clock_offset": (ClockOffset(at_ns=2 * S, peer="b", offset_ns=5), ClockOffset(at_ns=2 * S, peer="b", offset_ns=0)),
    "clock_drift": (ClockDrift(at_ns=2 * S, peer="b", drift_ppm=900), ClockDrift(at_ns=2 * S, peer="b", drift_ppm=0)),
}
"""A mutation that changes calls of its peer, and one of the same kind that changes none."""

ALONE = (
    "peer_resurrect",
    "worker_exit",
    "process_exit",
    "process_signal",
    "stall",
    "disk_crash",
    "disk_full",
    "disk_sync_failure",
    "slow_disk",
    "disk_corruption",
)
"""Kinds with a test of their own."""
OF_SOCKETS = ("connection_reset", "connection_drop", "dns_failure", "dns_delay")
"""Kinds that tests/processes/test_wire.py counts."""
OF_SERVICES = ("operator_action", "upgrade")
"""Kinds that tests/services/workloads/test_statuses.py and tests/processes/executable/test_operators.py count."""
ELSEWHERE = (*ON_A_LIVE_PEER, *OF_SOCKETS, *OF_SERVICES, *ALONE)


def drawn(kind):
    """Return a case for a kind that has none: its simplest fault that lasts a second, among echo peers."""
    base = echo(BUSY)
    drawn = faults_of_kind(kind, faults(FAULTS[kind]), FaultState(base, kinds_of(base, KINDS)), S)
    return echo, False, (find(drawn, lambda fault: fault.duration_ns >= S),)


@pytest.mark.parametrize("kind", [kind for kind in FAULTS if kind not in ELSEWHERE])
def test_an_effect_is_counted_and_its_absence_is_not(kind):
    """The same mutation counts among peers that send, and counts nothing among silent ones, unless they lose memory."""
    base, via, mutations = WITH_EFFECT.get(kind) or drawn(kind)
    options = {"via": via} if via else {}
    assert counted(base(BUSY, **options), *mutations)[kind] > 0
    assert counted(base(SILENT, **options), *mutations)[kind] == (kind in ("restart", "peer_kill"))


def test_a_resurrection_counts_by_what_the_peer_does_afterwards():
    """A peer that was brought back acts again; one that was not acts no more, and a silent one cannot be seen to."""
    kill, back = PeerKill(at_ns=S, peer="b"), PeerResurrect(at_ns=2 * S, peer="b")
    assert counted(echo(BUSY), kill, back)["peer_resurrect"] > 0
    assert counted(echo(BUSY), kill)["peer_resurrect"] == 0
    assert counted(echo(SILENT), kill, back)["peer_resurrect"] == 0


@pytest.mark.parametrize(
    "fault",
    [
        DiskCrash(at_ns=S, peer="b", nth=3, duration_ns=S),
        DiskFull(at_ns=S, peer="b", duration_ns=S),
        DiskSyncFailure(at_ns=S, peer="b", duration_ns=S),
    ],
)
def test_a_fault_of_a_disk_counts_by_what_it_refuses(fault):
    """A host that changes nothing on its disk does not notice the fault."""
    storing, idle = (find(meshes(kind=kind, peers=2), lambda _: True) for kind in (StoringKind(), QuietKind()))
    assert counted(storing, fault)[kind_of(fault)] == 1
    assert counted(idle, fault)[kind_of(fault)] == 0


def test_a_peer_that_records_nothing_counts_as_resurrected():
    """Its messages show that it is back."""
    base = find(meshes(kind=QuietKind(), peers=2), lambda _: True)
    kill, back = PeerKill(at_ns=S, peer="b"), PeerResurrect(at_ns=2 * S, peer="b")
    assert counted(base, kill, back)["peer_resurrect"] == 1


def test_only_the_heal_that_ends_a_partition_counts():
    """A counter is the number of faults with an effect, not that of messages."""
    cuts = (CUT, msgspec.structs.replace(CUT, at_ns=CUT.at_ns + 1))
    heals = tuple(Heal(at_ns=CUT.at_ns + later * S) for later in (1, 2, 3))
    seen = counted(echo(BUSY), *cuts, *heals)
    assert (seen["partition"], seen["heal"]) == (2, 1)


@pytest.mark.parametrize("fault", [ProcessExit(at_ns=2 * S, peer="b"), ProcessSignal(at_ns=2 * S, peer="b")])
def test_the_end_of_a_process_counts_by_the_host_call(fault):
    """The host records that it heard of it; a dead one never does."""
    base, kind = find(meshes(kind=StreamKind()), lambda _: True), kind_of(fault)
    assert counted(base, fault)[kind] > 0
    assert counted(base, PeerKill(at_ns=S, peer="b"), fault)[kind] == 0


def test_a_worker_exit_counts_by_the_host_call():
    """The exit of a running stage leaves records; one that is aimed at a dead stage is never delivered."""
    leave = WorkerExit(at_ns=2 * S, peer="b", reason="done")
    assert counted(stage({}), leave)["worker_exit"] > 0
    assert counted(stage({}), PeerKill(at_ns=S, peer="b"), leave)["worker_exit"] == 0


@pytest.mark.parametrize("kind", ON_A_LIVE_PEER)
def test_a_fault_of_the_process_counts_by_the_host_calls(kind):
    """A tick that did not come, a wrong time in a call, an envelope; not if the peer is dead or the fault is nothing."""
    base = find(meshes(kind=StreamKind()), lambda _: True)
    fault, nothing = ON_A_LIVE_PEER[kind]
    assert counted(base, fault)[kind] > 0
    assert counted(base, nothing)[kind] == 0
    assert counted(base, PeerKill(at_ns=S, peer="b"), fault)[kind] == 0


def test_slowness_of_a_swim_member_counts_by_late_receipts():
    """Messages that wait for their turn are seen; at full pace, or after a pause alone, none is late."""
    config = {"probe_interval_ns": S, "suspicion_timeout_ns": 5 * S}
    base = find(meshes(kind="swim", initial_state="alive", config=config), lambda _: True)
    pause = PeerPause(at_ns=2 * S, peer="b", duration_ns=2 * S)
    crawl = PeerSlow(at_ns=2 * S, peer="b", factor_x100=300, duration_ns=3 * S)
    assert counted(base, crawl)["peer_slow"] > 0
    assert counted(base, PeerSlow(at_ns=2 * S, peer="b", factor_x100=90, duration_ns=3 * S), pause)["peer_slow"] == 0


def test_a_fault_outside_its_links_or_its_time_does_not_count():
    """A burst on a link without losses, and one that is over before anything is sent on it, are not its doing."""
    burst = DuplicateBurst(at_ns=S, links=AB, prob_ppm=0, duration_ns=S)
    assert counted(echo(BUSY), burst)["duplicate_burst"] == 0
    copies = DuplicateBurst(at_ns=S, links=AB, prob_ppm=1_000_000, duration_ns=S)
    lost = LossBurst(at_ns=S, links=AB, prob_ppm=1_000_000, duration_ns=S)
    assert counted(echo(BUSY), copies, lost)["duplicate_burst"] == 0
    burst = LossBurst(at_ns=S, links=AB, prob_ppm=0, duration_ns=S)
    assert counted(echo(BUSY), burst)["loss_burst"] == 0
    late = LossBurst(at_ns=S, links=AB, prob_ppm=1_000_000, duration_ns=1)
    assert counted(echo(BUSY), late)["loss_burst"] == 0


def test_drops_and_events_are_counted_by_name():
    """Reasons of drops, event kinds, and preconditions of verdicts have counters of their own."""
    seen = counted(echo(BUSY), CUT)
    assert seen["drop:partitioned"] == seen["event:DropOnSend"] > 0
    assert seen["event:EchoReceived"] > 0
    assert not any(value == 0 for value in seen.values())


@pytest.mark.parametrize(
    "name", ["partition", "precondition:event_count", "event:Anything", "drop:lossy", "transition:x"]
)
def test_names_of_counters(name):
    """Fixed names, and open ones for what host kinds bring."""
    check_counter(name, file="f", field="x")


@pytest.mark.parametrize("name", ["partitions", "event:", "precondition:flap", ""])
def test_an_unknown_counter_names_the_choices(name):
    """Bad input: one error, every fixed name in it."""
    with pytest.raises(InputError) as caught:
        check_counter(name, file="f.toml", field="line 3")
    assert "file: f.toml\nfield: line 3\nrule: unknown counter" in str(caught.value)
    assert all(known in str(caught.value) for known in fixed_counters())


def test_the_observer_is_there_when_it_is_needed():
    """Only faults that show in delays cost a call a delivery."""
    assert needs_observer(["latency_spike"])
    assert needs_observer(["duplicate_burst"])
    assert needs_observer(["peer_kill", "heal"])
    assert not needs_observer(["partition", "peer_kill", "loss_burst"])


class Vacuous(SimulationMachine):
    """Carries an assertion whose precondition never fires: nobody sends such a message."""

    scenarios = meshes(peers=1, config={"targets": [], "records": False})
    faults = faults(PeerKill, LossBurst)
    assertions = (MessageSizeBounded(message_kind="Ping", max_bytes=1),)
    step_ms = ints(100, 200)
    max_duration_ms = 500
    max_examples = 5


def test_a_vacuous_property_is_noticed():
    """An assertion that never judged anything is an error, one that often did not is mentioned; so are faults without effect."""
    stats, error = explore(Vacuous)
    assert error is None
    assert dict(stats.counts.outcomes) == {"Inconclusive": 5}
    assert "every verdict of message_size_bounded(message_kind=Ping) is Inconclusive" in " ".join(
        describe_missed_goals(stats.goals)
    )
    lines = describe_missed_counters(
        (*Vacuous.faults.kinds, "precondition:event_count"), stats.counters, {*Vacuous.faults.kinds}
    )
    assert lines == ["no peer_kill or loss_burst had an effect, every verdict of event_count is Inconclusive"]
    lines = describe_missed_counters(Vacuous.faults.kinds, stats.counters, {"loss_burst"})
    assert lines == ["no loss_burst had an effect, the search never tried peer_kill"]


@pytest.mark.parametrize(
    ("decided", "inconclusive", "mentioned"), [(0, 0, False), (9, 1, False), (89, 11, True), (1, 99, True)]
)
def test_many_examples_without_a_verdict_are_mentioned(decided, inconclusive, mentioned):
    """Faults may end an example before it is decided."""
    stats = SearchResult()
    stats.counters.update(
        {"precondition:my.checks:one_holder": decided, "inconclusive:my.checks:one_holder": inconclusive}
    )
    stats.counters = +stats.counters
    stats.counters["precondition:event_count"] = 100
    stats.goals[Goal(GoalKind.REASON, "my.checks:one_holder", "no lease")] = True
    text = f"{inconclusive} of {decided + inconclusive} verdicts of my.checks:one_holder are Inconclusive: no lease"
    stats.is_finished = True
    lines = result_record(stats).warnings
    assert [line.startswith(text) for line in lines] == [True] * mentioned


class LosesPower(SimulationMachine):
    """A loss of power kills the peer, and it comes back."""

    scenarios = meshes(StoringKind(), peers=2)
    faults = faults(DiskCrash)
    max_duration_ms = 2_000
    quiet_ms = 500
    max_examples = 10


@pytest.mark.slow
def test_a_fault_counts_once():
    """The kill and the resurrection of a peer without power are no faults of their own."""
    stats, error = explore(LosesPower)
    assert error is None
    assert stats.counters["disk_crash"]
    assert not stats.counters["peer_kill"]
    assert list(result_record(stats).faults) == ["disk_crash"]


def test_the_table_cuts_off_nothing():
    result = SearchResult("p[red]")
    result.counters.update(partition=3)
    total = result_record(result)
    shown = "\n".join(table([total]))
    assert "p[red]" in shown
    assert "partition 3" in shown
    assert "\x1b" not in shown
    total.name, total.faults = "test_" + "long" * 15, {"connection_reset": 17}
    assert "connection_reset 17" in table([total])[1]
