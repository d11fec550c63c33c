"""Controls the child processes of a live run: start, messages, signals, end."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from simharness.child_process import ChildProcess
from simharness.live.channel import Done, Go, Ready, Report, Reports, Setup, packed, write

_PACKAGE_ROOT: Final = str(Path(__file__).parents[2])
_BOOT: Final = "import sys; sys.path.insert(0, sys.argv[1]); from simharness.live.process_entry import main; main()"
_CLEANUP_S: Final = 5
"""How long a process may take to remove the disks of the run, after the coordinator was killed."""
_BLOCK: Final = 1 << 16
_WORDS: Final = 500


class Child:
    """The coordinator's side of the process of one peer or relay.

    Args:
        loop: The coordinator's event loop.
        setup: The configuration of the process.
        bound: Its socket, which it inherits.
        heard: Receives every report, and None after the last one.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        setup: Setup,
        bound: socket.socket,
        heard: Callable[["Child", Report | None], object],
    ) -> None:
        self.subject, self.instance = setup.subject, setup.instance
        self.ready = self.done = self.expected_to_die = False
        self._loop, self._heard, self._reports = loop, heard, Reports()
        self._process = ChildProcess(
            [sys.executable, "-c", _BOOT, _PACKAGE_ROOT],
            grace_s=_CLEANUP_S,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            pass_fds=(bound.fileno(),),
        )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._in_fd, self._out_fd = self._process.stdin.fileno(), self._process.stdout.fileno()
        loop.add_reader(self._out_fd, self._on_output)
        self._tell(packed(setup))

    def go(self, go: Go) -> None:
        """Start its part of the run."""
        self._tell(packed(go))

    def signal(self, number: signal.Signals) -> None:
        """Send it a signal, if it still runs."""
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
        self._process.stop()

    def last_words(self) -> str:
        """Return how a process ended by itself."""
        code = self._process.wait()
        assert self._process.stderr is not None
        os.set_blocking(self._process.stderr.fileno(), False)  # a worker process of it may keep the pipe open
        text = (self._process.stderr.read() or b"").decode(errors="replace").strip()
        return f"the process ended with {code}" + (f": {text.splitlines()[-1][:_WORDS]}" if text else "")

    def _tell(self, data: bytes) -> None:
        with suppress(BrokenPipeError):  # the process has ended, and the end of its reports shows that
            write(self._in_fd, data)

    def _on_output(self) -> None:
        data = os.read(self._out_fd, _BLOCK)
        for report in self._reports.feed(data):
            self.ready = self.ready or isinstance(report, Ready)
            self.done = self.done or isinstance(report, Done)
            self._heard(self, report)
        if not data:
            self._loop.remove_reader(self._out_fd)
            self._heard(self, None)

    def _drain(self) -> None:
        """Read the remaining reports of a killed process."""
        os.set_blocking(self._out_fd, False)
        with suppress(BlockingIOError):
            while data := os.read(self._out_fd, _BLOCK):
                for report in self._reports.feed(data):
                    self._heard(self, report)


def bound_sockets(address: str, vertices: list[str]) -> dict[str, socket.socket]:
    """Bind a UDP socket for every peer and relay, at ports that the system chooses.

    Raises:
        OSError: If this machine does not have the address.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    sockets: dict[str, socket.socket] = {}
    for vertex in vertices:
        sockets[vertex] = socket.socket(family, socket.SOCK_DGRAM)
        sockets[vertex].bind((address, 0))
    return sockets
