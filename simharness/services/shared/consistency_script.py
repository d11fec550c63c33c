"""What the test peer and the engine tell each other during a consistency check."""

from typing import Final

import msgspec

from simharness.simulator.process_formats.consistency import NO_ANSWER

CHECK: Final = "world.check_consistency"
"""Its name in errors."""
RETRY_PAUSES: Final = (1, 2, 4, 8, 16, 32)
"""In seconds. Each connection of a pool may fail once, and a lock of the first attempt may have to expire."""
_SERVER_ERROR: Final = 500
_TRY_LATER: Final = (408, 409, 423, 425, 429)


def is_success(status: int) -> bool:
    """Tell whether a request was neither refused nor failed."""
    return NO_ANSWER < status < 400  # noqa: PLR2004  # RFC 9110 section 15


def is_failure(status: int) -> bool:
    """Tell whether a request got a server error or no answer."""
    return not NO_ANSWER < status < _SERVER_ERROR


def needs_retry(statuses: list[int]) -> bool:
    """Tell whether a client tries again after these answers to one request."""
    return is_failure(statuses[-1]) or (statuses[-1] in _TRY_LATER and len(statuses) > 1)


class CheckOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of the block that the engine needs."""

    ignore: list[str]
    accept: list[str]
    settle_ms: int
    races: bool
    faults: bool
    observes: bool
    sql_servers: list[str]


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
    """Whether workers get their time after the first request too, and the state is read there."""
    retries: bool = False
    delay_ms: int = 0
    shifts_sequences: bool = False


class HttpAnswer(msgspec.Struct, frozen=True):
    """The end of one request of a script, or of one retry."""

    status: int
    after_ms: int
    """Since the start of the first request."""
