"""The events by which a SWIM node reports what it did.

The node returns them along with its outgoing messages. `host.py` records them in the trace, and the
protocol model checks them. They have no effect on the protocol.
"""

from typing import Literal

import msgspec

from simharness.systems.swim.ids import NodeId

ProbeKind = Literal["direct", "indirect"]
Reason = Literal["ping-received", "join-request", "join-response", "gossip", "probe-timeout", "suspicion-timeout"]


class Transition(msgspec.Struct, gc=False):
    """The state of `peer` changed. `incarnation` is the incarnation of the entry after the change."""

    peer: NodeId
    before: str
    after: str
    reason: Reason
    incarnation: int


class ProbeSent(msgspec.Struct, gc=False):
    """The node sent a Ping (`direct`) or one PingReq (`indirect`) on its own behalf.

    Extra Pings to suspects and Dead members open no probe, so no `ProbeAcked` or `ProbeTimedOut`
    follows them.
    """

    target: NodeId
    sequence: int
    probe_kind: ProbeKind


class ProbeAcked(msgspec.Struct, gc=False):
    """An ack matched the open probe."""

    target: NodeId
    sequence: int
    probe_kind: ProbeKind


class ProbeTimedOut(msgspec.Struct, gc=False):
    """A phase of the open probe expired. If it was the indirect phase, the probe failed."""

    target: NodeId
    sequence: int
    probe_kind: ProbeKind
    budget_ticks: int


class GossipReceived(msgspec.Struct, gc=False):
    """A message with gossip arrived. `payload_bytes` counts the membership part."""

    source: NodeId
    payload_bytes: int
    item_count: int


class IncarnationBumped(msgspec.Struct, gc=False):
    """A claim about this node was refuted."""

    before: int
    after: int
    claim_state: str
    claim_incarnation: int
    claimed_by: NodeId


class InputRefused(msgspec.Struct, gc=False):
    """A received message or claim was refused, and none of it was applied."""

    component: str
    message: str
    peer: NodeId | None


DiagnosticEvent = (
    Transition | ProbeSent | ProbeAcked | ProbeTimedOut | GossipReceived | IncarnationBumped | InputRefused
)
