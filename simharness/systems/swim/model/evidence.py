"""The base class of the model's failure detection rules (`probes`, `suspicions` and `timers`).

The model does not predict the state of the failure detector. It reads that state from the node
after each step, and one rule checks each change to it. A wrong health score is therefore reported
where it arises, not as a wrong timeout many steps later.
"""

from collections import defaultdict, deque
from typing import Final

from simharness.systems.swim.config import MAX_INCARNATION
from simharness.systems.swim.diagnostics import Transition
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import MemberState
from simharness.systems.swim.messages import Ack, IndirectAck, JoinResponse
from simharness.systems.swim.model.gossip import Claim, gossip_of
from simharness.systems.swim.model.rules import Rule, Rules
from simharness.systems.swim.model.steps import Start, Step

ALIVE: Final = MemberState.ALIVE
SUSPECT: Final = MemberState.SUSPECT
DEAD: Final = MemberState.DEAD


class DetectorRules(Rules):
    """A group of rules that compares the failure detector before and after each step.

    A subclass must call `super().step` before its own checks.

    Attributes:
        before: The detector's state before the current step.
        now: The detector's state after the current step.
        states_before: The state of each other member before the current step.
        states: The state of each other member after it. The dict is copied on each change, so
            `states is states_before` means that the step changed no member.
        incarnations: The incarnation of each other member after the current step.
        history: The last few steps that concerned each peer. Subclasses add them for reports.
    """

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self.config = start.config
        self.before = self.now = start.detector()
        self.states_before = self.states = {peer: ALIVE for peer, _ in start.members}
        self.incarnations = dict(start.members)
        self.history: defaultdict[NodeId, deque[Step]] = defaultdict(lambda: deque(maxlen=4))

    def step(self, step: Step) -> None:
        """Read the node's new state. Transitions are trusted here, because `MembershipRules` checks them."""
        self.before = self.now
        self.now = self.start.detector()
        self.states_before = self.states
        for event in step.events:
            if isinstance(event, Transition):
                self.states = {**self.states, event.peer: MemberState[event.after.upper()]}
                self.incarnations[event.peer] = event.incarnation

    def members(self, *states: MemberState, but: NodeId | None = None) -> list[NodeId]:
        """Return the other members that are in any of these states, except `but`."""
        return [peer for peer, state in self.states.items() if state in states and peer != but]

    def fail(self, rule: Rule, peer: NodeId, expected: str, seen: str = "nothing") -> None:
        """Report a violation with the history of `peer`. The peer's name replaces `{}` in `expected`."""
        self.report(rule, expected.replace("{}", self.show(peer)), seen, self.history[peer])

    def is_long_pause(self, gap_ns: int) -> bool:
        """Return whether a node must treat this gap between ticks as a pause. For shorter delays it may choose."""
        return gap_ns > max(2, self.config.probe_timeout) * self.config.tick_period_ns


def accusations_in(step: Step) -> list[Claim]:
    """Return the valid claims of the input that a peer is Suspect or Dead."""
    message = step.input
    claims = list(gossip_of(message).claims)
    if isinstance(message, JoinResponse):
        claims += [Claim(*record) for record in message.members]
    return [claim for claim in claims if claim.state is not ALIVE and claim.incarnation < MAX_INCARNATION]


def answering_peer(step: Step) -> NodeId | None:
    """Return the peer that answered a Ping in this step, directly or through a relay, if any."""
    if isinstance(step.input, Ack):
        return step.input.sender
    if isinstance(step.input, IndirectAck):
        return step.input.target
    return None
