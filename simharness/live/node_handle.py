"""Spawns one child process of a live (real-time) run, and reads its reports.

The coordinator has a `NodeHandle` for each process. Commands go to the child's standard input, and
reports come from its standard output, as lines of JSON (`channel.py`). A handle goes through these
steps, all on the coordinator's event loop:

1. The constructor spawns the process and sends its setup. The reply sets `ready`.
2. `start` lets the process join the run.
3. The process finishes, which sets `done`, or the coordinator calls `kill`.
4. `close` releases the pipes. It is always needed, and is allowed at any step.
"""

import asyncio
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from simharness.live.channel import (
    FinalReport,
    NodeReport,
    ReadyReport,
    ReportReader,
    SetupCommand,
    StartCommand,
    encode_message,
    write_all,
)
from simharness.support import own_package
from simharness.support.child_process import ChildProcess

_BOOT: Final = "import sys; sys.path[:0] = sys.argv[1:]; from simharness.live.process_entry import main; main()"
_CLEANUP_S: Final = 5
"""How long a process may take to remove the disks of the run, after the coordinator was killed."""
_READ_BYTES: Final = 1 << 16
_MAX_ERROR_CHARS: Final = 500


class NodeHandle:
    """The coordinator's side of the process of one peer or relay.

    Args:
        loop: The coordinator's event loop.
        setup: The configuration of the process.
        bound: Its socket, which it inherits.
        on_report: Receives every report, and None if the process's output ends before `close`.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        setup: SetupCommand,
        bound: socket.socket,
        on_report: Callable[["NodeHandle", NodeReport | None], object],
    ) -> None:
        self.subject = setup.subject
        """The id of the peer or relay."""
        self.ready = False
        """Whether the process has sent `ReadyReport`."""
        self.done = False
        """Whether the process has sent `FinalReport`."""
        self.expected_to_die = False
        """Whether we have killed the process. An exit is an error unless this or `done` is true."""
        self._loop = loop
        self._on_report = on_report
        self._reports = ReportReader()
        self._process = ChildProcess(
            [sys.executable, "-c", _BOOT, own_package.IMPORT_ROOT, *sys.path],
            grace_s=_CLEANUP_S,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            pass_fds=(bound.fileno(),),
        )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._in_fd = self._process.stdin.fileno()
        self._out_fd = self._process.stdout.fileno()
        loop.add_reader(self._out_fd, self._on_output)
        assert self._process.stderr is not None
        self._stderr = self._process.stderr
        self._stderr_tail = b""
        os.set_blocking(self._stderr.fileno(), False)
        loop.add_reader(self._stderr.fileno(), self._read_stderr)
        self._send(encode_message(setup))

    def start(self, start_command: StartCommand) -> None:
        """Tell the process to join the run. Call this once, when it is `ready`."""
        self._send(encode_message(start_command))

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, if it is still running."""
        self._process.send_signal(number)

    def kill(self) -> None:
        """End the process and all its children, and wait until it has ended."""
        self.expected_to_die = True
        self._process.kill()
        self._drain()

    def close(self) -> None:
        """Kill the process if it still runs, and close its pipes."""
        self.kill()
        self._loop.remove_reader(self._out_fd)
        if not self._stderr.closed:
            self._loop.remove_reader(self._stderr.fileno())
        self._process.stop()

    def describe_exit(self) -> str:
        """Describe an unexpected exit by its code and the last line of standard error."""
        code = self._process.wait()
        self._read_stderr()
        text = self._stderr_tail.decode(errors="replace").strip()
        return f"the process ended with {code}" + (f": {text.splitlines()[-1][:_MAX_ERROR_CHARS]}" if text else "")

    def _send(self, data: bytes) -> None:
        with suppress(BrokenPipeError):  # `_on_output` will notice that the process has died
            write_all(self._in_fd, data)

    def _on_output(self) -> None:
        data = os.read(self._out_fd, _READ_BYTES)
        for report in self._reports.feed(data):
            if isinstance(report, ReadyReport):
                self.ready = True
            elif isinstance(report, FinalReport):
                self.done = True
            self._on_report(self, report)
        if not data:
            self._loop.remove_reader(self._out_fd)
            self._on_report(self, None)

    def _read_stderr(self) -> None:
        """Empty the pipe so that the process does not block, and keep the tail for `describe_exit`."""
        data: bytes | None = self._stderr.read()  # None if the pipe is empty but still open
        if data == b"":
            self._loop.remove_reader(self._stderr.fileno())
        elif data:
            self._stderr_tail = (self._stderr_tail + data)[-_READ_BYTES:]

    def _drain(self) -> None:
        """Read the remaining reports of a killed process."""
        os.set_blocking(self._out_fd, False)
        with suppress(BlockingIOError):
            while data := os.read(self._out_fd, _READ_BYTES):
                for report in self._reports.feed(data):
                    self._on_report(self, report)
