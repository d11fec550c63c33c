"""Keys and entries of the scheduling queue (§4.1, ruling E1).

The key of an entry is (virtual time, sequence). Sequence numbers come from bands, and lower bands are dispatched first. So an input
that is injected during a run sorts exactly like the same input in a scenario file. Inside a band the numbers follow the order of
enqueueing. A pause ends after the mutations of its last instant and before the messages that reach its peer in that instant (ruling
M2).
"""

from collections.abc import Iterable, Iterator
from itertools import count
from typing import Any, Final, NamedTuple

from simharness.simulator.engine.peer_state import PeerState
from simharness.simulator.hosts.host import Wire
from simharness.simulator.network.results import Arrive
from simharness.simulator.scenario.mutations import Mutation

_WIDTH: Final = 1 << 40

RELAY_DEQUEUES: Final = 0
MACHINE_FAULTS: Final = 1
"""Faults of the machine of a program. They cover a start at the same time."""
STARTS: Final = 2
"""First calls, then first ticks."""
MUTATIONS: Final = 3
TRIGGERED: Final = 4
CONSEQUENCES: Final = 5
"""Mutations that another mutation or a full disk causes."""
SNAPSHOTS: Final = 6
TERMINATE: Final = 7
WAKES: Final = 8
RUNTIME: Final = 9

# The operation of an entry. The engine tests for them in this order, the most frequent first.
DELIVER: Final = 0
TICK: Final = 1
TIMER: Final = 2
NOTICE: Final = 3
FAILED: Final = 4
MUTATE: Final = 5
SNAPSHOT: Final = 6
WAKE: Final = 7
END: Final = 8
START: Final = 9
DIAL: Final = 10
ENVELOPE: Final = 11

QueueEntry = tuple[Any, ...]
"""(virtual time in ns, sequence, operation, operands...): plain tuples, because heap comparisons take most of the time.

Two entries never share a sequence number, so no comparison reaches the operands. These are:

    DELIVER   see `DeliveryEntry`
    TICK      peer, `Tick`
    TIMER     peer, instance, token
    NOTICE    notice, message id
    FAILED    peer, instance, target, reason
    MUTATE    mutation, its index in the scenario or -1
    WAKE      peer

SNAPSHOT and END have none. The last three operations are only among the entries that a pause holds back:

    START     peer
    DIAL      peer, the event of its outcome, the remaining actions, whether they came from `recv`
    ENVELOPE  peer, instance, envelope
"""


class DeliveryEntry(NamedTuple):
    """A DELIVER entry with named fields, for code outside the hot loop."""

    at_ns: int
    sequence: int
    operation: int
    target: PeerState
    source: str
    wire: Wire
    arrival: Arrive
    sent_at_ns: int


class Tick:
    """The next tick of one life of a peer, with its key in the queue. The same object stands for each later tick."""

    __slots__ = ("at_ns", "life", "peer", "sequence")

    def __init__(self, at_ns: int, sequence: int, peer: PeerState) -> None:
        self.at_ns, self.sequence, self.peer, self.life = at_ns, sequence, peer, peer.life

    def entry(self) -> QueueEntry:
        """Return its entry for the heap."""
        return self.at_ns, self.sequence, TICK, self.peer, self


def start_entry(peer: PeerState, now_ns: int) -> QueueEntry:
    """Return the entry of a host's `start`."""
    return now_ns, 0, START, peer


def operation_of(entry: QueueEntry) -> int:
    """Return the operation of an entry."""
    operation: int = entry[2]
    return operation


def operands_of(entry: QueueEntry) -> QueueEntry:
    """Return the operands of an entry."""
    return entry[3:]


def deliveries(entries: Iterable[QueueEntry]) -> list[DeliveryEntry]:
    """Return the deliveries among some entries, in their order."""
    return [DeliveryEntry(*entry) for entry in entries if operation_of(entry) == DELIVER]


def mutations_in(entries: Iterable[QueueEntry]) -> list[Mutation]:
    """Return the mutations of the MUTATE entries."""
    return [operands_of(entry)[0] for entry in entries if operation_of(entry) == MUTATE]


def band(number: int) -> Iterator[int]:
    """Return the sequence numbers of one band, in order."""
    return count(number * _WIDTH)
