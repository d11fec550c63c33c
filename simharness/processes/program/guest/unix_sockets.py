"""Unix domain stream sockets for a program, implemented as simulated TCP over loopback.

Binding to a path takes a free port on a reserved loopback address, and records the port in
`KERNEL.unix_ports`, where `connect_path` finds it. A real socket file is created too, so that the
program can see and remove it.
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
        if not path.startswith("\0"):
            try:
                os.mknod(path, stat.S_IFSOCK | 0o755)
            except FileExistsError:
                raise failure(errno.EADDRINUSE) from None
        self.bind(_RESERVED_ENDPOINT)
        self.path = path
        KERNEL.unix_ports[os.path.realpath(path)] = self.local

    def connect_path(self, path: str) -> None:
        """Start to connect.

        Raises:
            OSError: ENOENT or ECONNREFUSED, if no socket listens there.
        """
        target = KERNEL.unix_ports.get(os.path.realpath(path))
        if target is None or (not os.path.lexists(path) and not path.startswith("\0")):
            raise failure(errno.ECONNREFUSED if os.path.lexists(path) else errno.ENOENT)
        self.connect(target)
        self.remote_path = path

    def accept(self) -> Self:
        """Return the first waiting connection."""
        accepted = super().accept()
        accepted.path = self.path
        return accepted
