"""Test functions whose bugs need a fault at one site. The tests beside this folder run them."""

import socket
import time
from contextlib import suppress

from hypothesis import Phase, seed, settings
from hypothesis import strategies as st

import simharness as sim
from tests.services.apps.seats import ask

_SERVER = sim.service("python -m tests.services.apps.seats", ready=80)
_NO_STALLS = {"faults": False}
STORE = sim.system(store=_SERVER, test=_NO_STALLS)
SHOP = sim.system(store=_SERVER, api=_SERVER, test=_NO_STALLS)


@seed(0)
@settings(max_examples=13)
@sim.test(STORE, reads=st.integers(1, 3))
def reads_again(world, reads):
    with world.faults():
        for _ in range(reads):
            assert world.retry(ask, "store", "READ") == 0


@seed(0)
@settings(max_examples=8)
@sim.test(SHOP)
def sells_two_seats(world):
    def buy(delay_seconds):
        time.sleep(delay_seconds)
        world.retry(ask, "api", "SELL")

    with world.faults(sim.fault.ConnectionDrop, services="store"):
        world.concurrently(buy, [0, 0.2])
    assert ask("store", "READ") == 2


@seed(0)
@settings(max_examples=20, print_blob=True)
@sim.test(STORE)
def recovers_only_once(world):
    with world.faults(sim.fault.ConnectionReset):
        try:
            ask("store", "READ")
        except OSError:
            ask("store", "RESUME")


@seed(0)
@settings(max_examples=60)
@sim.test(STORE, orders=st.integers(1, 6))
def counts_in_two_threads(world, orders):
    with world.faults(sim.fault.Stall):
        for _ in range(orders):
            world.concurrently(ask, [("store", "COUNT")] * 2)
    assert ask("store", "READ") == 2 * orders


_SLOW_TO_STOP = sim.service("python -m tests.services.apps.slow_to_stop", ready="ready", after="store", replicas=2)


@seed(0)
@settings(max_examples=9)
@sim.test(sim.system(store=_SERVER, worker=_SLOW_TO_STOP, test=_NO_STALLS))
def stops_gracefully(world):
    with world.faults(sim.fault.ProcessSignal, services="worker"):
        time.sleep(0.3)


@seed(0)
@settings(max_examples=8)
@sim.test(STORE)
def repeats_only_its_last_write(world):
    with world.faults(sim.fault.ConnectionReset):
        for _ in range(11):
            with suppress(OSError):
                ask("store", "COUNT")
        world.retry(ask, "store", "COUNT")
    assert ask("store", "READ") <= 12


@seed(0)
@settings(max_examples=30, phases=[Phase.generate])
@sim.test(STORE)
def has_two_bugs(world):
    with world.faults(sim.fault.ConnectionReset):
        assert world.retry(ask, "store", "COUNT") == 1
        ask("store", "READ")


def _careless(flaw, **options):
    return sim.service(f"python -m tests.services.apps.careless {flaw}", **options)


@sim.test(sim.system(store=_SERVER, worker=_careless("acknowledges_before_it_syncs", after="store", power_loss=True)))
def keeps_its_job(world):
    with world.faults(services="worker"):
        time.sleep(1)


@sim.test(sim.system(worker=_careless("sends_two_datagrams")))
def gets_both_datagrams(world):
    with socket.socket(type=socket.SOCK_DGRAM) as channel, world.faults():
        channel.bind(("", 9))
        assert channel.recv(9) != channel.recv(9), "debited twice"


@sim.test(sim.system(store=_careless("ignores_sigterm", ready=80, ready_seconds=3, stop_grace_seconds=10)))
def ends_its_block_at_once(world):
    with world.faults(linger_seconds=0):
        ask("store", "READ")


@sim.test(sim.system(store=_SERVER, worker=_careless("retries_late", after="store")))
def counts_its_job_once(world):
    with world.faults(sim.fault.ConnectionReset):
        time.sleep(1)
    assert ask("store", "READ") <= 1, "counted twice"
