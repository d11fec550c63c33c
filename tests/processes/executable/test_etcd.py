"""Three members of etcd, with the clients and the check of `properties/real/libraries/etcd.py`."""

import re
from pathlib import Path

import pytest

import simharness as sim
from properties.real.libraries.etcd import MEMBERS, member
from properties.real.libraries.servers import client
from simharness.simulator.scenario.faults.network import Heal, Partition
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import Mutation
from tests.cli.support import run_process
from tests.processes.executable.support import needs, scenario_of
from tests.processes.running import S

pytestmark = [pytest.mark.slow, needs("etcd")]
FAULTS: tuple[Mutation, ...] = (
    Partition(at_ns=3 * S, peers_a=MEMBERS[:1], peers_b=MEMBERS[1:]),
    Heal(at_ns=7 * S),
    PeerKill(at_ns=7 * S, peer=MEMBERS[1]),
    PeerResurrect(at_ns=8 * S, peer=MEMBERS[1]),
)


@pytest.mark.parametrize(("reads", "outcome"), [("linearizable", "Pass"), ("serializable", "Fail")])
@pytest.mark.nightly
def test_only_serializable_reads_are_stale(reads: str, outcome: str) -> None:
    """A member that is cut off still answers serializable reads. No member fails."""
    peers = {name: member(name) for name in MEMBERS} | dict.fromkeys("wxyz", client("etcd_client", reads))
    scenario = scenario_of(peers, seconds=10, mutations=FAULTS)
    run = sim.simulate(scenario)
    result = sim.linearizable(run.trace)
    assert ("Fail" if result.violations else "Pass") == outcome
    assert result.checked >= 20
    assert run.trace.of_kind("ProgramFailed") == []


def test_an_idle_member_has_no_needless_wake_ups(tmp_path: Path) -> None:
    """With a trace, each clock read stops. So the equal output also checks Go's use of the clock page."""
    plain, traced = (
        run_process(tmp_path, "run", "--peers=1", "--seconds=4", "--output", *more, "--", "etcd")
        for more in ([], ["--trace-calls=n1"])
    )
    assert (traced.returncode, traced.stdout) == (0, plain.stdout)
    assert "ready to serve client requests" in plain.stdout
    last_two_seconds = re.findall(r"^ +[23]\.\d+ n1 etcd\[\d+\] (\w+)\((.*)\)", traced.stderr, re.MULTILINE)
    sleeps = [arguments for call, arguments in last_two_seconds if call == "nanosleep"]
    timeouts_ms = [int(arguments.split()[-1], 0) for call, arguments in last_two_seconds if call == "epoll_pwait"]
    assert len(sleeps) <= 4
    # Three timers expire ten times a second. A poller that wakes too early needs a fourth wait for them.
    assert 20 <= len([timeout for timeout in timeouts_ms if timeout]) <= 62
