"""Send recorded HTTP requests again, from the test peer.

A replay normally needs no change to a request, because the run is identical up to that point. A
*prelude* is the exception. It sends some requests earlier than the test did, so the server may hand
out other random ids. `Rebinding` carries those ids over to the later requests.
"""

import gzip
import re
import socket
import zlib
from contextlib import suppress
from http.client import HTTPException, HTTPResponse
from io import BytesIO
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from simharness.consistency.formats import NO_ANSWER
from simharness.consistency.script import HttpRequest

ANSWER_SECONDS: Final = 60
"""A request that takes longer counts as unanswered."""
_TOKEN: Final = re.compile(rb"[A-Za-z0-9_-]{8,}")
"""Matches a UUID or a random token. A shorter id could occur in a request by chance."""


class Response(NamedTuple):
    """An HTTP response. The default stands for none."""

    status: int = NO_ANSWER
    location: str = ""
    cookies: tuple[str, ...] = ()
    body: bytes = b""
    """After decompression."""


def send(request: HttpRequest) -> Response:
    """Send a request on a new connection, and return its response."""
    try:
        with socket.create_connection((request.peer, request.port), ANSWER_SECONDS) as connection:
            connection.sendall(request.data)
            return _read_response(connection, request.method)
    except OSError:
        return Response()


class _RecordedSocket(NamedTuple):
    """Lets `HTTPResponse` parse bytes that were received earlier."""

    data: bytes

    def makefile(self, _mode: str) -> BytesIO:
        return BytesIO(self.data)


def _read_response(connection: Any, method: str) -> Response:
    try:
        with HTTPResponse(connection, method=method) as response:
            response.begin()
            body = response.read()
    except HTTPException:
        return Response()
    if response.getheader("Content-Encoding") == "gzip":
        with suppress(OSError, EOFError, zlib.error):  # a damaged body is compared as it is
            body = gzip.decompress(body)
    cookies = tuple(response.headers.get_all("Set-Cookie", []))
    return Response(response.status, response.getheader("Location", ""), cookies, body)


class Rebinding:
    """Replaces the ids that the test has received with those that a replay has received in their place.

    This only chooses the requests to send. If it misses an id, the server refuses the request, and
    the check reports that it could not race the pair.
    """

    def __init__(self) -> None:
        self._new_tokens: dict[bytes, bytes] = {}

    def learn(self, request: HttpRequest, response: Response) -> None:
        """Compare a new response with the recorded response to the same request."""
        recorded = _read_response(_RecordedSocket(request.response), request.method)
        for old_part, new_part in zip(_parts_with_ids(recorded), _parts_with_ids(response), strict=True):
            old_tokens = _TOKEN.findall(old_part)
            new_tokens = _TOKEN.findall(new_part)
            if recorded.status != response.status or len(old_tokens) != len(new_tokens):
                continue  # the tokens do not correspond, as in a list that has more items now
            for old, new in zip(old_tokens, new_tokens, strict=True):
                # An equal length keeps `Content-Length` right.
                if old not in new_tokens and len(old) == len(new):
                    self._new_tokens[old] = new

    def apply(self, request: HttpRequest) -> HttpRequest:
        """Return a request with the new ids."""
        return replace(request, data=_TOKEN.sub(lambda token: self._new_tokens.get(token[0], token[0]), request.data))


def _parts_with_ids(response: Response) -> tuple[bytes, bytes, bytes]:
    return response.location.encode(), " ".join(response.cookies).encode(), response.body
