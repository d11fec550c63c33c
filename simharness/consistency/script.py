"""The data that the test peer and the engine exchange during `world.check_consistency`.

The check first records the HTTP requests that the test sends. In later runs, the engine cuts the
test function off at one of those requests and gives the test peer a `Script` to run instead. The
peer replays the script's requests, and reports an `HttpAnswer` for each.
"""

from enum import StrEnum, auto
from http import HTTPStatus
from typing import Final

import msgspec

from simharness.consistency.formats import NO_ANSWER, Inconsistency
from simharness.services.shared.world_requests import WorldCall

RETRY_PAUSES: Final = (1, 2, 4, 8, 16, 32)
"""Seconds between retries. Every pooled connection may fail once, and a lock taken by the first
attempt may have to expire."""
TRY_LATER: Final = (408, 409, 423, 425, 429)
"""The statuses below 500 with which a server may ask for another attempt."""


def is_success(status: int) -> bool:
    """Return whether a request was neither refused nor failed."""
    return NO_ANSWER < status < HTTPStatus.BAD_REQUEST


def is_failure(status: int) -> bool:
    """Return whether a request got a server error or no answer."""
    return not NO_ANSWER < status < HTTPStatus.INTERNAL_SERVER_ERROR


def needs_retry(statuses: list[int]) -> bool:
    """Return whether a client retries, given the statuses of its attempts at one request so far.

    A status such as 409 is final on the first attempt. On a retry it means "try later", since the
    failed attempt may still hold a lock.
    """
    return is_failure(statuses[-1]) or (statuses[-1] in TRY_LATER and len(statuses) > 1)


class CheckOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of `world.check_consistency` that the engine needs."""

    ignore: list[str]
    allow_no_effect: list[str]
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
    response: bytes = b""
    """What the server has answered to the test's client."""


class Pacing(StrEnum):
    """When a script sends each request after the first."""

    BACK_TO_BACK = auto()
    """After the previous answer."""
    SETTLED = auto()
    """After the previous answer, and after the time for its background work."""
    OVERLAPPING = auto()
    """`Script.overlap_ms` after the start of the first request."""
    RETRYING = auto()
    """The script has one request, which is sent again for as long as `needs_retry` says so."""


class Script(msgspec.Struct, frozen=True, kw_only=True):
    """The steps that the test peer runs in place of the rest of its function."""

    requests: list[HttpRequest]
    pacing: Pacing = Pacing.BACK_TO_BACK
    overlap_ms: int = 0
    delay_ms: int = 0
    """How long to wait before the first request."""
    shifts_sequences: bool = False
    """Whether to advance the databases' id sequences first, which reveals the columns that hold
    generated ids."""


class HttpAnswer(msgspec.Struct, frozen=True):
    """The outcome of one attempt at a request. `status` is `NO_ANSWER` if no response arrived."""

    status: int
    after_ms: int = 0
    """Since the start of the first request."""
    location: str = ""
    """The value of the header `Location`."""
    body: bytes = b""


# The requests of the test peer to the engine's side of the check


class BeginCheck(WorldCall, frozen=True):
    """Starts to record the test's requests."""

    options: CheckOptions


class IsCutOff(WorldCall, frozen=True):
    """Asks whether the check is blocking the test's requests, in order to replay a `Script` instead."""


class EndCheck(WorldCall, frozen=True):
    """Ends the recording. The reply says what could not be recorded, if anything."""


class GetPrelude(WorldCall, frozen=True):
    """Asks for the requests to send before the `Script`. Their changes are not part of the compared state."""


class GetScript(WorldCall, frozen=True):
    """Asks for the `Script` of a function that was cut off."""


class ReportState(WorldCall, frozen=True):
    """Reports the HTTP answers and the database state so far. The reply is a `StateReply`."""

    answers: list[HttpAnswer]
    state: bytes
    """A `State` as JSON. Its strings would otherwise be masked like those of a log record."""
    after_ms: int
    """Since the start of the script's first request."""


class StateReply(msgspec.Struct, frozen=True, kw_only=True):
    """The reply to `ReportState`."""

    is_final: bool
    """Whether the test peer can stop waiting and reporting."""
    accepted: list[str] = []
    """The subjects of the accepted differences that have occurred."""
    inconsistency: Inconsistency | None = None
    stuck_request: str | None = None
    """The name of a request that failed in every retry, although the state is right."""
