"""Tell the resets that a fault has injected from those that a program has sent. Their packets look the same."""

from collections.abc import Sequence

from msgspec.structs import replace

from simharness.processes.faults.sockets import PROGRAM_SOCKET_FAULT, ConnectionReset
from simharness.processes.protocols.packet_reading import reading_of
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.scenario.checks import Trace


def mark_injected_resets(messages: Sequence[Message], trace: Trace) -> None:
    """Mark injected resets, and the requests that they cut off, by replacing `Message.reading` in place."""
    hits = {
        (event.at_ns, event.host, event.event["target"])
        for event in trace.of_kind(PROGRAM_SOCKET_FAULT)
        if event.event["fault"] == ConnectionReset.kind
    }
    reset_times_ns: dict[int, int] = {}  # by connection
    for message in messages:
        reading = reading_of(message)
        if reading and reading.is_reset and (message.sent_at_ns, message.source, reading.target) in hits:
            reset_times_ns[reading.connection] = message.sent_at_ns
            message.reading = replace(reading, text="injected reset")

    for message in messages:
        reading = reading_of(message)
        if reading and reading.requests and reading.connection in reset_times_ns:
            requests = []
            for request in reading.requests:
                closed_ns, _ = request.closed or (None, "")
                requests.append(request._replace(is_reset_injected=closed_ns == reset_times_ns[reading.connection]))
            message.reading = replace(reading, requests=tuple(requests))
