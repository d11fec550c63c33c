"""Probes that a node makes for other nodes (PingReq), and the nacks for those without an answer (Lifeguard)."""

from collections import deque
from typing import NamedTuple

from simharness.systems.swim.ids import NodeId


def nack_after(probe_timeout: int) -> int:
    """Return the number of ticks after which a nack is sent: four fifths of the timeout, so that it arrives in time."""
    return max(1, probe_timeout * 4 // 5)


class IndirectProbe(NamedTuple):
    """A probe for another node: who requested it, and the sequence numbers of the request and of the own Ping."""

    requester: NodeId
    target: NodeId
    asked: int
    sent: int


class IndirectProbes:
    """The open probes that this node makes for others, and when their nacks are due.

    Args:
        lifetime: Ticks after which a probe without an answer is dropped.
    """

    __slots__ = ("_lifetime", "_nacks", "_open")

    def __init__(self, lifetime: int) -> None:
        self._lifetime = lifetime
        self._open: deque[tuple[IndirectProbe, int]] = deque()
        self._nacks: dict[IndirectProbe, int] = {}

    def add(self, probe: IndirectProbe, tick: int, nack_at: int | None) -> None:
        """Record a probe that was started at `tick`. `nack_at` is the tick of its nack, or None if no nack was requested."""
        while self._open and tick - self._open[0][1] >= self._lifetime:
            self._open.popleft()
        self._open.append((probe, tick))
        if nack_at is not None:
            self._nacks[probe] = nack_at

    def answered(self, target: NodeId, sent: int) -> IndirectProbe | None:
        """Close and return the probe that an ack of `target` answers. Return None if there is none."""
        for entry in self._open:
            probe = entry[0]
            if probe.sent == sent and probe.target == target:
                self._open.remove(entry)
                self._nacks.pop(probe, None)
                return probe
        return None

    def unanswered(self, tick: int) -> list[IndirectProbe]:
        """Return the probes whose nack is due, each once. A later ack is still forwarded."""
        if not self._nacks:
            return []
        late = [probe for probe, nack_at in self._nacks.items() if nack_at <= tick]
        for probe in late:
            del self._nacks[probe]
        return late

    def due(self) -> int | None:
        """Return the tick of the next nack, or None."""
        return min(self._nacks.values()) if self._nacks else None
