"""Tests that kill a service during its shutdown, or return before it is over."""

import time

import simharness as sim
from tests.services.apps.cases import counter

HUNG = sim.system(api=counter(env={"DRAIN_SECONDS": 10**6}))
HUNG_WITH_GRACE = sim.system(api=counter(env={"DRAIN_SECONDS": 10**6}, stop_grace_seconds=100))
SLOW = sim.system(api=counter(env={"DRAIN_SECONDS": 15}))


def restart_in_a_block(world):
    with world.faults(sim.fault.ProcessSignal):
        time.sleep(1)
        world.restart("api", down_seconds=2)


def stop_and_kill(world, grace_ns=None):
    world.inject(sim.fault.ProcessSignal(peer="api", grace_ns=grace_ns))
    time.sleep(20)
    world.kill("api")


@sim.test(HUNG)
def restarts_hung(world):
    restart_in_a_block(world)


@sim.test(HUNG_WITH_GRACE)
def restarts_hung_with_grace(world):
    restart_in_a_block(world)


@sim.test(SLOW)
def restarts_slow(world):
    restart_in_a_block(world)


@sim.test(HUNG)
def kills_hung(world):
    stop_and_kill(world)


@sim.test(HUNG)
def kills_hung_with_grace(world):
    stop_and_kill(world, grace_ns=30 * sim.NS_PER_S)


@sim.test(SLOW)
def kills_slow(world):
    stop_and_kill(world)


@sim.test(HUNG)
def leaves_hung(world):
    world.inject(sim.fault.ProcessSignal(peer="api"))


@sim.test(SLOW)
def leaves_slow(world):
    world.inject(sim.fault.ProcessSignal(peer="api"))
