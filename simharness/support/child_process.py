"""Child processes that end with this process, after an optional grace period, even if it is killed with SIGKILL.

Each `ChildProcess` shares a new process group with a *watchdog*, a small shell script that reads from
a pipe. However this process ends, the kernel closes the pipe, and the watchdog then kills the group.
"""

import _socket
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

WATCH_VARIABLE: Final = "SIMHARNESS_WATCH"
"""The environment variable that `simharness watch` sets for its child processes."""

_POLLS_PER_S: Final = 10  # must match the `sleep` in the watchdog
_WAIT_CALLBACK_INTERVAL_S: Final = 0.02
_WATCHDOG_SCRIPT: Final = """
trap '' HUP
read child; read _
polls=$1
while [ "$polls" -gt 0 ] && kill -0 "${child:-$$}"; do command -p sleep 0.1; polls=$((polls - 1)); done
kill -s KILL 0
"""
"""Reads the child's pid, waits for EOF, and kills the group once the child exits or `$1` polls have passed.

If the parent died before sending the pid, the script waits for the whole grace period. It ignores
SIGHUP, which the kernel sends to an orphaned group that has a stopped member.

A thread in the child could not do this job, because the child may hold the GIL, be stopped, or not be
Python at all. `PR_SET_PDEATHSIG` exists only on Linux, and does not reach grandchildren.
"""
_REMOVER_SCRIPT: Final = 'read _ || command -p sleep 1; command -p chmod -R u+rwX "$0"; command -p rm -rf "$0"'
"""Removes a directory. Input that ends without a line means that the parent was killed, and its children need time to end."""
_REMOVAL_GRACE_S: Final = 30


def socket_pair() -> tuple[socket.SocketType, socket.SocketType]:
    """Return the two ends of a connection to a child process.

    This uses the C module, because pytest-socket and network mocks replace `socket.socket` during a test.
    """
    return _socket.socketpair()


def real_seconds() -> float:
    """Return the machine's monotonic clock, for time limits. Unlike `time.monotonic`, freezegun cannot stop it."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)


class ChildProcess(subprocess.Popen[bytes]):
    """A `Popen` in a new process group, which is killed as a whole when this process ends.

    Ctrl-C at the terminal does not reach the group, so the parent decides how its children end. A descendant that moves to another
    group is not killed.

    Example:
        with ChildProcess(["sort"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
            output, _ = child.communicate(lines, timeout=10)

    Args:
        command: The program and its arguments.
        grace_s: How long the child may clean up before it is killed, after `stop` or the death of this
            process. EOF on its standard input is the child's cue to exit.
        options: Passed on to `subprocess.Popen`.

    Raises:
        OSError: If the process cannot be started.
    """

    def __init__(self, command: Sequence[str | Path], *, grace_s: int = 0, **options: Any) -> None:
        self._grace_s = grace_s
        self._parent_pid = os.getpid()
        # The watchdog starts first, so the child is never without one. It leads the group: until we reap it, the id of the group
        # cannot be reused, and `killpg` cannot hit an unrelated process.
        self._watchdog = subprocess.Popen(  # noqa: S603  # a fixed script
            ("/bin/sh", "-c", _WATCHDOG_SCRIPT, "watchdog", str(grace_s * _POLLS_PER_S)),
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            process_group=0,
        )
        assert self._watchdog.stdin is not None
        try:
            super().__init__(command, process_group=self._watchdog.pid, **options)
            self._watchdog.stdin.write(b"%d\n" % self.pid)
        except BaseException:
            self._kill_group()
            raise

    def kill(self) -> None:
        """Kill the child and its group now, and wait for the child. Its pipes stay open, so its last output can be read."""
        if os.getpid() == self._parent_pid:  # a forked copy of the parent runs the same finalizers
            self._kill_group()
            super().kill()  # it may have left the group
            self.wait()

    def stop(self) -> None:
        """Close the child's input, wait for its end for at most `grace_s`, then kill its group and close its other pipes."""
        try:
            with suppress(BrokenPipeError, subprocess.TimeoutExpired):
                if self.stdin is not None:
                    self.stdin.close()
                self.wait(self._grace_s)
        finally:
            self.kill()
            for pipe in filter(None, (self.stdout, self.stderr)):
                pipe.close()

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _kill_group(self) -> None:
        if self._watchdog.returncode is None:
            with suppress(ProcessLookupError, PermissionError):  # macOS raises these if only zombies are left
                os.killpg(self._watchdog.pid, signal.SIGKILL)
            self._watchdog.communicate()


@contextmanager
def temporary_root(prefix: str) -> Iterator[None]:
    """Put all temporary files of a block into one new directory, which is removed even if this process ends by SIGKILL."""
    previous_root = tempfile.tempdir
    root = tempfile.mkdtemp(prefix=prefix)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with ChildProcess(("/bin/sh", "-c", _REMOVER_SCRIPT, root), grace_s=_REMOVAL_GRACE_S, **pipes) as remover:
        tempfile.tempdir = root
        try:
            yield
        finally:
            tempfile.tempdir = previous_root
            remover.communicate(b"\n")


def run_module(
    module: str,
    *arguments: str,
    scratch: str,
    directory: Path | None = None,
    environment: Mapping[str, str] | None = None,
    limit_s: int | None = None,
    wait: Callable[[], None] | None = None,
    pass_fds: Sequence[int] = (),
) -> subprocess.CompletedProcess[bytes]:
    """Run `python -m module arguments...` to its end, with `scratch` as its temporary directory, and capture its output.

    `wait` replaces `limit_s`: it is called repeatedly while the child runs, and kills the child by raising an exception.

    Raises:
        subprocess.TimeoutExpired: If it takes longer than `limit_s`.
    """
    with ChildProcess(
        (sys.executable, "-m", module, *arguments),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        cwd=directory,
        pass_fds=pass_fds,
        env={**os.environ, **(environment or {}), "TMPDIR": scratch},
    ) as child:
        while True:
            try:
                stdout, stderr = child.communicate(timeout=limit_s if wait is None else _WAIT_CALLBACK_INTERVAL_S)
            except subprocess.TimeoutExpired:
                if wait is None:
                    raise
                wait()
            else:
                return subprocess.CompletedProcess(child.args, child.returncode, stdout, stderr)
