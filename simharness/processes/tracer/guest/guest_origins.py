"""Tell the tracer the origin of the data that this process is about to send on a TCP connection.

An *origin* is the application's source lines on the stack, and the HTTP request or job that they serve
(`processes/guest/origins.py`). Reports use it to show which code has sent a statement. The *tracer* handles
this process's system calls, and marks the byte of the connection at which each origin begins (`OriginMarks`).

Drivers that are written in Python all send through a socket's methods. Only the libraries that send
from C need a hook of their own. The stack at the system call would not do: psycopg2 has released the
GIL by then, and uvloop sends after the task has been suspended.

Recording origins must not change the run. To add a hook for a library:

- Register it in `install` with `after_file_import`. Importing the library here would change the program.
- Pass `_watch` only methods that are written in C, so that the program keeps its *stall points*, the
  lines at which a fault can delay a thread.
- Make no system call, because that would change the timing. The two origin requests take no virtual time.
- Do not raise, even for a closed connection. The program would get that error in place of the library's.
- Add a case to `tests/processes/executable/test_origins.py`, which compares runs with and without origins.
"""

import _socket
from collections.abc import Callable
from functools import wraps
from typing import Any, Final

from simharness.processes.guest.hooks import after_file_import, replace
from simharness.processes.guest.origins import current_origin, follow_handovers
from simharness.processes.tracer.shared.guest_script import request

_family_of: Final = vars(_socket.socket)["family"].__get__
"""Avoids the property of `socket.socket`, which is slow."""


def install() -> None:
    """Announce the origins of all sends from now on."""
    follow_handovers()
    _watch(_socket.socket, ("send", "sendall", "sendmsg"), _announce_socket)
    after_file_import("psycopg.pq", _watch_psycopg)
    after_file_import("psycopg2.extensions", _watch_psycopg2)
    after_file_import(
        "uvloop", lambda module: _watch(module.loop.TCPTransport, ("write", "writelines"), _announce_uvloop)
    )


def _watch_psycopg(module: Any) -> None:
    def announce(connection: Any) -> None:
        if connection.status == module.ConnStatus.OK:
            _announce(connection.socket)

    _watch(module.PGconn, ("send_query", "send_query_params", "send_prepare", "send_query_prepared"), announce)


def _watch_psycopg2(module: Any) -> None:
    def announce(connection: Any) -> None:
        if connection is not None and not connection.closed:
            _announce(connection.fileno())

    names = ("execute", "executemany", "callproc", "copy_expert", "copy_from", "copy_to")
    _watch(module.cursor, names, lambda cursor: announce(cursor.connection))
    _watch(module.connection, ("commit", "rollback"), announce)


def _announce(descriptor: int) -> None:
    request("origin_at_descriptor", descriptor, current_origin())


def _announce_socket(sock: _socket.socket) -> None:
    if _family_of(sock) != _socket.AF_UNIX:
        _announce(_socket.socket.fileno(sock))


def _announce_uvloop(transport: Any) -> None:
    if transport.is_closing():
        return
    # The transport has cached its addresses. Asking for its descriptor would make a system call.
    local = transport.get_extra_info("sockname")
    remote = transport.get_extra_info("peername")
    if local and remote:
        # The tracer has not seen the bytes that uvloop still buffers. The new origin begins after them.
        buffered_bytes = transport.get_write_buffer_size()
        request("origin_at_ports", local[1], remote[1], buffered_bytes, current_origin())


def _watch(owner: type, names: tuple[str, ...], announce: Callable[[Any], None]) -> None:
    """Make each named method of a class call `announce(self)` before it runs."""
    for name in names:
        replace(owner, name, _announcing(getattr(owner, name), announce))


def _announcing(method: Callable[..., Any], announce: Callable[[Any], None]) -> Callable[..., Any]:
    @wraps(method)
    def send(self: object, /, *args: Any, **kwargs: Any) -> Any:
        announce(self)
        try:
            return method(self, *args, **kwargs)
        except BaseException as error:
            # Hide this frame. Whether an outage excuses an error depends on the frame that raised it.
            if error.__traceback__ is not None:
                error.__traceback__ = error.__traceback__.tb_next
            raise

    return send
