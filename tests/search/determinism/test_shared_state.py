"""State outside the instance of a host fails a property. Constants and caches do not."""

import sys

import pytest

from simharness.search.determinism.shared_state import shared_state
from simharness.simulator.engine.execution import DEFAULT_LIMITS
from simharness.simulator.plugins.registry import Kinds
from tests.cli.support import command
from tests.search.determinism.test_process_comparison import _PROPERTY, SWEEP, run
from tests.stateful.running import project, pytest_command

_HOST = """
import dataclasses, functools, itertools, logging, pickle, random
import simharness as sim
import state_helper

LIMITS, MEMO, SEEN, IDS, RNG, total = {{"a": 1}}, {{}}, [], itertools.count(), random.Random(0), 0

@dataclasses.dataclass
class Entry:
    number: int

@functools.cache
def square(number):
    return number * number

@functools.cache
def store():
    return []

def grown(items):
    items.append(0)
    return len(items)

def with_default(items=[]):
    return grown(items)

def counted():
    global total
    total += 1
    return total

def through_disk(disk):
    from imported_late import Late
    sim.host.write_atomically(disk, "entry", pickle.dumps((Entry(1), Late())))
    return [isinstance(*pair) for pair in zip(pickle.loads(disk.read("entry")), (Entry, Late))]

class Node:
    log, by_peer = [], {{}}

    def __init__(self, context):
        self.context, self.own = context, []
        self.other = next(peer.id for peer in context.peers if peer.id != context.host_id)

    def tick(self, now_ns):
        yield sim.host.RecordEvent({{"kind": "Right", "value": {value}}})
        yield sim.host.Send(self.other, [1])

    def recv(self, message, now_ns):
        if not isinstance(message, sim.host.Received):
            return []
        return [sim.host.RecordEvent({{"kind": "Got", "message": message.message}})]

NODE = sim.JsonKind("picking:NODE", Node, event_kinds=["Wrong", "Right", "Got"])
"""
_SCENARIO = """
name = "state"
seed = 1
duration_ns = 500_000_000
peers = [{ id = "a", kind = "picking:NODE" }, { id = "b", kind = "picking:NODE" }]
meshes = [{}]
"""


def write(folder, value):
    files = {"state_helper": "DATA = []", "imported_late": "class Late: pass", "test_pick": _PROPERTY}
    return project(folder, picking=_HOST.format(value=value), **files)


@pytest.fixture
def lines_for(tmp_path, monkeypatch):
    """Return a function that checks a host which records an expression at each tick."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])

    def check(value):
        write(tmp_path, value)
        return shared_state(_SCENARIO, Kinds, DEFAULT_LIMITS)

    return check


@pytest.mark.parametrize(
    ("value", "named"),
    [
        ("grown(self.log)", "picking.Node.log"),
        ("grown(self.by_peer.setdefault(self.id, []))", "picking.Node.by_peer"),
        ("grown(SEEN)", "picking.SEEN"),
        ("grown(state_helper.DATA)", "state_helper.DATA"),
        ("counted()", "picking.total"),
        ("next(IDS)", "picking.IDS"),
        ("with_default()", "a default argument of picking.with_default"),
        ("grown(store())", "outside its instance"),
        ("RNG.randrange(1000)", "outside its instance"),
    ],
)
def test_shared_state_is_found(lines_for, value, named):
    """A table by peer shows only after a restart, which the scenario does not have. Plain variables are named."""
    assert lines_for(value)[0].endswith(named)


@pytest.mark.parametrize(
    "value",
    [
        "grown(self.own)",
        "LIMITS['a']",
        "square(now_ns)",
        "MEMO.setdefault(now_ns, now_ns * 2)",
        "SEEN.append(now_ns)",
        "logging.getLogger('node').debug('tick')",
        "through_disk(self.context.disk)",
    ],
)
def test_constants_caches_and_pickles_pass(lines_for, value):
    """They change no event."""
    assert lines_for(value) == ()


@pytest.mark.slow
@pytest.mark.parametrize("words", [command(*SWEEP), pytest_command()], ids=["sweep", "pytest"])
@pytest.mark.parametrize("value", ["grown(self.log) > self.context.instance", "grown(self.log)"])
def test_a_command_fails_although_every_assertion_passes(tmp_path, words, value):
    """With the first value, two runs in one process agree. With the second they differ, and the report has the cause."""
    done = run(words, write(tmp_path, value))
    assert done.returncode == 1, done.stdout
    assert "the run has changed picking.Node.log" in done.stdout
