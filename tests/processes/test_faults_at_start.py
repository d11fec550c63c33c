"""Faults of a machine cover the start of its program."""

import pytest

import simharness as sim
from simharness.processes.faults.sockets import DnsFailure
from simharness.processes.shared.program_events import PROGRAM_PRINTED, PROGRAM_STARTED
from simharness.search.nemesis.fault_timing import FAULT_TIMING
from simharness.search.options import Profile
from simharness.simulator.scenario.faults.disks import DiskCrash, DiskFull, DiskSyncFailure
from simharness.simulator.scenario.faults.peers import Restart
from tests.processes.running import MS, S, run
from tests.stateful.running import explore

pytestmark = pytest.mark.usefixtures("monitored")


@pytest.mark.parametrize(
    ("fault", "error"),
    [
        (DiskFull(at_ns=0, peer="a", duration_ns=S), "No space left"),
        (DiskSyncFailure(at_ns=0, peer="a", duration_ns=S), "Input/output error"),
        (DnsFailure(at_ns=0, peer="a", duration_ns=S), "Temporary failure in name resolution"),
    ],
)
def test_a_fault_hits_the_first_start_and_a_restart(fault, error):
    restart = Restart(at_ns=100 * MS, peers=("a",), down_ns=100 * MS)
    ran = run("durable:set_up", peers=("a", "b"), args=["b"], mutations=(fault, restart))
    assert [error in event["error"] for event in ran.of("a", "ProgramFailed")] == [True, True]


def test_the_power_fails_in_the_first_turn():
    ran = run("durable:set_up", args=["a"], mutations=(DiskCrash(at_ns=0, peer="a", nth=3, duration_ns=S),))
    assert [event["change"] for event in ran.of("a", "DiskFault")] == ["sync"]
    assert ran.printed() == ["ready"]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "error"), [(sim.fault.DiskFull, "OSError"), (sim.fault.DnsFailure, "gaierror")])
def test_a_property_draws_a_fault_at_the_start(kind, error):
    class Start(sim.SimulationMachine):
        scenarios = sim.meshes(
            "program", peers=2, config={"entry": "tests.processes.apps.durable:set_up", "args": ["b"]}
        )
        faults = sim.faults(kind)
        max_duration_ms = 500

    _, failure = explore(Start, profile=Profile(name="unshrunk", limit=30, derandomize=True, shrinks=False))
    assert error in str(failure)


def test_programs_name_the_events_that_each_restart_repeats() -> None:
    (timing,) = FAULT_TIMING.of_kind("program")
    assert timing.restart_events == (PROGRAM_STARTED, PROGRAM_PRINTED)
