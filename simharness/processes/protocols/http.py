"""Read HTTP/1.0 and HTTP/1.1 (RFC 9112), for fault injection and for reports.

`_Reader` summarises each request during the run, as in `PUT /orders/*`. `_exchanges` pairs requests
with responses for a report. `exchange.py` explains both passes. The public functions serve the
consistency check, which replays recorded requests.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from simharness.processes.protocols.exchange import HIDDEN, Describe, Exchange, Intent, WireProtocol
from simharness.processes.protocols.payloads import PayloadFrame
from simharness.processes.shared.interactions import RequestEffect

_REQUEST_LINE: Final = re.compile(rb"([A-Z]+) (\S+) HTTP/1\.[01]\r\n")
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.[01] (\d{3}) ?([^\r\n]*)\r\n")
_HOST: Final = re.compile(rb"\r\nhost: *([^:\r\n]*)", re.IGNORECASE)
_CHUNK: Final = re.compile(rb"([0-9a-fA-F]{1,8})[^\r\n]*\r\n")
_SAFE_METHODS: Final = (b"GET", b"HEAD", b"OPTIONS")
_SHOWN_HEADERS: Final = re.compile(r"idempoten|^if-|^etag$|^location$|^retry-after$|^upgrade$")
"""Headers that decide what a retry or a concurrent request does."""
_CREDENTIALS: Final = re.compile(rb"\n(?:(?:proxy-)?authorization|cookie): ?([^\r\n]*)", re.IGNORECASE)
_USER_INFO: Final = re.compile(r"(?<=://)[^/?#\s]+(?=@)")
"""The user and the password in a URL."""
_UNFINISHED_LINE: Final = re.compile(rb"[A-Z]+( [ -~]*\r?)?")
_ID_IN_PATH: Final = re.compile(r"(?<=/)(?!v\d\w{0,6}(?:/|$))[^/]*[\d%@][^/]*")
"""A path segment that looks like an id: it has a digit, `%` or `@`, and is not a version such as `v1`."""
_CRLF: Final = b"\r\n"
_BLANK_LINE: Final = b"\r\n\r\n"
_SWITCHING_PROTOCOLS: Final = b"101"


class _Reader:
    """The `RequestReader` for HTTP."""

    def take(self, data: bytes) -> tuple[Intent | None, int]:
        """Return the first request, once its body is complete: only then can it take effect."""
        line = _REQUEST_LINE.match(data)
        if line is None:
            if not _UNFINISHED_LINE.fullmatch(data):
                raise ValueError("not HTTP")
            return None, 0
        request = _parse_message(data, line, describe=lambda _: "")
        if request is None or request.is_truncated:
            return None, 0
        return Intent(" ".join(method_and_path(data)), _effect(line[1])), request.frame.end


def method_and_path(request: bytes) -> tuple[str, str]:
    """Return the method of a request, and its path without the query and without ids."""
    method, _ = request.split(b" ", 1)
    return method.decode(), without_ids(target_of(request))


def target_of(request: bytes) -> str:
    """Return the path of a request, with its query."""
    _, target, _ = request.split(b" ", 2)
    return target.decode("latin-1")


def without_ids(url: str) -> str:
    """Return a URL without its query, and with `*` for each part of its path that looks like an id."""
    return _ID_IN_PATH.sub("*", url.partition("?")[0])


def is_safe(method: str) -> bool:
    """Tell whether a method is meant only to read (RFC 9110 section 9.2.1)."""
    return method.encode() in _SAFE_METHODS


def host_of(request: bytes) -> str:
    """Return the name in the header `Host` of a request, without its port."""
    host = _HOST.search(request)
    return host[1].decode("latin-1") if host else ""


def as_get(request: bytes, path: str) -> bytes:
    """Build a GET request for `path`, addressed to the same host as `request`."""
    return f"GET {path} HTTP/1.1\r\nHost: {host_of(request)}\r\n\r\n".encode("latin-1")


def _effect(method: bytes) -> RequestEffect:
    return RequestEffect.READ if method in _SAFE_METHODS else RequestEffect.WRITE


class _Message(NamedTuple):
    frame: PayloadFrame
    is_truncated: bool
    """Whether the stream ends before the body does."""


class _Response(NamedTuple):
    frame: PayloadFrame | None
    """None if the server has not sent the headers of a final response."""
    next_offset: int
    is_error: bool = False
    is_tunnel: bool = False
    """Whether the rest of the connection is no longer HTTP."""


def _exchanges(sent: bytes, received: bytes, describe: Describe) -> Iterator[Exchange]:
    """Yield the exchanges of a connection, for as long as it speaks HTTP."""
    request_offset = response_offset = 0
    while line := _REQUEST_LINE.match(sent, request_offset):
        request = _parse_message(sent, line, describe)
        if request is None:
            return
        method, target = line.groups()
        response = _read_response(received, response_offset, method, describe)
        path = _USER_INFO.sub(HIDDEN, target.decode("latin-1")).partition("?")[0]
        yield Exchange(request.frame, response.frame, _effect(method), response.is_error, touches=(path,))
        if request.is_truncated or response.is_tunnel:
            return
        request_offset = request.frame.end
        response_offset = response.next_offset


def _read_response(received: bytes, offset: int, method: bytes, describe: Describe) -> _Response:
    """Read the final response to a request, skipping interim responses such as `100 Continue`."""
    while status_line := _STATUS_LINE.match(received, offset):
        code = status_line[1]
        is_error = code >= b"500"
        is_tunnel = code == _SWITCHING_PROTOCOLS or (method == b"CONNECT" and code.startswith(b"2"))
        is_interim = code.startswith(b"1") and not is_tunnel
        has_body = not (is_tunnel or is_interim or method == b"HEAD" or code in (b"204", b"304"))
        message = _parse_message(received, status_line, describe, has_body=has_body)
        if message is None:
            return _Response(None, offset, is_error)
        offset = len(received) if message.is_truncated else message.frame.end
        if not is_interim:
            return _Response(message.frame, offset, is_error, is_tunnel)
    return _Response(None, offset)


def _parse_message(data: bytes, line: re.Match[bytes], describe: Describe, *, has_body: bool = True) -> _Message | None:
    """Parse the message whose request line or status line is `line`. Return None if its headers are incomplete."""
    head_end = data.find(_BLANK_LINE, line.end() - len(_CRLF))
    if head_end < 0:
        return None
    headers = {}
    for field in data[line.end() : head_end].decode("latin-1").split("\r\n"):
        name, _, value = field.partition(":")
        headers[name.lower()] = value.strip()
    body_start = head_end + len(_BLANK_LINE)
    body, end = (
        _read_body(data, body_start, headers, is_reply=line.re is _STATUS_LINE) if has_body else (b"", body_start)
    )

    words = [b" ".join(line.groups()).decode("latin-1").strip()]
    words += [f"[{name}: {value}]" for name, value in headers.items() if _SHOWN_HEADERS.search(name)]
    if end is None:
        words.append("(its body does not end)")
    elif body:
        words.append(describe(body))
    text = _USER_INFO.sub(HIDDEN, " ".join(filter(None, words)))
    return _Message(PayloadFrame(line.start(), end or body_start, text), is_truncated=end is None)


def _read_body(data: bytes, start: int, headers: dict[str, str], *, is_reply: bool) -> tuple[bytes, int | None]:
    """Return a body and its end offset, which is None if the body is incomplete (RFC 9112 section 6.3)."""
    if "chunked" in headers.get("transfer-encoding", "").lower():
        return _read_chunked_body(data, start)
    if "content-length" in headers:
        end = start + int(headers["content-length"])
    elif is_reply:
        end = len(data)  # the body lasts until the server closes the connection
    else:
        end = start
    if not start <= end <= len(data):
        return b"", None
    return data[start:end], end


def _read_chunked_body(data: bytes, offset: int) -> tuple[bytes, int | None]:
    chunks: list[bytes] = []
    while size_line := _CHUNK.match(data, offset):
        length = int(size_line[1], 16)
        start = size_line.end()
        if length == 0:
            trailers_end = data.find(_BLANK_LINE, start - len(_CRLF))
            if trailers_end < 0:
                break
            return b"".join(chunks), trailers_end + len(_BLANK_LINE)
        chunks.append(data[start : start + length])
        offset = start + length + len(_CRLF)
    return b"", None


PROTOCOL: Final = WireProtocol(_REQUEST_LINE, _Reader, _exchanges, can_upgrade=True, credentials=_CREDENTIALS)
