"""TLS connections of sockets. `ssl.SSLSocket` uses memory buffers here, because its C code would read real descriptors."""

import os
import ssl
from collections.abc import Callable
from typing import Any, Final

from simharness.processes.program.guest.sockets import Socket

_HEADER: Final = 5
"""A TLS record begins with its type, a version, and its length in two bytes."""


class TlsConnection:
    """Replaces `_ssl._SSLSocket` for `SSLSocket`, on a simulated socket."""

    def __init__(
        self,
        context: ssl.SSLContext,
        sock: Any,
        server_side: bool,
        server_hostname: str | None,
        owner: Any,
        session: Any,
    ) -> None:
        self._socket = sock
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._unsent = b""
        self._accepted = 0
        """How many bytes were encrypted by a call of `write` that has to be repeated."""
        self._header = b""
        self._record_bytes_left = 0
        """How many bytes are left of the record whose header was received."""
        wrap: Any = context._wrap_bio  # type: ignore[attr-defined]  # as SSLObject does
        self._tls = wrap(
            self._incoming,
            self._outgoing,
            server_side=server_side,
            server_hostname=server_hostname,
            owner=owner,
            session=session,
        )

    def __getattr__(self, name: str) -> Any:
        return getattr(self._tls, name)

    def do_handshake(self) -> None:
        """Perform the TLS handshake."""
        self._run(self._tls.do_handshake)

    def read(self, *arguments: Any) -> Any:
        """Receive and decrypt."""
        return self._run(self._tls.read, *arguments)

    def write(self, data: Any) -> int:
        """Encrypt and send.

        Raises:
            SSLWantWriteError: If a non-blocking socket is full. The caller repeats the call with the same data.
        """
        if self._accepted:
            self._send()
        else:
            self._accepted = self._run(self._tls.write, data)
        if self._unsent:
            raise ssl.SSLWantWriteError(ssl.SSL_ERROR_WANT_WRITE, "The operation did not complete (write)")
        count, self._accepted = self._accepted, 0
        return count

    def shutdown(self) -> Any:
        """Send the closing message, and wait for that of the other side."""
        self._run(self._tls.shutdown)
        return self._socket

    def _run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call `function` until it needs no more input, and transfer the bytes in both directions."""
        while True:
            try:
                return function(*arguments)
            except ssl.SSLWantReadError:
                self._send()
                self._receive()
            finally:
                self._send()

    def _send(self) -> None:
        self._unsent += self._outgoing.read()
        while self._unsent:
            try:
                self._unsent = self._unsent[Socket.send(self._socket, self._unsent) :]
            except BlockingIOError:
                return

    def _receive(self) -> None:
        """Receive a part of one record. Later records stay in the socket, so that `select` reports them."""
        try:
            data = Socket.recv(self._socket, self._record_bytes_left or _HEADER - len(self._header))
        except BlockingIOError:
            raise ssl.SSLWantReadError(ssl.SSL_ERROR_WANT_READ, "The operation did not complete (read)") from None
        if not data:
            self._incoming.write_eof()
            return
        self._incoming.write(data)
        if self._record_bytes_left:
            self._record_bytes_left -= len(data)
            return
        self._header += data
        if len(self._header) == _HEADER:
            self._record_bytes_left, self._header = int.from_bytes(self._header[-2:], "big"), b""


def install() -> None:
    """Make `SSLContext.wrap_socket` use `TlsConnection`, and `RAND_bytes` the random numbers of the peer."""

    def wrap_socket(
        context: ssl.SSLContext,
        sock: Any,
        server_side: bool,
        server_hostname: str | None = None,
        *,
        owner: Any = None,
        session: Any = None,
    ) -> TlsConnection:
        return TlsConnection(context, sock, server_side, server_hostname, owner, session)

    ssl.RAND_bytes = os.urandom
    ssl.SSLContext._wrap_socket = wrap_socket  # type: ignore[attr-defined]  # private, so it has no stub
