"""Each way to write a test, passing and failing. The name of a test says which. `test_beside_plugins.py` runs a copy."""

import asyncio
import random
import time
import uuid

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import initialize

import simharness as sim

FEW = settings(max_examples=2, phases=[Phase.generate])


class Echo:
    def __init__(self, context):
        pass

    def recv(self, message, now_ns):
        if isinstance(message, sim.host.Command):
            yield sim.host.Answer(message.id, message.argument)


KIND = sim.JsonKind("test_ways:KIND", Echo)


@FEW
class _Passes(sim.SimulationMachine):
    scenarios = sim.meshes(KIND, peers=1)
    max_duration_ms, max_steps = 400, 3
    _wanted = 1

    @initialize()  # so it runs in each example, and the verdict does not depend on their number
    def echo(self):
        assert self.call("a", "echo", argument=1).result == self._wanted


class BarePasses(_Passes):
    pass


class BareFails(_Passes):
    _wanted = 2


TestCasePasses = type("CasePasses", (_Passes,), {}).TestCase
TestCaseFails = type("CaseFails", (_Passes,), {"_wanted": 2}).TestCase


def test_function_passes():
    type("FunctionPasses", (_Passes,), {}).TestCase().runTest()


def test_function_fails():
    type("FunctionFails", (_Passes,), {"_wanted": 2}).TestCase().runTest()


@pytest.mark.parametrize("peers", [1, 2], ids=["passes", "fails"])
@FEW
@given(scenario=sim.strategies.scenarios(_Passes))
def test_given(scenario, peers):
    assert len(sim.simulate(scenario).scenario.peers) == peers


PROGRAM = sim.system(api=sim.service("python -m greeter", ready=80))
EXECUTABLE = sim.system(api=sim.service("python -m greeter", ready=80, executable=True))
ONCE = settings(max_examples=1, phases=[Phase.generate])


async def greet(wanted):
    reader, writer = await asyncio.open_connection("api", 80)
    line = await reader.readline()
    writer.close()
    print(line, time.time(), random.random(), uuid.uuid4())  # the digest of the run has the output
    assert line.startswith(wanted)


@pytest.mark.parametrize("wanted", [b"hello", b"bye"], ids=["passes", "fails"])
@ONCE
@sim.test(PROGRAM)
def test_program(world, wanted):
    asyncio.run(greet(wanted))


@pytest.mark.parametrize("wanted", [b"hello", b"bye"], ids=["passes", "fails"])
@pytest.mark.asyncio
@ONCE
@sim.test(PROGRAM)
async def test_async_program(world, wanted):
    await greet(wanted)


@ONCE
@sim.test(EXECUTABLE)
def test_executable_passes(world):
    asyncio.run(greet(b"hello"))


@ONCE
@sim.test(EXECUTABLE)
@pytest.mark.anyio
async def test_async_executable_fails(world):
    await greet(b"bye")
