"""Test functions that inject faults by hand. `test_inject.py` runs them."""

import time

import pytest
from hypothesis import example
from hypothesis import strategies as st

import simharness as sim
from tests.services.apps.cases import counter, fails, get

S = 10**9
fault = sim.fault
PAIR = sim.system(api=counter(replicas=2), once=counter(restart="no"))


def link(source, target):
    return (sim.scenario.LinkRef(source=source, target=target),)


def boots(world, name):
    return world.logs(name).count("booting")


@sim.test(PAIR)
def passes_with_a_service_as_all_replicas(world):
    world.inject(fault.RelayBuffer(links=link("api", "test"), floor_ns=S // 4, duration_ns=5 * S))
    for host in ("api-1", "api-2"):
        began = time.monotonic()
        get(host=host)
        assert time.monotonic() - began > 0.5
    world.inject(fault.OneWayCut(at_ns=0, peers_a=["api"], peers_b=["test"]))
    assert fails(host="api-1") and fails(host="api-2") and not fails(host="once")
    world.inject(fault.Heal())
    with world.faults(), pytest.raises(sim.errors.InputError, match="cannot overlap"):
        world.inject(fault.OneWayCut(peers_a=("api",), peers_b=("test",)))


@sim.test(PAIR)
def passes_with_peers_that_stay_off(world):
    world.inject(fault.PeerKill(peer="api-1"))
    world.inject(fault.ProcessSignal(peer="api-2"))
    world.inject(fault.ProcessExit(peer="once"))
    with world.faults():  # its end does not wait for them
        time.sleep(3)
    assert fails(host="api-1") and fails(host="api-2") and fails(host="once")
    world.start("once")
    with world.faults(linger_seconds=0):  # its end waits for the last replica
        world.inject(fault.Restart(peers=("api",), down_ns=S, gap_ns=70 * S))
    assert (boots(world, "api-1"), boots(world, "api-2"), boots(world, "once")) == (2, 2, 2)


@sim.test(PAIR)
def passes_with_a_crash_and_the_restart_policy(world):
    world.inject(fault.ProcessExit(peer="api-1"))
    assert fails(host="api-1")
    world.retry(get, host="api-1")


MISTAKES = [
    (fault.Heal, r"not its class; write `sim.fault.Heal\(...\)`"),
    (fault.GiveCommand(peer="once", call="put"), "not a GiveCommand"),
    (fault.Triggered(after=fault.After(event="Added"), mutation=fault.Heal()), "not a Triggered"),
    (fault.Heal(at_ns=S), r"Heal.at_ns\): the fault begins now"),
    (fault.PeerKill(peer="api-3"), "no such service; choose from api, once"),
    (fault.PeerKill(peer="test"), "name a service"),
    (fault.Restart(peers=("once", "test"), down_ns=S), "name a service"),
    (fault.PeerPause(peer="api", duration_ns=0), "must be positive"),
    (fault.PeerResurrect(peer="api", preserve_state=True), "cannot keep its memory"),
    (fault.LossBurst(links=link("api", "db"), prob_ppm=1, duration_ns=S), "no such service"),
    (fault.LossBurst(links=link("once", "once"), prob_ppm=1, duration_ns=S), "hits nothing"),
    (fault.Partition(peers_a=("api",), peers_b=("api-1",)), "hits nothing"),
    (fault.ConnectionReset(peer="once", other="api"), "choose from api-1, api-2"),
    (fault.RelayKill(relay="R"), "undeclared relay"),
    (fault.WorkerExit(peer="once", reason=""), "accepts no worker_exit"),
    (fault.Stall(peer="api", duration_ns=S, delay_ns=S), "give either `prob_ppm`"),
    (fault.ClockOffset(peer="api", offset_ns=-1_000 * S), "a time before 0"),
]


@sim.test(PAIR)
def refuses_mistakes(world):
    for mistake, message in MISTAKES:
        with pytest.raises(sim.errors.InputError, match=message):
            world.inject(mistake)


@sim.test(PAIR)
def stalls_and_restarts(world):
    world.inject(fault.Stall(peer="api-1", duration_ns=S, delay_ns=S // 100, prob_ppm=10**6))
    world.retry(get, host="api-1")
    world.inject(fault.Restart(peers=("api-2",), down_ns=S // 10))
    world.restart("once")
    world.inject(fault.MessageLoss(message_kind="misspelt", duration_ns=S))


@sim.test(PAIR)
def names_faults_without_effect(world):
    world.inject(fault.MessageLoss(message_kind="misspelt", duration_ns=S))
    with world.faults(fault.Restart, fault.DiskFull, services="api", outage_seconds=1):
        world.retry(get, host="api-1")


@example(host="api-2")
@sim.test(PAIR, host=st.just("api-1"))
def has_an_example(world, host):
    with world.faults(fault.Restart, fault.DiskFull, services="api", outage_seconds=1):
        world.retry(get, host=host)


@sim.test(PAIR)
def repeats_the_faults_of_its_block(world):
    time.sleep(1)  # until the probes of the startup have closed their connections
    with world.faults(services="api"):
        get(host="api-1")
    world.inject(fault.LatencySpike(links=link("api-2", "test"), factor_x100=200, duration_ns=S))
    get(host="api-2")
    world.partition("api-2", "test")
    assert fails(host="api-2")
    world.inject(fault.ProcessExit(peer="api-2"))


@sim.test(PAIR)
def moves_a_clock(world):
    for offset_ns in (-S // 2, 0):
        time.sleep(1)
        world.inject(fault.ClockOffset(peer="once", offset_ns=offset_ns))
