"""Every fault of the harness reaches a program, and the laws of the machine hold for programs too."""

import gc
import os
import tempfile
from pathlib import Path

import pytest

from simharness import EventCount, SimulationMachine, fault, faults, ints, links, meshes
from simharness.simulator.scenario.faults.network import Heal, Partition
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from tests.processes.running import S, run


@pytest.mark.slow
def test_a_partition_stalls_a_connection() -> None:
    cut = (Partition(at_ns=2 * S, peers_a=("a",), peers_b=("b",)), Heal(at_ns=8 * S))
    lines = run("talking:echo", peers=("a", "b"), mutations=cut, seconds=12).printed("b")
    assert lines[0].startswith("HELLO 0")
    assert "TimeoutError " in lines
    assert lines[-1].startswith("HELLO")


def test_a_restarted_server_resets_its_old_connections() -> None:
    restart = (PeerKill(at_ns=2 * S, peer="a"), PeerResurrect(at_ns=3 * S, peer="a"))
    lines = run("talking:echo", peers=("a", "b"), mutations=restart, seconds=8).printed("b")
    assert any(line.startswith("ConnectionResetError") for line in lines), lines
    assert lines[-1].startswith("HELLO")


@pytest.mark.slow
@pytest.mark.nightly
def test_a_thousand_restarts_leave_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No process, no descriptor and no file stays."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))  # other processes have directories in the common one
    run("waiting:forever")
    before = _remains()
    faults = [
        fault
        for number in range(1000)
        for fault in (PeerKill(at_ns=number * S + 1, peer="a"), PeerResurrect(at_ns=number * S + 2, peer="a"))
    ]
    ran = run("waiting:forever", mutations=tuple(faults), seconds=1001)
    assert len(ran.printed()) == 1
    assert _remains() == before


class TalkingUnderFaults(SimulationMachine):
    """An asyncio client and server go on whatever happens to them: none fails."""

    scenarios = meshes(
        "program",
        peers=ints(2, 3),
        config={"entry": "tests.processes.apps.talking:echo", "tolerate": ["ConnectionError"]},
        link=links(latency_ms=ints(1, 50), loss_ppm=ints(0, 50_000)),
    )
    faults = faults(
        *(
            fault.Partition,
            fault.Heal,
            fault.LossBurst,
            fault.PeerKill,
            fault.PeerResurrect,
            fault.PeerPause,
            fault.ProcessExit,
            fault.ProcessSignal,
            fault.ClockOffset,
        )
    )
    assertions = (EventCount(event_kind="ProgramFailed", max=0),)
    max_duration_ms = 5_000
    max_examples = 15
    max_steps = 15


TestTalkingUnderFaults = pytest.mark.slow(TalkingUnderFaults.TestCase)


def _remains() -> tuple[int, int, int]:
    """Return how many processes, descriptors and directories there are once the runs before are forgotten."""
    gc.collect()
    pids = [path for path in Path("/proc").iterdir() if path.name.isdigit()]
    own = str(os.getpid())
    family = {own}
    for _ in range(3):
        family |= {path.name for path in pids if _parent(path) in family}
    return (
        len(family),
        len(list(Path("/proc/self/fd").iterdir())),
        len(list(Path(tempfile.gettempdir()).glob("simharness-*"))),
    )


def _parent(process: Path) -> str:
    try:
        return process.joinpath("stat").read_text().rpartition(")")[2].split()[1]
    except OSError:
        return ""
