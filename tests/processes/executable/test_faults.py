"""Each fault means for an executable what it means for a program: one script prints the same as either kind."""

from pathlib import Path
from typing import Any

import pytest

import simharness as sim
from simharness import fault
from tests.processes.apps import either_kind
from tests.processes.executable.support import python, run, shell
from tests.processes.running import MS, S
from tests.stateful.running import explore

pytestmark = pytest.mark.slow
AT: dict[str, Any] = {"at_ns": 1_100 * MS, "peer": "a"}
LASTS: dict[str, Any] = {**AT, "duration_ns": 2 * S}
BACK = fault.PeerResurrect(at_ns=2 * S, peer="a")
AGAIN, AFTER_POWER_CUT = "start True True", "start True False"


@pytest.fixture(params=["program", "executable"])
def settings(request: pytest.FixtureRequest) -> Any:
    """Return what makes the settings of a peer from the name of a function."""
    if request.param == "executable":
        return lambda name, **config: python(either_kind.__file__, name, **config)
    request.getfixturevalue("monitored")
    return lambda name, **config: {"entry": f"{either_kind.__name__}:main", "args": [name], **config}


@pytest.mark.parametrize(
    ("faults", "lines"),
    [
        ((), []),
        ((fault.PeerKill(**AT), BACK), [AGAIN]),
        ((fault.ProcessExit(**AT), BACK), [AGAIN]),
        ((fault.ProcessSignal(**AT), BACK), ["stopping", AGAIN]),
        ((fault.PeerPause(**LASTS),), ["sleep is late"]),
        ((fault.PeerSlow(**LASTS, factor_x100=1_000),), ["sleep is late"]),
        ((fault.ClockOffset(**AT, offset_ns=-S),), ["the clock is behind"]),
        ((fault.ClockDrift(**AT, drift_ppm=100_000),), ["the clock is ahead"]),
        ((fault.DnsFailure(**LASTS),), ["lookup fails with -3"]),
        ((fault.DnsDelay(**LASTS, delay_ns=500 * MS),), ["lookup is late"]),
        ((fault.DiskFull(**LASTS),), ["write fails with 28"]),
        ((fault.DiskSyncFailure(**LASTS),), ["sync fails with 5"]),
        ((fault.SlowDisk(**LASTS, delay_ns=500 * MS),), ["sync is late"]),
        ((fault.DiskCrash(at_ns=0, peer="a", nth=4, duration_ns=S),), [AFTER_POWER_CUT]),
    ],
    ids=lambda value: value[0].kind if value and isinstance(value, tuple) else "",
)
def test_a_fault_of_the_machine(settings: Any, faults: tuple[fault.Mutation, ...], lines: list[str]) -> None:
    ran = run({"a": settings("watch"), "b": shell("true")}, mutations=faults, seconds=4)
    assert (ran.printed(), ran.failures()) == (["start False False", *lines], [])


SLOW_DISK = fault.SlowDisk(at_ns=150 * MS, peer="a", delay_ns=500 * MS, duration_ns=9 * S)


@pytest.mark.parametrize(
    ("cut", "lines"),
    [
        (fault.DiskCrash(at_ns=250 * MS, peer="a", nth=1, duration_ns=S), ["''"]),
        (fault.DiskCrash(at_ns=800 * MS, peer="a", nth=1, duration_ns=S), ["replied", "synced", "'before'"]),
    ],
    ids=["during the sync", "after the sync"],
)
def test_a_sync_saves_earlier_writes_when_it_returns(settings: Any, cut: fault.Mutation, lines: list[str]) -> None:
    ran = run({"a": settings("sync_slowly")}, mutations=(SLOW_DISK, cut), seconds=3)
    assert (ran.printed(), ran.failures()) == (lines, [])
    assert ran.of("a", "ProgramSyncDelayed") == [{"kind": "ProgramSyncDelayed", "delay_ns": 500 * MS}]


def test_a_slow_disk_delays_the_syncs_of_c_code(settings: Any) -> None:
    ran = run({"a": settings("sync_in_c")}, mutations=(SLOW_DISK,), seconds=4)
    assert (ran.printed(), ran.failures()) == (["1", "1", "1", "1", "2"], [])


@pytest.mark.parametrize(("truncates", "content"), [(False, "1224"), (True, "12")])
def test_a_corruption_hits_only_own_files(settings: Any, tmp_path: Path, truncates: bool, content: str) -> None:
    """The first fault comes before the start, and finds no file."""
    tmp_path.joinpath("file").write_bytes(b"real")
    peers = {"a": settings("keep_data", env={"OUTSIDE": str(tmp_path)}, writable=[str(tmp_path)])}
    faults = [
        fault.DiskCorruption(at_ns=at_ns, peer="a", duration_ns=MS, position_ppm=500_000, truncates=truncates)
        for at_ns in (0, S)
    ]
    ran = run(peers, mutations=tuple(faults), seconds=2)
    assert (ran.printed(), ran.failures()) == (["1234 0o100400", f"{content} 0o100400"], [])
    (event,) = ran.of("a", "FileCorrupted")
    assert (Path(event["file"]).name, event["offset"]) == ("data", 2)
    assert tmp_path.joinpath("file").read_bytes() == b"real"


