"""The protocols whose requests have sites, and are decoded in reports."""

from typing import Final

from simharness.processes.protocols import amqp, http, mysql, postgres, redis
from simharness.processes.protocols.exchange import WireProtocol

PROTOCOLS: Final = (
    mysql.PROTOCOL,
    http.PROTOCOL,
    postgres.PROTOCOL,
    redis.PROTOCOL,
    amqp.PROTOCOL,
)


def protocol_of(sent: bytes = b"", received: bytes = b"") -> WireProtocol | None:
    """Return the first protocol that matches the start of what a client has sent or received."""
    return next((one for one in PROTOCOLS if one.start.match(received if one.server_starts else sent)), None)
