"""Say where a service listens, if the port in its `ready` does not answer."""

from collections.abc import Sequence
from ipaddress import ip_address

from simharness.processes.net.names import ANY6, format_endpoint
from simharness.services.shared.commands import COMMAND_PORT


def why_closed(port: int, listening: Sequence[tuple[str, int]]) -> str | None:
    """Return why other peers cannot connect to `port`, or None if they can. `listening` has addresses and ports."""
    addresses = [address for address, number in listening if number == port]
    if any(address != ANY6 and not ip_address(address).is_loopback for address in addresses):
        return None
    if addresses:
        return (
            f"it listens on {format_endpoint(addresses[0], port)}, which other peers cannot reach. Bind 0.0.0.0:{port}"
        )
    others = [format_endpoint(address, number) for address, number in listening if number != COMMAND_PORT]
    if others:
        return f"it listens on {', '.join(others)}, not on port {port}. Correct `ready` or the service"
    return f"it listens on no TCP port. Does it bind 0.0.0.0:{port}?"