def test_a_corruption_spares_installed_files(tmp_path: Path) -> None:
    tmp_path.joinpath("code").write_bytes(b"real")
    peers = {"a": shell("cat code; sleep 9", files={"code": str(tmp_path / "code")})}
    ran = run(peers, mutations=(fault.DiskCorruption(**AT, duration_ns=MS),), seconds=2)
    assert (ran.printed(), ran.of("a", "FileCorrupted")) == (["real", "real"], [])


SERVER = """sh -c 'trap "sleep 1; exit" TERM; while :; do sleep 0.5; done'"""
STOP = (fault.ProcessSignal(**AT),)


@pytest.mark.parametrize(
    ("script", "faults", "listed"),
    [
        (f"{SERVER}; echo stopped", STOP, ["missing SIGTERM for sh"]),
        (f"trap exit TERM; {SERVER} & wait", STOP, ["missing SIGTERM for sh"]),
        (f"trap : TERM; {SERVER}; :", (fault.ProcessSignal(**AT, grace_ns=S),), ["missing SIGTERM for sh"]),
        (f"trap 'kill $!; exit' TERM; {SERVER} & wait", STOP, ["early kill of sh after SIGTERM"]),
        (f"trap 'kill $!; wait' TERM; {SERVER} & wait; :", STOP, []),
        (f"exec {SERVER}", STOP, []),
        (f"{SERVER}; echo stopped", (fault.ProcessExit(**AT),), []),
        ("sleep 9; echo stopped", STOP, []),
    ],
    ids=["no exec", "exits in trap", "grace period", "does not wait", "forwards", "exec", "crash", "no handler"],
)
def test_a_shutdown_that_a_script_prevents_is_listed(
    script: str, faults: tuple[fault.Mutation, ...], listed: list[str]
) -> None:
    ran = run({"a": shell(script)}, mutations=faults, seconds=4)
    assert [event["signature"] for event in ran.of("a", "ProgramErrorTolerated")] == listed


@pytest.mark.parametrize(("keeps", "start"), [("nothing", AFTER_POWER_CUT), ("names", AGAIN)])
def test_a_kill_can_say_what_it_keeps(settings: Any, keeps: Any, start: str) -> None:
    restart = fault.Restart(at_ns=100 * MS, peers=("a",), down_ns=S, keeps=keeps)
    peers = {"a": settings("watch", power_loss=True), "b": shell("true")}
    assert {run(peers, mutations=(restart,), seconds=2, seed=seed).printed()[-1] for seed in range(3)} == {start}


def test_a_kill_is_a_power_cut_on_request(settings: Any) -> None:
    kill = fault.PeerKill(at_ns=100 * MS, peer="a")
    peers = {"a": settings("watch", power_loss=True), "b": shell("true")}
    starts = (run(peers, mutations=(kill, BACK), seconds=3, seed=seed).printed()[-1] for seed in range(8))
    assert AFTER_POWER_CUT in starts


@pytest.mark.parametrize(
    ("mutation", "server", "client"),
    [
        (fault.ConnectionReset(**AT), ["ConnectionResetError"], "ConnectionResetError"),
        (fault.ConnectionDrop(**AT, duration_ns=9 * S), [], "TimeoutError"),
        (fault.PeerKill(**AT), [], "TimeoutError"),
        (fault.ProcessExit(**AT), [], "closed"),
        (fault.ProcessSignal(**AT), [], "closed"),
    ],
    ids=["reset", "drop", "kill", "exit", "signal"],
)
def test_a_fault_of_a_connection(settings: Any, mutation: fault.Mutation, server: list[str], client: str) -> None:
    ran = run({"a": settings("serve"), "b": settings("ask")}, mutations=(mutation,), seconds=4)
    assert (ran.printed("a"), ran.printed("b"), ran.failures()) == (server, [client], [])


def test_the_seed_draws_the_order_of_threads(settings: Any) -> None:
    peers = {"a": settings("take_turns", thread_order="drawn")}
    first, *others = [run(peers, seed=seed) for seed in range(4)]
    assert any(ran.printed() != first.printed() for ran in others)
    assert run(peers, seed=0).digest == first.digest


RACE = "echo 0 >n; add() { read n <n; echo $((n + 1)) >n; }; add & sleep 0.005; add; wait; read n <n; test $n = 2"


def test_a_property_shrinks_a_race_to_one_stall() -> None:
    """Two processes add to a counter in a file. Without a stall, the first has finished when the second begins."""
    assert run({"a": shell(RACE)}).failures() == []

    class Counts(sim.SimulationMachine):
        scenarios = sim.meshes("executable", peers=1, config=shell(RACE))
        faults = sim.faults(sim.fault.Stall)
        assertions = (sim.EventCount(event_kind="ProgramFailed", max=0),)
        max_duration_ms = 500
        quiet_ms = 3_000

    _, error = explore(Counts)
    assert error is not None
    (stall,) = error.failure.scenario.mutations
    assert isinstance(stall, fault.Stall)
    assert str(stall.line).startswith("sh after ")
    assert " stalls for " in str(error)
