"""A user's `ServiceFault` runs in the test peer. The search draws, saves and shrinks it."""

import shutil
from pathlib import Path

import pytest

import simharness as sim
from simharness.processes.outages import Outages
from simharness.processes.shared.program_events import Symptom
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario_files.loader import loads
from tests.cli.support import run_process
from tests.documents import ROOT
from tests.processes.executable.support import needs
from tests.stateful.running import project, run_pytest

SERVER = """
from http.server import BaseHTTPRequestHandler, HTTPServer

class Handler(BaseHTTPRequestHandler):
    flushes = 0

    def do_GET(self):
        Handler.flushes += self.path == "/flush"
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"%d" % Handler.flushes)

HTTPServer(("", 80), Handler).serve_forever()
"""
TESTS = """
import contextlib
import time
from urllib.request import urlopen

import simharness as sim

system = sim.system(api=sim.service("python server.py", ready=80))

class Flush(sim.fault.ServiceFault):
    times: int
    drawn_from = {"times": (1, 2, 5, 9)}

    def apply(self, world):
        for _ in range(self.times):
            urlopen(f"http://{self.peer}/flush").read()

class Look(sim.fault.ServiceFault):
    def apply(self, world):
        urlopen(f"http://{self.peer}/").read()

class Raises(sim.fault.ServiceFault):
    def apply(self, world):
        raise KeyError("in the fault")

class Wrong(sim.fault.ServiceFault):
    share: float = 0.5

    def apply(self, world): ...

class Steps(Look):
    def steps(self):
        return []

def work(block):
    with block:
        for _ in range(3):
            urlopen("http://api/").read()
            time.sleep(0.1)
    return int(urlopen("http://api/").read())

@sim.test(system)
def test_search(world):
    assert work(world.faults(Flush, Look)) < 5

@sim.test(system)
def test_by_hand(world):
    world.inject(Flush(peer="api", times=2))
    assert urlopen("http://api/").read() == b"2"

@sim.test(system)
def test_raises(world):
    work(world.faults(Raises))

@sim.test(system)
def test_caught(world):
    with contextlib.suppress(KeyError):
        work(world.faults(Raises))

@sim.test(system)
def test_steps(world):
    work(world.faults(Steps))

@sim.test(system)
def test_wrong(world):
    work(world.faults(Wrong))
"""
OPTIONS = ("--hypothesis-seed=1", "--sim-jobs=2")


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    project(tmp_path).joinpath("tests").mkdir()
    tmp_path.joinpath("tests/server.py").write_text(SERVER)
    tmp_path.joinpath("tests/test_api.py").write_text(TESTS)
    return tmp_path


@pytest.mark.slow
def test_a_search_draws_shrinks_and_saves_the_fault(folder: Path) -> None:
    output = run_pytest(folder, "-k", "test_search", *OPTIONS).stdout
    assert "flush: times" in output, output
    (file,) = folder.glob(".simharness/failures/*/scenario.toml")
    text = file.read_text()
    assert 'kind = "tests/test_api.py:Flush"' in text
    assert 'kind = "tests/test_api.py:Look"' not in text
    assert "times = 9" not in text
    assert run_process(folder, "run", str(file), "--out", "again").returncode == 1
    assert run_process(folder, "eval", "again").returncode == 1

    # Without the class in its block, the file is refused, and the known failure is gone.
    folder.joinpath("tests/test_api.py").write_text(TESTS.replace("faults(Flush, Look)", "faults(Look)"))
    refused = run_process(folder, "run", str(file))
    assert "has not passed this class to `world.faults`" in refused.stdout + refused.stderr
    again = run_pytest(folder, "-k", "test_search", "--sim-examples=4", *OPTIONS)
    assert again.returncode == 0, again.stdout


@pytest.mark.slow
def test_a_fault_by_hand_and_mistakes(folder: Path) -> None:
    output = run_pytest(folder, "-k", "not test_search", "--sim-examples=4", "--sim-shrink-seconds=0", *OPTIONS).stdout
    assert "4 failed, 1 passed" in output, output
    assert "KeyError: 'in the fault'" in output
    assert "Steps: cannot define `steps`" in output
    assert "Wrong: a scenario file cannot hold the field `share`" in output


OVERLAPPING_TESTS = """
import time
from urllib.request import urlopen

import simharness as sim

system = sim.system(api=sim.service("python server.py", ready=80))

class Look(sim.fault.ServiceFault):
    is_idle: bool = True
    masked_in_events: str = "0x7fffffffe000"

    def apply(self, world):
        time.sleep(10 if self.is_idle else 1)
        return not self.is_idle

@sim.test(system)
def test_overlap(world):
    with world.faults(Look, sim.fault.Restart):
        time.sleep(2)
        world.inject(Look(peer="api", is_idle=False))
        world.eventually(lambda: urlopen("http://api/").read())
    assert len(world.events("FaultApplied")) == 1
"""


