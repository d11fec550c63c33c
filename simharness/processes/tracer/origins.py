"""Note from which byte of a TCP connection on the data has a new origin.

A Python process announces the origin before it sends (`guest/guest_origins.py`). The machine reports
the resulting marks at the end of its turn. These requests take no virtual time.
"""

from contextlib import suppress
from typing import Any

import msgspec

from simharness.processes.net.socket_files import StreamSocket
from simharness.processes.net.stream import Connection
from simharness.processes.shared.process_protocol import OriginMark, RawOrigin
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.threads import Thread


class OriginMarks:
    """The marks of one machine that have not been reported yet."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._marks: list[OriginMark] = []

    def origin_at_descriptor(self, thread: Thread, descriptor: int, origin: list[Any]) -> None:
        """Request: the next data that is written to this descriptor has this origin."""
        with suppress(OSError):  # it is closed
            virtual = self._machine.virtual_files.find(thread, descriptor)
            if virtual is not None and isinstance(virtual.file, StreamSocket):
                self._add(virtual.file.connection, 0, origin)

    def origin_at_ports(
        self, _thread: Thread, local_port: int, remote_port: int, buffered_bytes: int, origin: list[Any]
    ) -> None:
        """Request: the data that follows the bytes in the process's own buffer has this origin."""
        self._add(self._machine.stack.connection_between(local_port, remote_port), buffered_bytes, origin)

    def _add(self, connection: Connection | None, buffered_bytes: int, origin: list[Any]) -> None:
        # Reports do not show the traffic within a machine.
        if connection is None or connection.local.address == connection.remote.address:
            return
        ports = connection.local.port, connection.remote.port
        sequence = connection.end_of_data() + buffered_bytes
        self._marks.append(OriginMark(ports, sequence, msgspec.convert(origin, RawOrigin)))

    def take(self) -> list[OriginMark]:
        """Return the marks since the last call."""
        marks = self._marks
        self._marks = []
        return marks
