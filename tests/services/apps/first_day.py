"""Service tests with the mistakes that new users make."""

import time

import simharness as sim
from tests.services.apps.cases import ONE, counter, get


def system_with(**options):
    return sim.system(api=counter(ready_seconds=2, **options))


@sim.test(system_with(ready=8080))
def wrong_port(world):
    pass


@sim.test(system_with(address="127.0.0.1"))
def loopback(world):
    pass


@sim.test(system_with(address="127.0.0.1", executable=True))
def loopback_of_an_executable(world):
    pass


@sim.test(ONE)
def localhost(world):
    get(host="localhost")


@sim.test(system_with(executable=True))
def localhost_of_an_executable(world):
    get(host="localhost")


@sim.test(ONE)
def localhost_at_an_unused_port(world):
    get(host="localhost:81")


@sim.test(ONE)
def adds_twice(world):
    with world.faults(sim.fault.ConnectionReset):
        world.retry(get, "add")
    time.sleep(3)
    assert get()["count"] == 1


@sim.test(ONE)
def kills_by_hand(world):
    world.kill("api")
    get()
