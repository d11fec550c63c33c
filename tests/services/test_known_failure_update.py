"""Known failures and shrunk examples stay within what the current test allows."""

import socket
from pathlib import Path

import pytest
from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness.processes.faults.sockets import ConnectionReset
from simharness.processes.shared.interactions import INTERACTION, Site
from simharness.search.draws._hypothesis import draw_from
from simharness.search.known_failure_update import read_saved, redrawn
from simharness.search.shrink.origin import Origin
from simharness.search.shrink.shrinker import Shrinker
from simharness.services.faults.fault_blocks import forbidden_faults
from simharness.services.faults.simpler_sites import at_first_visits
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.faults.peers import PeerPause, ProcessExit, ProcessSignal
from simharness.simulator.scenario.triggers import RECORDER, After, Triggered
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.support.errors import ScenarioError
from simharness.support.units import NS_PER_S
from tests.services.test_runs import scenario_of
from tests.stateful.running import project, run_pytest

PING = Site(service="test", type="request", other="store", summary="PING")
RESET, CRASH = ConnectionReset(at_ns=0, peer="store", other=RECORDER), ProcessExit(at_ns=0, peer="store")


@sim.test(sim.system(store=sim.service("python -m tests.services.apps.terse", ready=80)))
def has_two_blocks(world):
    for kind in (sim.fault.ProcessExit, sim.fault.ConnectionReset):
        with world.faults(kind), socket.create_connection(("store", 80)) as connection:
            connection.sendall(b"PING")
            connection.recv(100)


def with_faults(nth: int, *faults) -> sim.Scenario:
    after = After(event=INTERACTION, site=PING, nth=nth, delay_ns=1_000)
    return replace(scenario_of(has_two_blocks), triggered=tuple(Triggered(after=after, mutation=it) for it in faults))


@pytest.mark.slow
def test_each_fault_is_judged_by_its_own_block() -> None:
    run = sim.simulate(with_faults(1))

    def count(scenario: sim.Scenario) -> int:
        return len(list(forbidden_faults(scenario, run.records, run.termination.at_ns)))

    assert [count(with_faults(nth, fault)) for nth in (1, 2) for fault in (CRASH, RESET)] == [0, 1, 1, 0]
    assert count(with_faults(1, replace(CRASH, peer=RECORDER))) == 1
    assert count(with_faults(1, CRASH, RESET)) == 1
    assert count(replace(run.scenario, mutations=(PeerPause(at_ns=10**9, peer="test", duration_ns=1),))) == 1


@pytest.mark.slow
def test_shrinking_moves_no_fault_into_a_block_that_forbids_it() -> None:
    class Earlier(Origin):
        def milder(self, scenario):
            yield at_first_visits(scenario)

    shrunk = Shrinker(loads(emit(with_faults(2, RESET)), KINDS), KINDS, origin=Earlier()).run()
    assert [fault.after.nth for fault in shrunk.scenario.triggered] == [2]


def test_only_the_sender_can_lose_its_request() -> None:
    with pytest.raises(ScenarioError, match="loses_request"):
        loads(emit(with_faults(1, replace(CRASH, loses_request=True))), KINDS)


def test_a_rare_value_survives_an_edit_that_shifts_its_choices() -> None:
    ((value, choices),) = draw_from(st.integers(0, 10**9), (123_456,))
    assert value in redrawn(st.none() | st.integers(0, 10**9), (7, 7, *choices))
    assert value not in redrawn(st.integers(0, 1_000), choices)


def test_a_saved_file_gets_the_current_services_and_timeout() -> None:
    now = with_faults(1, CRASH)
    store, test = now.peers
    old = replace(
        with_faults(1, replace(CRASH, peer="store-2"), replace(CRASH, peer="gone")),
        duration_ns=5,
        peers=(replace(store, id="store-2", kind_config={"entry": "missing.py"}), test),
        test=replace(
            now.test,
            arguments={"old": "1"},
            services={"store": replace(now.test.services["store"], replicas=2), "gone": now.test.services["store"]},
        ),
    )
    assert has_two_blocks.searchable().update_saved(read_saved(emit(old, brief=True)), None) == now


