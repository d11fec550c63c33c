"""Unix domain stream sockets for a program, implemented as simulated TCP over loopback.

Binding to a path takes a free port on a reserved loopback address, and records the port in
`KERNEL.unix_ports`, where `connect_path` finds it. A real socket file is created too, so that the
program can see and remove it. An abstract name starts with a zero byte, has no file, and is released
when its socket closes.
"""

import _socket as real
import errno
import os
import stat
from typing import Final, Self

from simharness.processes.net.errors import failure
from simharness.processes.net.socket_files import StreamSocket
from simharness.processes.net.stack import Stack
from simharness.processes.net.stream import Connection, Endpoint
from simharness.processes.program.guest.kernel import KERNEL

_RESERVED_ENDPOINT: Final = Endpoint("127.255.0.1", 0)
"""Loopback address for sockets of the Unix domain. Other sockets do not use it."""


def _is_abstract(path: str) -> bool:
    return path.startswith("\0")


def unix_address(path: str) -> str | bytes:
    """Return a path as `getsockname` does, which uses bytes for an abstract name."""
    return os.fsencode(path) if _is_abstract(path) else path


class UnixSocket(StreamSocket):
    """A stream socket of the Unix domain: a connection within the machine, with paths as addresses."""

    def __init__(self, stack: Stack, connection: Connection | None = None) -> None:
        super().__init__(stack, connection)
        self.family = int(real.AF_UNIX)
        self.path = ""
        self.remote_path = ""

    def bind_path(self, path: str) -> None:
        """Bind to a path, and create it in the file system.

        Raises:
            OSError: EINVAL, or EADDRINUSE if the path exists.
        """
        if self._binding is not None:
            raise failure(errno.EINVAL)
        if _is_abstract(path):
            if path in KERNEL.unix_ports:
                raise failure(errno.EADDRINUSE)
        else:
            try:
                os.mknod(path, stat.S_IFSOCK | 0o755)
            except FileExistsError:
                raise failure(errno.EADDRINUSE) from None
        self.bind(_RESERVED_ENDPOINT)
        self.path = path
        KERNEL.unix_ports[path if _is_abstract(path) else os.path.realpath(path)] = self.local

    def connect_path(self, path: str) -> None:
        """Start to connect.

        Raises:
            OSError: ENOENT or ECONNREFUSED, if no socket listens there.
        """
        target = KERNEL.unix_ports.get(path if _is_abstract(path) else os.path.realpath(path))
        if not _is_abstract(path) and not os.path.lexists(path):
            raise failure(errno.ENOENT)
        if target is None:
            raise failure(errno.ECONNREFUSED)
        self.connect(target)
        self.remote_path = path

    def accept(self) -> Self:
        """Return the first waiting connection."""
        accepted = super().accept()
        accepted.path = self.path
        return accepted

    def close(self) -> None:
        """Close the socket, and release its abstract name."""
        # An accepted socket has the listener's name, but no binding.
        if _is_abstract(self.path) and self._binding is not None:
            KERNEL.unix_ports.pop(self.path, None)
        super().close()
