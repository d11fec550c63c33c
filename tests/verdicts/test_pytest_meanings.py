"""Markers, fixtures, soft assertions and checkers mean in a simulated test what they mean elsewhere."""

import json
from pathlib import Path
from xml.etree import ElementTree as ET

import msgspec
import pytest

from simharness.search.verdict_failure import raised_in
from simharness.simulator.engine.records import EventRecord
from simharness.support.raised import Raised
from tests.stateful.running import project, run_pytest

_TESTS = """
import threading
import pytest
from hypothesis import strategies as st
from hypothesis.stateful import invariant
import simharness as sim
import soft

system = sim.system(test={"faults": False})
simulated, xfail = sim.test(system), pytest.mark.xfail
class Late(TimeoutError): pass

@xfail(raises=pytest.RaisesExc(AssertionError, match="lost"))
@simulated
def test_nothing_is_lost(): assert False, "booked twice"

@xfail(raises=(KeyError, TimeoutError), reason="late")
@xfail(False, raises=KeyError, reason="never")
@simulated
def test_subclass(): raise Late

@xfail(raises=AssertionError)
@simulated
def test_typo(): typo

def verify(found): assert not found

@pytest.fixture
def problems():
    found = []
    yield found
    assert not found

@pytest.fixture
def finalized(request): request.addfinalizer(lambda: verify([]))

@pytest.fixture
def cleaned():
    assert system
    yield (items := [])
    items.clear()

@simulated
def test_teardown(problems): problems.append("lost")

@pytest.mark.usefixtures("finalized")
@simulated
def test_finalizer(): pass

def test_plain(problems): soft.expect(True)

def helper(): soft.expect(False)

@simulated
def test_soft(): helper()

@sim.test(system, count=st.integers(0, 3))
def test_sometimes_empty(count, cleaned): assert sim.total_set(range(count), range(count))

@simulated
def test_always_empty(): assert sim.total_set([], []).outcome != "Fail"

@simulated
def test_waits(world):
    sent = iter([[], [1], [], [2], [1]])
    world.eventually(lambda: sim.total_set(items := next(sent), items))
    def both():
        first, second = sim.total_set(items := next(sent), [1][:len(items)]), sim.total_set([1], [1])
        assert first and second
        return True
    world.eventually(both)

@simulated
def test_printed(): threading.Timer(1, lambda: print(sim.total_queue([1], [1]))).start()

class Host:
    def __init__(self, context): pass
    def start(self, now_ns): return []
    def recv(self, message, now_ns): return []

KIND = sim.JsonKind("test_all:KIND", Host)

class Base(sim.SimulationMachine):
    scenarios, faults, max_duration_ms = sim.meshes(KIND, peers=1), sim.faults(sim.fault.Restart), 100

class Dropped(Base):
    @invariant()
    def holds(self): sim.unique_per_key([], key=str, value=str)

@xfail(raises=Late, reason="late")
class Raises(Base):
    @invariant()
    def holds(self): raise Late
"""
_OUTCOMES = {
    "test_nothing_is_lost": ("failure", "booked twice"),
    "test_subclass": ("skipped", "late"),
    "test_typo": ("failure", "NameError"),
    "test_teardown": ("error", "problems checks at teardown"),
    "test_finalizer": ("error", "finalized checks at teardown"),
    "test_plain": None,
    "test_soft": ("failure", "uses pytest-soft"),
    "test_sometimes_empty": None,
    "test_always_empty": ("failure", "every example was rejected"),
    "test_waits": None,
    "test_printed": ("failure", "nothing reads the result of the checker at test_all.py"),
    "Dropped": ("failure", "nothing reads"),
    "Raises": ("skipped", "late"),
}
_QUICK = ["test_subclass", "test_soft", "test_printed", "Dropped", "Raises"]
_OTHERS = [name for name in _OUTCOMES if name not in _QUICK]


@pytest.mark.slow
@pytest.mark.parametrize("names", [_QUICK, pytest.param(_OTHERS, marks=pytest.mark.nightly)], ids=["quick", "others"])
def test_each_test_has_its_outcome(tmp_path: Path, names: list[str]) -> None:
    project(tmp_path, test_all=_TESTS, soft="def expect(value): pass\ndef pytest_runtest_makereport(): pass")
    (metadata := tmp_path / "pytest_soft-1.dist-info").mkdir()
    metadata.joinpath("METADATA").write_text("Name: pytest-soft\nVersion: 1\nRequires-Dist: pytest>=7\n")
    metadata.joinpath("entry_points.txt").write_text("[pytest11]\nsoft = soft\n")
    options = ("--sim-examples=2", "--sim-shrink-seconds=0", "--sim-jobs=1", "--hypothesis-seed=1")
    output = run_pytest(tmp_path, *options, "-k", " or ".join(names), "--junitxml=out.xml").stdout
    cases = list(ET.parse(tmp_path / "out.xml").iter("testcase"))  # noqa: S314  # pytest has written it
    for name in names:
        wanted = _OUTCOMES[name]
        (case,) = [case for case in cases if name in f"{case.get('classname')} {case.get('name')}"]
        found = [(item.tag, item.get("message", "")) for item in case if item.tag != "properties"]
        assert [tag for tag, _ in found] == ([wanted[0]] if wanted else []), f"{name}\n{output}"
        assert wanted is None or wanted[1] in found[0][1], f"{name}\n{output}"


@pytest.mark.parametrize(
    "error",
    [
        KeyError("key"),
        OSError(111, "refused"),
        json.JSONDecodeError("bad", "", 0),
        pytest.fail.Exception("key"),
        ExceptionGroup("tasks", [KeyError("key")]),
    ],
    ids=repr,
)
def test_a_stand_in_matches_as_its_exception_does(error: BaseException) -> None:
    error.add_note("a note")
    stand_in = msgspec.json.decode(json.dumps(Raised.of(error).as_table()), type=Raised).stand_in()
    for raises in (
        *map(pytest.RaisesExc, (Exception, ValueError, ConnectionError, AssertionError, pytest.fail.Exception)),
        *(pytest.RaisesExc(match=pattern) for pattern in ("^'key'", "^key", "a note", "KeyError")),
        pytest.RaisesExc(OSError, check=lambda error: error.errno == 111),
        pytest.RaisesExc(check=lambda error: error.args == ("key",)),
        pytest.RaisesGroup(LookupError, match="^tasks"),
        pytest.RaisesGroup(ValueError),
    ):
        assert raises.matches(stand_in) == raises.matches(error), raises


def test_a_marker_can_tell_two_panics_apart() -> None:
    event = {"error": "db ended with exit status 2", "crash": "panic: no local ID"}
    stand_in = raised_in(EventRecord(0, 0, "db", "executable", event)).stand_in()
    assert [pytest.RaisesExc(match=text).matches(stand_in) for text in ("no local ID", "no quorum")] == [True, False]