@pytest.mark.slow
def test_a_fault_by_hand_does_not_hide_that_those_of_the_search_do_nothing(folder: Path) -> None:
    folder.joinpath("tests/test_api.py").write_text(OVERLAPPING_TESTS)
    output = run_pytest(folder, "--sim-examples=12", *OPTIONS).stdout
    assert "the fault tests/test_api.py:Look had no effect" in output, output


SYMPTOM_SERVER = """
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

def lose_connection():
    raise ConnectionResetError

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        Thread(target=lose_connection).start()
        self.send_response(200)
        self.end_headers()

ThreadingHTTPServer(("", 80), Handler).serve_forever()
"""
SYMPTOM_TESTS = """
import time
from urllib.request import urlopen

import simharness as sim

system = sim.system(api=sim.service("python server.py", ready=80))

class Slow(sim.fault.ServiceFault):
    symptoms = ("outage error",)

    def apply(self, world):
        time.sleep(60)
        urlopen("http://api/").read()
        time.sleep(1)

class Idle(Slow):
    def apply(self, world):
        return False

@sim.test(system)
def test_while_it_runs(world):
    world.inject(Slow(peer="api"))

@sim.test(system)
def test_without_an_effect(world):
    world.inject(Idle(peer="api"))
    urlopen("http://api/").read()
    time.sleep(1)
"""


@pytest.mark.slow
def test_symptoms_are_excused_only_while_the_fault_disturbs_the_system(folder: Path) -> None:
    folder.joinpath("tests/server.py").write_text(SYMPTOM_SERVER)
    folder.joinpath("tests/test_api.py").write_text(SYMPTOM_TESTS)
    output = run_pytest(folder, "-rf", "--sim-examples=1", "--sim-shrink-seconds=0", *OPTIONS).stdout
    assert "1 failed, 1 passed" in output, output
    assert "FAILED tests/test_api.py::test_without_an_effect" in output
    assert "ConnectionResetError" in output


class Quiet(sim.fault.ServiceFault, frozen=True):
    def apply(self, world): ...


class Loud(Quiet, frozen=True):
    symptoms = ("outage error",)


ONE_PROGRAM = 'name = "a"\nseed = 1\nduration_ns = 9\npeers = [{ id = "api", kind = "echo" }]\n'


@pytest.mark.parametrize(("cls", "kind"), [(Quiet, "ProgramFailed"), (Loud, "ProgramErrorTolerated")])
def test_a_fault_excuses_only_its_symptoms(cls: type, kind: str) -> None:
    failure = {"kind": "ProgramFailed", "symptom": Symptom.OUTAGE_ERROR.value}
    outages = Outages(loads(ONE_PROGRAM, KINDS))
    assert outages.judge("api", failure, [cls(peer="api")], now_ns=1)["kind"] == kind


def test_it_is_refused_outside_a_service_test() -> None:
    with pytest.raises(sim.errors.InputError, match="cannot inject Quiet"):
        sim.faults(Quiet)
    with pytest.raises(sim.errors.ScenarioError, match=r"needs the table \[test\]"):
        loads(f'{ONE_PROGRAM}mutations = [{{ at_ns = 1, kind = "{Quiet.kind}", peer = "api" }}]', KINDS)


SAME_MEMBERS = """

def member_ids():
    return sorted(entry["ID"] for entry in call("etcd-1", "cluster/member/list")["members"])


class Idle(sim.fault.ServiceFault):
    def apply(self, world): ...


@sim.test(sim.system(etcd=etcd))
def test_same_members(world):
    before = member_ids()
    world.check_workload(sim.workloads.Register(), Client, faults=world.faults(ReplaceMember, Idle), seconds=1)
    after = member_ids()
    assert len(after) == 3
    assert after == before, "the members have changed"
"""


@pytest.mark.slow
@pytest.mark.nightly
@needs("etcd")
def test_the_example_changes_the_members_of_etcd(tmp_path: Path) -> None:
    """A member that is added again gets a new id. So a test that expects the old ids fails, with only that fault."""
    module = Path(shutil.copy(ROOT / "examples/etcd/test_membership.py", project(tmp_path)))
    module.write_text(module.read_text() + SAME_MEMBERS)
    output = run_pytest(tmp_path, "-k", "test_same_members", "--hypothesis-seed=1", "--sim-shrink-seconds=3600").stdout
    assert "AssertionError: the members have changed" in output, output
    (file,) = tmp_path.glob(".simharness/failures/*/scenario.toml")
    text = file.read_text()
    assert (text.count('kind = "test_membership:ReplaceMember"'), text.count('kind = "test_membership:Idle"')) == (1, 0)
    assert "absent_seconds = 0" in text
    assert "the members have changed" in run_process(tmp_path, "run", str(file)).stdout