@sim.test(sim.system(store=sim.service("python -m tests.services.apps.terse", ready=80, stop_grace_seconds=5)))
def allows_crashes_in_second_block(world):
    for kinds in ([ProcessSignal], [ProcessSignal, ProcessExit]):
        with world.faults(*kinds), socket.create_connection(("store", 80)) as connection:
            connection.sendall(b"PING")


@pytest.mark.slow
@pytest.mark.parametrize("old_grace_ns", [None, NS_PER_S])
@pytest.mark.parametrize(("block", "grace_ns"), [(1, None), (2, 5 * NS_PER_S)])
def test_a_new_grace_period_adds_sigkill_only_where_crashes_are_allowed(old_grace_ns, block, grace_ns) -> None:
    current = scenario_of(allows_crashes_in_second_block)
    signal = ProcessSignal(at_ns=0, peer="store")
    after = After(event=INTERACTION, site=PING, nth=block, delay_ns=1_000)
    old_store = replace(current.test.services["store"], stop_grace_ns=old_grace_ns)
    saved = replace(
        current,
        test=replace(current.test, services={"store": old_store}),
        triggered=(Triggered(after=after, mutation=signal),),
    )
    updated = allows_crashes_in_second_block.searchable().update_saved(saved, None)
    assert [entry.mutation for entry in updated.triggered] == [replace(signal, grace_ns=grace_ns)]


_STORE = """
import socket
server, count = socket.create_server(("", 80)), 0
while True:
    with server.accept()[0] as connection:
        try:
            count += connection.recv(9) == b"ADD"
            connection.sendall(b"%d" % count)
        except OSError:
            pass
"""
_SENDER = """
import socket, time
wait = 1 - time.time() % 3600
if wait > 0 or {fixed}:
    time.sleep(max(wait, 0))
    connection = socket.create_connection(("store", 80))
    connection.sendall(b"ADD")
time.sleep(3000)
"""
_TESTS = """
import socket, time
from hypothesis import strategies as st
import simharness as sim

FIXED, store = {fixed}, sim.service("python store.py", ready=80)

def send(word, host="store"):
    with socket.create_connection((host, 80), timeout=2) as connection:
        connection.sendall(word)
        return int(connection.recv(9) or 0)

@sim.test(sim.system(store=sim.service("python store.py", ready=80, faults=not FIXED), other=store))
def test_exempt(world):
    send(b"ADD")
    with world.faults(sim.fault.Restart):
        world.retry(send, b"GET")
        world.retry(send, b"GET", "other")
    assert send(b"GET")

@sim.test(sim.system(store=store))
def test_kinds(world):
    send(b"ADD")
    with world.faults(sim.fault.Partition if FIXED else sim.fault.Restart):
        world.retry(send, b"GET")
    assert send(b"GET")

@sim.test(sim.system(store=store, timeout_seconds=400 if FIXED else 180))
def test_timeout(world):
    time.sleep(200)

@sim.test(sim.system(store=store), count=st.integers(int(FIXED), 3))
def test_strategy(world, count):
    assert count

@sim.test(sim.system(store=store, sender=sim.service("python sender.py")))
def test_crash(world):
    with world.faults(sim.fault.ProcessExit, services="sender"):
        pass
    assert send(b"GET")
"""


@pytest.mark.slow
@pytest.mark.nightly
def test_known_failures_fail_from_any_directory_until_they_are_corrected(tmp_path: Path) -> None:
    def session(directory: Path, *, fixed: bool) -> str:
        project(tmp_path, store=_STORE, sender=_SENDER.format(fixed=fixed), test_all=_TESTS.format(fixed=fixed))
        return run_pytest(directory, "-q", str(tmp_path), "--hypothesis-seed=1", "--sim-examples=6").stdout

    text = session(tmp_path, fixed=False)
    assert ("5 failed" in text, "sender: process exit" in text, "connection_reset" in text) == (True, True, False), text
    tmp_path.joinpath("sub").mkdir()
    assert session(tmp_path / "sub", fixed=False).count("found earlier") == 5
    text = session(tmp_path, fixed=True)
    assert ("5 passed" in text, "cannot run" in text) == (True, False), text
