"""The entries of the engine's event queue, and their order (§4.1).

Entries are sorted by virtual time and then by sequence number. Each category of entry takes its
numbers from a separate range, called a *band*. Within one instant, lower bands therefore run
first, and the entries of one band run in the order in which they took their numbers.

With a single counter, the order would depend on when an entry was enqueued. With bands, a fault
that is injected during a run sorts exactly like the same fault in a scenario file, so the file
reproduces the run.
"""

from collections.abc import Iterable, Iterator
from itertools import count
from typing import Any, Final, NamedTuple

from simharness.simulator.engine.peer_state import PeerState
from simharness.simulator.hosts.host import HostMessage, Wire
from simharness.simulator.network.results import Arrive
from simharness.simulator.scenario.mutations import Mutation

_BAND_WIDTH: Final = 1 << 40

# The bands, in dispatch order.
RELAY_DEQUEUES: Final = 0
MACHINE_FAULTS: Final = 1
"""Faults of an external host's machine. They precede `STARTS`, so that they can affect start-up."""
STARTS: Final = 2
"""The `start` calls at time 0, and then each peer's first tick."""
MUTATIONS: Final = 3
"""Faults and commands with a fixed time."""
TRIGGERED: Final = 4
"""Mutations that follow an event."""
CONSEQUENCES: Final = 5
"""Mutations that arise during the run, such as the steps of a `Restart`."""
SNAPSHOTS: Final = 6
TERMINATE: Final = 7
WAKES: Final = 8
"""The ends of pauses and slowdowns. They precede `RUNTIME`, so held messages arrive before new ones."""
RUNTIME: Final = 9
"""Everything else, such as deliveries, timers and later ticks."""

# The operations. The engine's loop tests for those up to END in this order, the most frequent first.
DELIVER: Final = 0
TICK: Final = 1
TIMER: Final = 2
NOTICE: Final = 3  # record a network event
FAILED: Final = 4  # tell a sender that its message was refused
MUTATE: Final = 5
SNAPSHOT: Final = 6
WAKE: Final = 7  # release a peer's held entries
END: Final = 8
START: Final = 9
DIAL: Final = 10  # resume a host that was waiting to connect
ENVELOPE: Final = 11  # pass a command or a fault to a host's `recv`

UNDECLARED: Final = -1
"""The index of a mutation that is not among the scenario's timed mutations."""

QueueEntry = tuple[Any, ...]
"""A tuple of (virtual time in ns, sequence number, operation, *operands).

Entries are plain tuples because heap comparisons dominate the run time. Sequence numbers are
unique, so a comparison never reaches the operands, which are:

    DELIVER   see `DeliveryEntry`
    TICK      peer, `Tick`
    TIMER     peer, instance, token
    NOTICE    notice, message id
    FAILED    peer, instance, target, reason
    MUTATE    mutation, its index in the scenario or `UNDECLARED`
    WAKE      peer

SNAPSHOT and END have no operands. Three more operations occur only in `PeerState.held`, where input
waits while a peer is paused. They never enter the heap, so their sequence number is just 0:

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
    """A peer's next tick. To avoid allocations, the engine updates and re-enqueues the same object.

    The tick is stale once `life` differs from `peer.life`, which happens at a kill or a restart.
    """

    __slots__ = ("at_ns", "life", "peer", "sequence")

    def __init__(self, at_ns: int, sequence: int, peer: PeerState) -> None:
        self.at_ns = at_ns
        self.sequence = sequence
        self.peer = peer
        self.life = peer.life

    def entry(self) -> QueueEntry:
        """Return a heap entry for this tick."""
        return self.at_ns, self.sequence, TICK, self.peer, self


def start_entry(peer: PeerState, now_ns: int) -> QueueEntry:
    """Return the entry of a host's `start`."""
    return now_ns, 0, START, peer


def envelope_entry(peer: PeerState, envelope: HostMessage, now_ns: int) -> QueueEntry:
    """Return the entry that passes `envelope` to the peer's current host instance."""
    return now_ns, 0, ENVELOPE, peer, peer.instance, envelope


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
    return count(number * _BAND_WIDTH)
