"""Reads HTTP/1.0 and HTTP/1.1 (RFC 9112)."""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from simharness.processes.protocols.exchange import HIDDEN, Describe, Exchange, Intent, WireProtocol
from simharness.processes.protocols.payloads import PayloadFrame
from simharness.simulator.process_formats.interactions import RequestEffect

_START: Final = re.compile(rb"([A-Z]+) (\S+) HTTP/1\.[01]\r\n")
_STATUS: Final = re.compile(rb"HTTP/1\.[01] (\d{3}) ?([^\r\n]*)\r\n")
_HOST: Final = re.compile(rb"\r\nhost: *([^:\r\n]*)", re.IGNORECASE)
_CHUNK: Final = re.compile(rb"([0-9a-fA-F]{1,8})[^\r\n]*\r\n")
_SAFE_METHODS: Final = (b"GET", b"HEAD", b"OPTIONS")
_SHOWN_HEADERS: Final = re.compile(r"idempoten|^if-|^etag$|^location$|^retry-after$|^upgrade$")
"""Headers that decide what a retry or a concurrent request does."""
_CREDENTIALS: Final = re.compile(rb"\n(?:(?:proxy-)?authorization|cookie): ?([^\r\n]*)", re.IGNORECASE)
_USER_INFO: Final = re.compile(r"(?<=://)[^/?#\s]+(?=@)")
"""The user and the password in a URL."""
_UNFINISHED_LINE: Final = re.compile(rb"[A-Z]+( [ -~]*\r?)?")
_VALUE: Final = re.compile(r"(?<=/)(?!v\d\w{0,6}(?:/|$))[^/]*[\d%@][^/]*")
"""A part of a path that looks like an id. A version such as `v1` is none."""


class _Reader:
    """Reads the requests of a client while the run goes on."""

    def take(self, data: bytes) -> tuple[Intent | None, int]:
        """Return the first request, once its body is complete: only then can it take effect."""
        line = _START.match(data)
        if line is None and not _UNFINISHED_LINE.fullmatch(data):
            raise ValueError("not HTTP")
        request = line and _message(data, line, lambda _: "")
        if not line or not request or request.is_last:
            return None, 0
        return Intent(" ".join(method_and_path(data)), _effect(line[1])), request.frame.end


def method_and_path(request: bytes) -> tuple[str, str]:
    """Return the method of a request, and its path without the query and without ids."""
    method, target, _ = request.split(b" ", 2)
    return method.decode(), _VALUE.sub("*", target.decode("latin-1").partition("?")[0])


def host_of(request: bytes) -> str:
    """Return the name in the header `Host` of a request, without its port."""
    host = _HOST.search(request)
    return host[1].decode("latin-1") if host else ""


def as_get(request: bytes, path: str) -> bytes:
    """Return a GET of a path at the host of a request."""
    return f"GET {path} HTTP/1.1\r\nHost: {host_of(request)}\r\n\r\n".encode("latin-1")


def _effect(method: bytes) -> RequestEffect:
    return RequestEffect.READ if method in _SAFE_METHODS else RequestEffect.WRITE


class _Message(NamedTuple):
    frame: PayloadFrame
    is_last: bool
    """Whether the rest of the stream is not HTTP, or belongs to a body that does not end."""


def _exchanges(sent: bytes, received: bytes, describe: Describe) -> Iterator[Exchange]:
    """Yield the exchanges of a connection, as far as it speaks HTTP."""
    request_at = reply_at = 0
    while (line := _START.match(sent, request_at)) and (request := _message(sent, line, describe)):
        reply, code = None, b""
        while (status := _STATUS.match(received, reply_at)) and code[:1] in (b"", b"1") and code != b"101":
            code = status[1]
            is_tunnel = code == b"101" or (line[1] == b"CONNECT" and code[:1] == b"2")
            has_body = not (is_tunnel or line[1] == b"HEAD" or code[:1] == b"1" or code in (b"204", b"304"))
            if (reply := _message(received, status, describe, has_body=has_body)) is None:
                break
            reply_at = len(received) if is_tunnel or reply.is_last else reply.frame.end
            request = request._replace(is_last=request.is_last or is_tunnel)
        is_final = code[:1] != b"1" or code == b"101"  # `100 Continue` only asks for the body
        yield Exchange(
            request.frame,
            reply.frame if reply and is_final else None,
            _effect(line[1]),
            is_error=code >= b"500",
            touches=(_USER_INFO.sub(HIDDEN, line[2].decode("latin-1")).partition("?")[0],),
        )
        request_at = len(sent) if request.is_last else request.frame.end


def _message(data: bytes, line: re.Match[bytes], describe: Describe, *, has_body: bool = True) -> _Message | None:
    """Return the message that begins with a line; None if its headers are cut off."""
    head_end = data.find(b"\r\n\r\n", line.end() - 2)
    if head_end < 0:
        return None
    fields = (field.partition(":") for field in data[line.end() : head_end].decode("latin-1").split("\r\n"))
    headers, start = {name.lower(): value.strip() for name, _, value in fields}, head_end + 4
    body, end = _body(data, start, headers, is_reply=line.re is _STATUS) if has_body else (b"", start)
    words = [
        b" ".join(line.groups()).decode("latin-1").strip(),
        *(f"[{name}: {value}]" for name, value in headers.items() if _SHOWN_HEADERS.search(name)),
        "(its body does not end)" if end is None else describe(body) if body else "",
    ]
    text = _USER_INFO.sub(HIDDEN, " ".join(filter(None, words)))
    return _Message(PayloadFrame(line.start(), end or start, text), end is None)


def _body(data: bytes, at: int, headers: dict[str, str], *, is_reply: bool) -> tuple[bytes, int | None]:
    """Return a body and its end, which is None if the stream ends first (section 6.3)."""
    if "chunked" in headers.get("transfer-encoding", "").lower():
        chunks: list[bytes] = []
        while size := _CHUNK.match(data, at):
            if not (length := int(size[1], 16)):
                end = data.find(b"\r\n\r\n", size.end() - 2)  # after the trailers
                return b"".join(chunks), None if end < 0 else end + 4
            chunks.append(data[size.end() : size.end() + length])
            at = size.end() + length + 2
        return b"", None
    end = at + int(headers["content-length"]) if "content-length" in headers else len(data) if is_reply else at
    return data[at:end], end if at <= end <= len(data) else None


PROTOCOL: Final = WireProtocol(_START, _Reader, _exchanges, can_upgrade=True, credentials=_CREDENTIALS)
