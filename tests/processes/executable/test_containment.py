"""An executable changes nothing real, its crash fails the run, and nothing of it outlives the run."""

import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from simharness.processes.executable.tracer_process import tracer
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.support.errors import EngineAbort
from tests.documents import ROOT
from tests.processes.executable.support import python, run, shell
from tests.processes.running import MS

pytestmark = pytest.mark.slow
UP = "../" * 20
NOBODY = 65_534


@pytest.mark.parametrize(
    "script",
    [
        "echo x >$D/f",
        f"echo x >{UP}$D/f",
        "ln -s $D/f link; echo x >link",
        f"ln -s {UP}$D link; rm link/f",
        "ln $D/f link",
        "echo x >/proc/self/root$D/f",
        "cd $D; echo x >/proc/self/cwd/new",
        "exec 3<$D/f; echo x >/dev/fd/3",
        "exec 3<$D; mkdir /proc/self/fd/3/new",
        "exec 3<$D/f; flock 3",
        "mv $D/f here",
        "chmod 0 $D/f",
        "touch $D/f",
        "mkfifo $D/new",
    ],
)
def test_a_change_of_a_real_file_aborts_the_run(script: str, tmp_path: Path) -> None:
    file = tmp_path / "f"
    file.write_text("real")
    before = file.stat().st_ctime_ns
    with pytest.raises(EngineAbort, match="was stopped: it would change"):
        run({"a": shell(f"{script}; true", env={"D": str(tmp_path)})})
    assert (list(tmp_path.iterdir()), file.read_text(), file.stat().st_ctime_ns) == ([file], "real", before)


REACH = """
import errno, os, socket, sys
directory, port, pid = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
print(*sorted(os.listdir("/proc/self/fd")))
os.symlink("../" * 20 + directory + "/s", "link")
def pidfd_open(pid):  # not every build of Python has os.pidfd_open
    import ctypes
    if ctypes.CDLL(None, use_errno=True).syscall(434, pid, 0) < 0:
        raise OSError(ctypes.get_errno(), "")
unix = lambda name: socket.socket(socket.AF_UNIX).connect(name)
for call, *arguments in [
    (unix, directory + "/s"), (unix, "link"), (unix, "/proc/self/root" + directory + "/s"), (unix, "\\0" + directory),
    (socket.create_connection, ("127.0.0.1", port)), (os.chmod, "/dev/null", 0o666), (open, "/etc/hosts", "w"),
    (os.kill, pid, 15), (os.killpg, pid, 15), (os.kill, 1, 0), (pidfd_open, pid), (open, f"/proc/{pid}/environ"),
]:
    try:
        print("reached", call(*arguments))
    except OSError as error:
        print(errno.errorcode[error.errno])
"""


def test_real_sockets_and_processes_are_out_of_reach(tmp_path: Path) -> None:
    """A guest inherits no descriptor, and finds no real socket or process by its name or id."""
    with (
        socket.create_server(str(tmp_path / "s"), family=socket.AF_UNIX),
        socket.create_server(f"\0{tmp_path}", family=socket.AF_UNIX),
        socket.create_server(("127.0.0.1", 0)) as server,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, process_group=0) as real,
    ):
        ran = run({"a": python("-S", "-c", REACH, str(tmp_path), str(server.getsockname()[1]), str(real.pid))})
    assert real.returncode == 0
    assert ran.printed() == [
        *("0 1 2 3", "ENOENT", "ENOENT", "ENOENT", "ECONNREFUSED", "ECONNREFUSED", "EPERM", "EACCES"),
        *("ESRCH", "ESRCH", "EPERM", "ENOSYS", "ENOENT"),
    ]


@pytest.mark.parametrize(
    ("script", "signatures"),
    [
        ("exit 3", ["exit status 3"]),
        ("sh -c 'kill -SEGV $$'; true", ["exit signal 11"]),
        ("(sleep 1; sh -c 'kill -ABRT $$'; true) &", ["exit signal 6"]),
        ("(sleep 1; exit 4) &", ["exit status 4"]),
        ("false; sleep 9 & kill -KILL $!; wait; yes | head -1", []),
    ],
)
def test_a_crash_of_any_process_fails(script: str, signatures: list[str]) -> None:
    """So does the error status of a daemon. A child's status is for its parent to judge."""
    assert [event["signature"] for event in run({"a": shell(script)}).of("a", "ProgramFailed")] == signatures


def processes_with(word: str) -> list[int]:
    """Return the living processes that have a word in their command."""
    pids = []
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            pids += [int(path.name)] * (word.encode() in path.joinpath("cmdline").read_bytes())
    return pids


