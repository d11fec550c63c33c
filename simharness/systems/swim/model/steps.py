"""What the protocol model can see of a node.

`SwimHost` describes each new process with a `Start`. After that, every input of the node (a tick, a
message, a failed send or an operation) becomes a `Step`, together with the outputs it caused.
"""

from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

import msgspec

from simharness.systems.swim.config import SwimConfig
from simharness.systems.swim.diagnostics import DiagnosticEvent, ProbeSent
from simharness.systems.swim.ids import Directory, NodeId
from simharness.systems.swim.indirect_probes import IndirectProbe
from simharness.systems.swim.messages import Message, MetadataEntry, NameEntry, Ping, PingReq
from simharness.systems.swim.operations import Leave, Operation
from simharness.systems.swim.probe import DetectorState


class Start(NamedTuple):
    """A process's initial state, and read-only access to its node. A restart that loses memory gets a new `Start`."""

    node: NodeId
    config: SwimConfig
    members: tuple[tuple[NodeId, int], ...]
    """The id and incarnation of each other node that it holds Alive at the start. Empty if it joins."""
    seeds: tuple[NodeId, ...]
    incarnation: int
    restarted: bool
    directory: Directory
    """`directory.name(node)` is the host name, for the text of a broken rule."""
    resolve: Callable[[str], NodeId | None]
    """Asks the node for the address of a name, as an application does. It changes nothing."""
    detector: Callable[[], DetectorState]
    """Asks the node for the state of its failure detector."""
    entries: Callable[[], Iterable[NameEntry | MetadataEntry]] = tuple
    """Asks the node for the names, tombstones and metadata that it holds."""
    digest: Callable[[], str] = str
    """Asks the node for the digest of its state."""
    relayed_probes: Callable[[], Iterable[IndirectProbe]] = tuple
    """Asks the node for the probes that it keeps open for other nodes."""
    rules_off: Collection[str] = ()
    """The names of the rules that the node may break."""


class Tick(msgspec.Struct, frozen=True):
    """A clock tick. A run of idle ticks that the engine skipped appears as a single step, for the last of them."""

    gap_ns: int | None
    """The time since the tick just before it, skipped or not; None for the first. It is longer after a pause."""


class FailedSend(msgspec.Struct, frozen=True):
    """The report that a message could not be sent. With `queue_full`, the cause was a congestion."""

    to: NodeId
    queue_full: bool


Input = Tick | Message | FailedSend | Operation


class Sent(NamedTuple):
    """A message that the node sent."""

    to: NodeId
    message: Message


class Step(NamedTuple):
    """One input of a node, and what the node did. `gossip.gossip_of` decodes what a message carries."""

    now_ns: int
    tick: int
    """The number of ticks of this process so far, including this one and skipped ones."""
    input: Input
    sent: tuple[Sent, ...] = ()
    events: tuple[DiagnosticEvent, ...] = ()

    @property
    def tick_gap_ns(self) -> int:
        """The time since the previous tick, or 0 for the first tick and for other inputs."""
        if isinstance(self.input, Tick) and self.input.gap_ns is not None:
            return self.input.gap_ns
        return 0


def leaves(start: Start, step: Step) -> bool:
    """Return whether the node leaves the cluster in this step, on request or at its configured time."""
    leave_at_ns = start.config.leave_at_ns
    if not isinstance(step.input, Tick) or leave_at_ns is None:
        return isinstance(step.input, Leave)
    if step.input.gap_ns is None:
        # This is the first tick. An earlier leave time applied to an earlier process.
        return step.now_ns == leave_at_ns
    previous_tick_ns = step.now_ns - step.input.gap_ns
    return previous_tick_ns < leave_at_ns <= step.now_ns


def relayed_pings(step: Step) -> list[tuple[int, NodeId]]:
    """Return the sequence and target of each Ping that the node sent as a relay. These have no `ProbeSent` event."""
    if not isinstance(step.input, PingReq):
        return []
    own_sequences = [event.sequence for event in step.events if isinstance(event, ProbeSent)]
    return [
        (ping.sequence, to) for to, ping in step.sent if isinstance(ping, Ping) and ping.sequence not in own_sequences
    ]
