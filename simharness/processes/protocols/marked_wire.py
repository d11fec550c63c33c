"""A packet that tells reports which code has sent its data. `host/origins.py` builds it."""

from simharness.processes.shared.statement_origins import StatementOrigin
from simharness.simulator.hosts.host import Wire


class MarkedWire(Wire, frozen=True, gc=False):
    """The wire of a TCP packet, with origins. The network carries only its tag and payload."""

    origins: tuple[tuple[int, StatementOrigin | None], ...]
    """Each origin, with the sequence number from which on the connection's data has it."""