def eventually(condition: Callable[[], object]) -> bool:
    deadline = time.monotonic() + 60
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.05)
    return bool(condition())


DAEMON = "trap '' HUP INT TERM; setsid sh -c 'sleep 9999; : {word}' & sleep 1; "


@pytest.mark.parametrize(
    ("script", "report"),
    [
        ("while :; do i=$((i + 1)); done", "has not waited for 1 s of wall time: sh, after"),
        ("echo >$D/no", "was stopped"),
    ],
    ids=["stuck", "escape"],
)
def test_no_process_outlives_an_abort(script: str, report: str, tmp_path: Path) -> None:
    with pytest.raises(EngineAbort, match=report):
        run(
            {
                "a": shell(
                    DAEMON.format(word=tmp_path) + script,
                    env={"D": str(tmp_path)},
                    turn_seconds=1 if "while" in script else 60,
                )
            }
        )
    assert eventually(lambda: not processes_with(str(tmp_path)))


ENGINE = (
    "import os; from tests.processes.executable.support import *; print(run({'a': shell(os.environ['SCRIPT'])}).digest)"
)


@pytest.mark.parametrize(
    ("target", "number"), [("engine", signal.SIGINT), ("engine", signal.SIGKILL), ("tracer", signal.SIGKILL)]
)
def test_no_process_outlives_a_signal(target: str, number: int, tmp_path: Path) -> None:
    word = f"busy{tmp_path}"
    script = DAEMON.format(word=word) + f"sh -c 'while :; do i=$((i + 1)); done; : {word}'$?"
    environment = {**os.environ, "TMPDIR": str(tmp_path), "SCRIPT": script}
    code = f"import signal; signal.signal(2, signal.default_int_handler); {ENGINE}"
    with subprocess.Popen([sys.executable, "-c", code], cwd=ROOT, env=environment, stderr=subprocess.PIPE) as engine:
        try:
            # No deadline: under emulation, the engine can need more than a minute to start.
            while not processes_with(f"{word}0"):
                assert engine.poll() is None
                time.sleep(0.05)
            (tracer_id,) = processes_with(f"{tmp_path}/simharness-")
            os.kill(engine.pid if target == "engine" else tracer_id, number)
            _, report = engine.communicate(timeout=60)
        finally:
            engine.kill()
    assert (b"the tracer has ended" in report) == (target == "tracer")
    assert eventually(lambda: not processes_with(str(tmp_path)) and not list(tmp_path.iterdir()))


HOLDER = "ipcmk -M 12345 -S 2; echo >/dev/shm/f; mkfifo /tmp/p; setsid cat /tmp/p & sleep 99 | getent hosts a; sleep 99"


def test_kills_leave_nothing() -> None:
    """No process, descriptor, shared memory or file stays."""

    def left_after(kills: int) -> list[int]:
        faults = [
            kind(at_ns=(2 * number + step) * 100 * MS, peer="a")
            for number in range(kills)
            for step, kind in ((1, PeerKill), (2, PeerResurrect))
        ]
        ran = run({"a": shell(HOLDER)}, mutations=tuple(faults), seconds=1 + kills // 5)
        assert (sum(line.startswith("Shared memory id") for line in ran.printed()), ran.failures()) == (kills + 1, [])
        pid = tracer().process.pid
        segments = [line.split() for line in Path("/proc/sysvipc/shm").read_text().splitlines()]
        return [
            len(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()),
            *[len(list(Path(f"/proc/{owner}/fd").iterdir())) for owner in (pid, "self")],
            sum(segment[4] == str(pid) for segment in segments),
            len(list(tracer().directory.rglob("*"))),
        ]

    assert left_after(0) == left_after(10)


def test_another_user_gets_the_digest_of_root() -> None:
    as_nobody = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", "env"]
    check = [*as_nobody, sys.executable, "-c", "import tests.processes.executable.support"]
    if os.getuid() or not shutil.which("setpriv") or subprocess.run(check, cwd=ROOT, check=False).returncode:
        pytest.skip("needs root, and a Python and a project that all users can read")
    script = f"id; date; ls -lai . /tmp; head -c 8 /dev/urandom | od -x; {HOLDER}"
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o777)
        home = tempfile.mkdtemp(dir=directory)  # only root may read it
        environment = {**os.environ, "TMPDIR": directory, "HOME": home, "SCRIPT": script}
        digests = [
            subprocess.check_output([*user, sys.executable, "-c", ENGINE], cwd=ROOT, env=environment, timeout=120)
            for user in ([], as_nobody)
        ]
    assert digests[0] == digests[1]
