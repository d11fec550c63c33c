"""How the test peer records events and calls the orchestrator. Both are log records, which either runtime passes on."""

import json
import logging
import socket
from typing import Any, Final

import msgspec

from simharness.processes.guest.stall_gate import STALL_GATE
from simharness.processes.guest.stall_points import visited_lines
from simharness.processes.guest.unmocked import protect_logger, protect_modules
from simharness.services.shared.world_requests import (
    REQUEST,
    GetMore,
    RequestEnvelope,
    WorldRequest,
)
from simharness.simulator.process_formats.service_test import (
    LINES_VISITED,
    TEST_RETURNED,
)

_log: Final = logging.getLogger(__name__)
_log.addHandler(logging.NullHandler())
_log.propagate = False


def ignore_mocks() -> None:
    """Keep the world working while the test has mocked clocks, sockets or logging. Call this before the test is imported."""
    protect_modules()
    protect_logger(_log)


def record(kind: str, **fields: object) -> None:
    """Record an event of the test."""
    _log.info({"kind": kind, **fields})


def record_return(**fields: object) -> None:
    """Record that the test has returned, after the lines at which it could have stalled."""
    if STALL_GATE.reports_lines:
        record(LINES_VISITED, lines=visited_lines())
    record(TEST_RETURNED, **fields)


def call(request: WorldRequest, reply_type: Any = Any) -> Any:
    """Send a request to the orchestrator of the run, and return its reply as a `reply_type`."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as channel:
        channel.bind(("", 0))
        reply, has_more = b"", True
        while has_more:
            envelope = RequestEnvelope(channel.getsockname()[1], GetMore() if reply else request)
            record(REQUEST, **msgspec.to_builtins(envelope))
            datagram = channel.recv(65_536)
            reply, has_more = reply + datagram[1:], bool(datagram[0])
    return msgspec.convert(json.loads(reply), reply_type)
