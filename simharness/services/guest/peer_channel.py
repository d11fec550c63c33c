"""The test peer's channel to the orchestrator, which supervises the run from the engine's process.

Events and requests both leave as log records, because the engine receives those from Python
programs and from executables alike. A reply comes back as JSON in one or more UDP datagrams. The
first byte of each datagram says whether there is more, which `call` then fetches with `GetMore`.
"""

import json
import logging
import socket
from typing import Any, Final

import msgspec

from simharness.processes.guest.stall_gate import STALL_GATE
from simharness.processes.guest.stall_points import visited_lines
from simharness.processes.guest.unmocked import protect_logger, protect_modules
from simharness.processes.shared.program_events import untagged
from simharness.processes.shared.service_events import LINES_VISITED, TEST_RETURNED
from simharness.services.shared.world_requests import REQUEST, GetEvents, GetMore, WorldCall

_log: Final = logging.getLogger(__name__)
_log.addHandler(logging.NullHandler())
_log.propagate = False


def ignore_mocks() -> None:
    """Keep `World` working if the test mocks clocks, sockets or logging. Call this before importing the test."""
    protect_modules()
    protect_logger(_log)


def record(kind: str, **fields: object) -> None:
    """Record an event of the test."""
    _log.info({"kind": kind, **fields})


def record_return(**fields: object) -> None:
    """Record that the test has returned. If the search plans stalls by line, first report the visited lines."""
    if STALL_GATE.reports_lines:
        record(LINES_VISITED, lines=visited_lines())
    record(TEST_RETURNED, **fields)


def call(request: WorldCall, reply_type: Any = Any) -> Any:
    """Send a request to the orchestrator of the run, and return its reply as a `reply_type`."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as channel:
        channel.bind(("", 0))
        reply = b""
        has_more = True
        while has_more:
            fields = msgspec.to_builtins(GetMore() if reply else request)
            record(REQUEST, port=channel.getsockname()[1], request=fields)
            datagram = channel.recv(65_536)
            has_more = bool(datagram[0])
            reply += datagram[1:]
    return msgspec.convert(json.loads(reply), reply_type)


def fetch_events(kind: str) -> list[dict[str, Any]]:
    """Return the events of one kind that any peer has recorded so far."""
    return untagged(call(GetEvents(kind)))  # type: ignore[no-any-return]  # a list stays a list
