"""A run that would not end is stopped, with the peer and the line that is busy."""

import pytest

from simharness.processes.host import workload
from simharness.processes.host.workload import Workload
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.support.errors import EngineAbort
from simharness.support.run_context.progress import listening
from tests.processes.running import S
from tests.processes.runtimes import Run


@pytest.mark.parametrize(
    ("entry", "line"), [("retries_at_once", "time.sleep(0.0001)"), ("polls_forever", "asyncio.sleep(0)")]
)
def test_a_loop_without_a_pause_is_stopped_at_the_same_point_in_each_run(
    run: Run, entry: str, line: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(workload, "_CALLS_PER_NOTE", 1_000)
    aborts, notes = [], []
    for _ in range(2):
        with pytest.raises(EngineAbort) as raised, listening(lambda text, _: notes.append(text)):
            run(f"storing:{entry}", max_busy_calls=2_000)
        aborts.append(raised.value)
    assert (aborts[0].rule, aborts[0].host_id, str(aborts[0])) == ("program-stays-busy", "a", str(aborts[1]))
    assert line in aborts[0].detail
    assert any(note.startswith("a is busy: ") for note in notes)


@pytest.mark.slow
def test_the_calls_of_successive_starts_do_not_add_up(run: Run) -> None:
    restarts = []
    for second in range(1, 9):
        restarts += [PeerKill(at_ns=second * S, peer="a"), PeerResurrect(at_ns=second * S + 1, peer="a")]
    assert run("storing:starts_slowly", max_busy_calls=15_000, mutations=tuple(restarts)).failures() == []


def test_background_work_never_adds_up() -> None:
    load = Workload(1_000)
    for second in range(0, 10_000, 2):
        load.add_turn(10, second * 10**9)
        assert not load.is_over_limit
    load.add_turn(1_000, 10_000 * 10**9)
    assert (load.is_over_limit, load.busy_since_ns) == (True, 10_000 * 10**9)


@pytest.mark.slow
@pytest.mark.parametrize(("entry", "place"), [("spins", " in spins: `"), ("spins_in_a_thread", " in spin: `re.match(")])
def test_a_loop_without_a_call_is_named_with_its_line(run: Run, entry: str, place: str) -> None:
    with pytest.raises(EngineAbort) as raised:
        run(f"storing:{entry}", turn_seconds=3)
    assert (raised.value.rule, place in raised.value.detail) == ("program-does-not-wait", True), raised.value.detail


@pytest.mark.parametrize(
    ("size", "mebibytes", "is_stopped"), [(4_096, 100, False), (200, 20, True), (4_096, 400, True)]
)
def test_a_transfer_is_no_flood_unless_it_never_ends(size: int, mebibytes: int, is_stopped: bool) -> None:
    load = Workload(250_000)
    packet = ("standby", bytes(size))
    for _ in range(mebibytes * 2**20 // size):
        load.add_turn(10, S)
        load.add_packets(received=[], sent=[packet])
    assert load.is_over_limit is is_stopped
