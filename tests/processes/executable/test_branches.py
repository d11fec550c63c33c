"""A branch of a snapshot goes on exactly as the cold run does, and leaves nothing behind."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from simharness.processes.executable import kind
from simharness.processes.executable.cold_run import ColdRun
from simharness.processes.executable.tracer_process import NotCopied, ProcessSnapshot, TracerProcess, tracer
from simharness.processes.shared.process_protocol import DisconnectedError
from simharness.processes.tracer.abi.native import CALL_NUMBERS
from simharness.processes.tracer.shared.client import TracerMessage
from simharness.processes.tracer.shared.protocol import Reply, Turn
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.support.errors import EngineAbort, OutsideError
from tests.documents import ROOT
from tests.processes.executable.support import python, run, shell
from tests.processes.executable.test_containment import eventually, processes_with
from tests.processes.running import MS, Ran, S

pytestmark = pytest.mark.slow


class FreezingRun(ColdRun):
    """Makes a snapshot before the first turn after each of some times, and goes on in its second branch."""

    def __init__(
        self, root: TracerProcess, times_ns: list[int], on_snapshot: Callable[[ProcessSnapshot], object]
    ) -> None:
        super().__init__(root)
        self._times_ns, self._on_snapshot = times_ns, on_snapshot
        self.snapshots: list[ProcessSnapshot] = []
        self.refusals: list[str] = []

    def exchange(self, message: TracerMessage) -> Reply:
        if isinstance(message, Turn) and self._times_ns and message.start.now_ns >= self._times_ns[0]:
            del self._times_ns[0]
            self._freeze()
        return super().exchange(message)

    def _freeze(self) -> None:
        snapshot = self._connection.freeze(self._disks.values())
        if isinstance(snapshot, NotCopied):
            self.refusals.append(snapshot.reason)
            return
        if self.snapshots:
            self._connection.stop()
        self.snapshots.append(snapshot)
        self._on_snapshot(snapshot)
        self._connection = snapshot.branch()

    def close(self) -> None:
        if self.snapshots:
            self.snapshots[0].close()
        super().close()


def branched(
    peers: dict[str, Any],
    *times_ns: int,
    on_snapshot: Callable[[ProcessSnapshot], object] = lambda snapshot: snapshot.branch().close(),
    **options: Any,
) -> tuple[Ran, FreezingRun]:
    """Run peers with a snapshot at each of these times. Each is made in a branch of the one before."""
    connection = FreezingRun(tracer(), list(times_ns), on_snapshot)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kind, "begin_run", lambda *_: connection)
        try:
            return run(peers, **options), connection
        finally:
            connection.close()


def test_processes_threads_and_signals_are_copied() -> None:
    peers = {
        "a": python(
            "-S",
            str(ROOT / "tests/processes/apps/process_state.py"),
            tolerate=[f"exit status {status}" for status in (3, 7)],
        )
    }
    cold = run(peers)
    ran, connection = branched(peers, S, 1_600 * MS, 1_900 * MS)
    assert (connection.refusals, len(connection.snapshots), cold.failures()) == ([], 3, [])
    assert ran.printed() == cold.printed()
    assert ran.digest == cold.digest
    assert {
        "('thread', 65536, b'worker', 12345, 2048)",
        "('memory', 1, 2, 0)",
        "('barrier', 0)",
        "('end', 'ECHILD')",
    } < set(ran.printed())


def test_peers_start_and_restart_in_a_branch() -> None:
    """The snapshot has the template of `a`. That of `b` starts in a branch, and a later snapshot has its copy."""
    script = "echo $$ >>log; cat log; while sleep 1; do date; done"
    peers = {"a": shell(script), "b": python("-c", "import time\nwhile True: print(time.time()), time.sleep(1)")}
    faults = [
        fault(at_ns=seconds * S + 500 * MS, peer=peer)
        for peer in peers
        for fault, seconds in ((PeerKill, 1), (PeerResurrect, 2), (PeerKill, 5), (PeerResurrect, 6))
    ]

    def end_template_of_b(_: ProcessSnapshot) -> None:
        if not ended:
            ended.extend(pid for pid in descendants() if b"guest.template" in command_of(pid))
            for pid in ended:
                os.kill(pid, signal.SIGKILL)

    ended: list[int] = []
    ran, connection = branched(peers, 2 * S, 4 * S, on_snapshot=end_template_of_b, mutations=tuple(faults))
    assert (connection.refusals, len(connection.snapshots), bool(ended)) == ([], 2, True)
    assert ran.digest == run(peers, mutations=tuple(faults)).digest


SPAWN = """
os.mkfifo('pipe')
if os.fork(): time.sleep(2), os.open('pipe', os.O_WRONLY)
else: os.posix_spawn('/bin/true', ['true'], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 0, 'pipe', os.O_RDONLY, 0)])
"""


@pytest.mark.parametrize(
    ("code", "words"),
    [
        (
            f"ctypes.CDLL(None).syscall({CALL_NUMBERS['clone']}, 0x400 | 17, 0, 0, 0, 0)",
            "between a thread and a process",
        ),
        (SPAWN, "in the middle of starting a program"),
    ],
    ids=["CLONE_FILES", "vfork"],
)
def test_a_refusal_leaves_the_run_as_it_is(code: str, words: str) -> None:
    peers = {"a": python("-S", "-c", f"import ctypes, os, time\n{code}\ntime.sleep(2)\nprint('awake')")}
    ran, connection = branched(peers, S)
    assert [words in reason for reason in connection.refusals] == [True]
    assert ran.digest == run(peers).digest


def test_a_branch_ends_a_turn_that_is_stuck() -> None:
    with pytest.raises(EngineAbort, match="has not waited for 1 s"):
        branched({"a": shell("sleep 2; while :; do i=$((i + 1)); done", turn_seconds=1)}, S)
    assert tracer().stop.alive


# --- containment -----------------------------------------------------------------------------------------------------


def descendants(pid: int = 0) -> Iterator[int]:
    pid = pid or tracer().process.pid
    with suppress(OSError):  # it has just ended
        for child in map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split()):
            yield child
            yield from descendants(child)


def command_of(pid: int) -> bytes:
    with suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    return b""


def test_an_original_that_is_continued_runs_no_code(tmp_path: Path) -> None:
    def continue_original(snapshot: ProcessSnapshot) -> None:
        (original,) = processes_with(f"original{tmp_path}")
        assert eventually(lambda: "(stopped)" in Path(f"/proc/{original}/status").read_text())
        os.kill(original, signal.SIGCONT)
        assert eventually(lambda: not Path(f"/proc/{original}").exists())
        with pytest.raises(DisconnectedError):
            snapshot.branch()

    with pytest.raises(OutsideError, match="the tracer has ended"):
        branched({"a": shell(f"sleep 2; : original{tmp_path}")}, S, on_snapshot=continue_original)


def test_nothing_grows_with_branches_and_snapshots() -> None:
    """`BRANCHES` raises the number of branches."""
    peers = {"a": shell("ipcmk -M 12345; echo >/dev/shm/f; mkfifo /tmp/p; sleep 99 | cat & sleep 2; sleep 99")}

    def usage() -> list[int]:
        pids = [tracer().process.pid, *descendants()]
        segments = [line.split() for line in Path("/proc/sysvipc/shm").read_text().splitlines()[1:]]
        descriptors = 0
        for pid in (os.getpid(), *pids):
            with suppress(OSError):
                descriptors += len(list(Path(f"/proc/{pid}/fd").iterdir()))
        files = len(list(tracer().directory.rglob("*")))
        return [len(pids), descriptors, files, sum(segment[3] == "12345" for segment in segments)]

    def open_many(snapshot: ProcessSnapshot) -> None:
        snapshot.branch().close()  # now the holder exists
        before = usage()
        for _ in range(int(os.environ.get("BRANCHES", "5"))):
            snapshot.branch().close()
        assert eventually(lambda: all(now <= old for now, old in zip(usage(), before, strict=True)))

    assert len(branched(peers, S, 3 * S, on_snapshot=open_many)[1].snapshots) == 2
    before = usage()
    branched(peers, S, 3 * S)
    assert eventually(lambda: all(now <= old for now, old in zip(usage(), before, strict=True)))


ENGINE = """
import os
from tests.processes.executable.test_branches import *
branched({'a': shell(os.environ['SCRIPT'])}, S, 3 * S)
"""


@pytest.mark.parametrize("target", ["engine", "tracer", "holder", "branch"])
def test_nothing_outlives_a_kill(target: str, tmp_path: Path) -> None:
    word = f"busy{tmp_path}"
    script = f"sh -c 'sleep 9999; : {word}' & sleep 2; sleep 2; sh -c 'while :; do i=$((i + 1)); done; : {word}'$?"
    environment = {**os.environ, "TMPDIR": str(tmp_path), "SCRIPT": script}
    with subprocess.Popen([sys.executable, "-c", ENGINE], cwd=ROOT, env=environment, stderr=subprocess.PIPE) as engine:
        try:
            assert eventually(lambda: processes_with(f"{word}0"))
            # The tracer, then a holder and a branch for each of the two snapshots.
            chain = [pid for pid in descendants(engine.pid) if f"{tmp_path}/simharness-".encode() in command_of(pid)]
            pids = {"engine": engine.pid, "tracer": chain[0], "holder": chain[1], "branch": chain[-1]}
            os.kill(pids[target], signal.SIGKILL)
            _, report = engine.communicate(timeout=60)
        finally:
            engine.kill()
    assert (b"the tracer has ended" in report) == (target != "engine")
    assert eventually(lambda: not processes_with(str(tmp_path)) and not list(tmp_path.iterdir()))
