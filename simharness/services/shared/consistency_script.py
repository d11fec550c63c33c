"""The data that the test peer and the engine exchange during `world.check_consistency`.

The check first records the HTTP requests that the test sends. In later runs, the engine cuts the
test function off at one of those requests and gives the test peer a `Script` to run instead. The
peer replays the script's requests, and reports an `HttpAnswer` for each.
"""

from typing import Final

import msgspec

from simharness.simulator.process_formats.consistency import NO_ANSWER

CHECK: Final = "world.check_consistency"
"""The name of the check in error messages."""
RETRY_PAUSES: Final = (1, 2, 4, 8, 16, 32)
"""Seconds between retries. Every pooled connection may fail once, and a lock taken by the first
attempt may have to expire."""
_SERVER_ERROR: Final = 500
_TRY_LATER: Final = (408, 409, 423, 425, 429)


def is_success(status: int) -> bool:
    """Return whether a request was neither refused nor failed."""
    return NO_ANSWER < status < 400  # noqa: PLR2004  # RFC 9110 section 15


def is_failure(status: int) -> bool:
    """Return whether a request got a server error or no answer."""
    return not NO_ANSWER < status < _SERVER_ERROR


def needs_retry(statuses: list[int]) -> bool:
    """Return whether a client retries, given the statuses of its attempts at one request so far.

    A status such as 409 is final on the first attempt. On a retry it means "try later", since the
    failed attempt may still hold a lock.
    """
    return is_failure(statuses[-1]) or (statuses[-1] in _TRY_LATER and len(statuses) > 1)


class CheckOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of `world.check_consistency` that the engine needs."""

    ignore: list[str]
    accept: list[str]
    settle_ms: int
    races: bool
    faults: bool
    observes: bool
    """Whether the user passed an `observe` function."""
    sql_servers: list[str]
    """The database services whose tables the check can read."""


class HttpRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A request as the test's client has sent it."""

    peer: str
    port: int
    method: str
    path: str
    """Without its query, and with `*` for each part that looks like an id."""
    data: bytes


class Script(msgspec.Struct, frozen=True, kw_only=True):
    """The steps that the test peer runs in place of the rest of its function."""

    requests: list[HttpRequest]
    overlap_ms: int | None = None
    """The second request starts this long after the first. With None, it waits for the answer."""
    is_spaced: bool = False
    """Whether to let background work settle after the first request too, and read the state there."""
    retries: bool = False
    """Whether to retry a failed request."""
    delay_ms: int = 0
    """How long to wait before the first request."""
    shifts_sequences: bool = False
    """Whether to advance the databases' id sequences first, which reveals the columns that hold
    generated ids."""


class HttpAnswer(msgspec.Struct, frozen=True):
    """The outcome of one attempt at a request. `status` is `NO_ANSWER` if no response arrived."""

    status: int
    after_ms: int
    """Since the start of the first request."""
