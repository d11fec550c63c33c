"""Make `ssl.SSLSocket` work on simulated sockets.

OpenSSL normally reads and writes the socket's descriptor directly, but a simulated descriptor means
nothing to the real kernel. So OpenSSL works on two memory buffers instead, as it does for asyncio,
and we copy the encrypted bytes between those buffers and the socket. The encryption itself is real.
"""

import os
import ssl
from collections.abc import Callable
from typing import Any, Final

from simharness.processes.program.guest.sockets import Socket

_RECORD_HEADER_BYTES: Final = 5
"""A TLS record begins with its type, a version, and its length in two bytes."""


class TlsConnection:
    """Replaces `_ssl._SSLSocket`. Everything except I/O is delegated to the real TLS object.

    `sock` is the `SSLSocket`, whose `send` and `recv` lead back here. Raw I/O therefore calls the
    methods of the base class, `Socket`, explicitly.
    """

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
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._unsent = b""
        """Encrypted bytes that did not fit into the socket yet."""
        self._pending_write_size = 0
        """The plaintext length of an unfinished `write`. Its retry must not encrypt the data again."""
        self._header = b""
        """The part of the next record's header that has been received."""
        self._record_bytes_left = 0
        """The unread bytes of the current record's body. It is 0 while a header is being read."""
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
        self._call_with_io(self._tls.do_handshake)

    def read(self, *arguments: Any) -> Any:
        """Receive and decrypt."""
        return self._call_with_io(self._tls.read, *arguments)

    def write(self, data: Any) -> int:
        """Encrypt and send.

        Raises:
            SSLWantWriteError: If a non-blocking socket is full. The caller repeats the call with the same data.
        """
        if self._pending_write_size:
            self._flush_outgoing()
        else:
            self._pending_write_size = self._call_with_io(self._tls.write, data)
        if self._unsent:
            raise ssl.SSLWantWriteError(ssl.SSL_ERROR_WANT_WRITE, "The operation did not complete (write)")
        count = self._pending_write_size
        self._pending_write_size = 0
        return count

    def shutdown(self) -> Any:
        """Exchange `close_notify` alerts with the other side, and return the underlying socket."""
        self._call_with_io(self._tls.shutdown)
        return self._socket

    def _call_with_io(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call `function` until it needs no more input, and transfer the bytes in both directions."""
        while True:
            try:
                return function(*arguments)
            except ssl.SSLWantReadError:
                self._flush_outgoing()
                self._fill_incoming()
            finally:
                self._flush_outgoing()

    def _flush_outgoing(self) -> None:
        self._unsent += self._outgoing.read()
        while self._unsent:
            try:
                self._unsent = self._unsent[Socket.send(self._socket, self._unsent) :]
            except BlockingIOError:
                return

    def _fill_incoming(self) -> None:
        """Receive a part of one record. Later records stay in the socket, so that `select` reports them."""
        size = self._record_bytes_left
        if size == 0:
            size = _RECORD_HEADER_BYTES - len(self._header)
        try:
            data = Socket.recv(self._socket, size)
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
        if len(self._header) == _RECORD_HEADER_BYTES:
            self._record_bytes_left = int.from_bytes(self._header[-2:], "big")
            self._header = b""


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
