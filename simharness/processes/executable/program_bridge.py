"""Give a debug command the network of a peer that is a Python program.

A program has no machine on which another process could start, so the command runs on a spare machine with the
same name and address. Its packets leave through the program's host, and so meet the peer's faults. Their replies
are recognised by their ports, and are diverted before the program sees them.

The spare machine forwards the program's ports to the made-up peer `LOOPBACK_PEER`. The program takes these
connections for those of another peer, because its own address never leaves its process.
"""

from collections.abc import Sequence
from typing import Final

from simharness.processes.host.process_host import TurnRequested
from simharness.processes.net import segments

LOOPBACK_PEER: Final = "own-program"


class ProgramBridge:
    """Carries the packets of one command. Set `divert` as `Boots.divert`, and pass `received` to the spare machine.

    Args:
        other_peer: The peer in whose name the command connects to the program, or None if the run has no other.
    """

    def __init__(self, other_peer: str | None) -> None:
        self._other_peer = other_peer
        self._flows: set[tuple[str, int, int]] = set()
        """The remote peer, the remote port and the command's port, for all that the command has sent."""
        self.received: list[tuple[str, bytes]] = []

    def notices_for(self, packets: Sequence[tuple[str, bytes]]) -> list[TurnRequested]:
        """Return what the program's host must be told, so that the packets of the spare machine reach their targets."""
        for target, data in packets:
            header = segments.decode(data)
            self._flows.add((target, header.target_port, header.source_port))
        incoming = [
            (self._other_peer, data) for target, data in packets if target == LOOPBACK_PEER and self._other_peer
        ]
        outgoing = [(target, data) for target, data in packets if target != LOOPBACK_PEER]
        notices = [TurnRequested(incoming=incoming), TurnRequested(outgoing=outgoing)]
        return [notice for notice in notices if notice.incoming or notice.outgoing]

    def divert(self, peer: str, data: bytes, is_incoming: bool) -> bool:  # noqa: FBT001  # a callback
        """Keep a packet of the program's host if it is a reply to the command, and return whether it is."""
        header = segments.decode(data)
        sender = peer if is_incoming else LOOPBACK_PEER
        is_reply = (is_incoming or peer == self._other_peer) and (
            sender,
            header.source_port,
            header.target_port,
        ) in self._flows
        if is_reply:
            self.received.append((sender, data))
        return is_reply
