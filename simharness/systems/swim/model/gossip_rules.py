"""Rules of gossip: which updates a message carries, in which order, and how often each one is sent."""

from dataclasses import dataclass
from typing import Final

import orjson

from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import STATE_NAMES, MemberState
from simharness.systems.swim.messages import Ack, IndirectAck, JoinResponse, Ping, PingReq, Record
from simharness.systems.swim.model.describe import describe
from simharness.systems.swim.model.gossip import Claim
from simharness.systems.swim.model.rules import Broken, Rule
from simharness.systems.swim.model.steps import Start, Step


class GossipRule(Rule):
    """The rules of the updates in a Ping, Ack, PingReq or IndirectAck."""

    GOSSIP_IS_NEWS = "A node gossips only the latest change of an opinion, an accusation, its refutation or its leave."
    UPDATE_IS_SENT_ITS_BUDGET = (
        "An update is sent gossip_lambda x ceil(log2 N) times, where N members were not Dead when it was queued."
    )
    NEWER_UPDATE_RENEWS_BUDGET = "An update that replaces a queued one starts with a full budget."
    FAILED_SEND_SPENDS_NO_GOSSIP = "A failed send gives the updates of the latest message to that peer their turn back."
    URGENT_GOSSIP_GOES_FIRST = (
        "Updates about the receiver go first, then those about the sender, then Dead, Suspect and "
        "Alive, older ones first."
    )
    GOSSIP_FILLS_ITS_LIMITS = "A message has as many updates as max_piggyback and max_message_bytes allow, and no more."
    CONGESTION_STOPS_GOSSIP = "A full queue stops gossip. Each Ack that completes a probe allows one more update."
    RECEIVER_IS_TOLD_THE_CLAIM = (
        "A Ping or Ack begins with the claim against its receiver. An Ack of a node that has left "
        "begins with its death."
    )
    NO_GOSSIP_FOR_THE_DEAD = "A Ping of a Dead member carries only the claim against it."


Carrier = Ping | Ack | PingReq | IndirectAck

_REMEMBERED: Final = 8
"""A failure is reported without its message. So a node remembers what this many messages to each peer carried."""


@dataclass(eq=False)
class _Queued:
    update: Claim
    budget: int
    cause: Step
    rule: GossipRule = GossipRule.UPDATE_IS_SENT_ITS_BUDGET
    """The rule that last set or changed the budget."""
    sent: int = 0
    is_renewed: bool = False


class PendingGossip:
    """The updates that one node still has to send. `MembershipRules` says what is news, and which messages were sent."""

    def __init__(self, start: Start) -> None:
        self._start, self._config = start, start.config
        self._queue: list[_Queued] = []
        self._spent: dict[Claim, _Queued] = {}
        self._carried: dict[NodeId, list[list[_Queued]]] = {}
        self._window = self._config.max_piggyback

    def spread(self, update: Claim, cluster_size: int, step: Step) -> None:
        """Queue an update, unless a queued one says as much. Accusations of different nodes are queued side by side."""
        budget = self._config.gossip_lambda * max(1, (cluster_size - 1).bit_length())
        queued = self._about(update.node)
        if queued and strength(update) > strength(queued[0].update):
            first = queued[0]
            first.update, first.budget, first.cause, first.rule, first.sent = (
                update,
                budget,
                step,
                GossipRule.NEWER_UPDATE_RENEWS_BUDGET,
                0,
            )
            first.is_renewed = True
            self._queue = [entry for entry in self._queue if entry not in queued[1:]]
        elif not queued or (
            strength(update) == strength(queued[0].update)
            and update.accuser not in (None, *[entry.update.accuser for entry in queued])
        ):
            self._queue.append(_Queued(update, budget, step))

    def send_failed(self, to: NodeId, *, queue_full: bool) -> None:
        """Take back the latest message to `to`. An update that it used up returns, unless there is news of that node."""
        for entry in self._carried[to].pop() if self._carried.get(to) else ():
            if entry.sent == entry.budget:
                if self._about(entry.update.node):
                    continue
                self._queue.append(entry)
            entry.sent -= 1
            entry.rule = GossipRule.FAILED_SEND_SPENDS_NO_GOSSIP
        if queue_full:
            self._window = 0

    def probe_answered(self) -> None:
        """Allow one more update in a message."""
        self._window = min(self._window + 1, self._config.max_piggyback)

    def check(self, to: NodeId, message: Carrier, seen: list[Claim], told: Record | None, *, is_dead: bool) -> None:
        """Check the updates `seen` in a message that must begin with the claim `told`, and count them as sent."""
        first = [] if told is None else [Claim(*told)]
        is_wasted = is_dead and isinstance(message, Ping)
        due = [] if is_wasted else self._due(to, message, first)
        own = self._about(self._start.node)[:1]
        is_crowded_out = not due and self._window == self._config.max_piggyback and told is not None and told.node == to
        if is_crowded_out and own and isinstance(message, Ack):
            first, due = [], own  # otherwise two nodes that accuse each other would never refute it
        expected = first + [entry.update for entry in due]
        if seen != expected:
            if seen[: len(first)] != first:
                rule, entry = GossipRule.RECEIVER_IS_TOLD_THE_CLAIM, None
            elif is_wasted:
                rule, entry = GossipRule.NO_GOSSIP_FOR_THE_DEAD, None
            else:
                rule, entry = self._blame(due, seen[len(first) :])
            carries = f"the {type(message).__name__} to {self._show(to)} carries {self._show(expected)}"
            if entry is None:
                raise Broken(rule, carries, self._show(seen))
            count = f"{self._show(entry.update)} was sent {entry.sent} of {entry.budget} times before"
            if entry.is_renewed and rule is not GossipRule.NEWER_UPDATE_RENEWS_BUDGET:  # either rule may be the cause
                count += f", since it replaced an older update (see also {GossipRule.NEWER_UPDATE_RENEWS_BUDGET.name})"
            raise Broken(rule, f"{carries}; {count}", self._show(seen), [entry.cause])
        for entry in due:
            entry.sent += 1
            if entry.sent == entry.budget:
                self._queue.remove(entry)
                self._spent[entry.update] = entry
        self._carried[to] = [*self._carried.get(to, []), due][-_REMEMBERED:]

    def _show(self, value: object) -> str:
        return describe(value, self._start.directory)

    def _about(self, node: NodeId) -> list[_Queued]:
        return [entry for entry in self._queue if entry.update.node == node]

    def _due(self, to: NodeId, message: Carrier, first: list[Claim]) -> list[_Queued]:
        """Return the queued updates that follow `first` in a message."""
        self._queue.sort(key=lambda entry: -entry.update.state)
        own = self._start.node
        is_told = any(update.node == to for update in first)
        ranked = [] if is_told else self._about(to)[:1]
        ranked += self._about(own)[:1] + [entry for entry in self._queue if entry.update.node not in (to, own)]
        due = ranked[: max(0, self._window - len(first))]
        while due and 0 < self._config.max_message_bytes < _size(message, first + [entry.update for entry in due]):
            due.pop()
        return due

    def _blame(self, due: list[_Queued], seen: list[Claim]) -> tuple[GossipRule, _Queued | None]:
        """Return the rule that explains why a message has other updates than those that are due, and the update concerned."""
        queued = [entry.update for entry in self._queue]
        for update in seen:
            if update not in queued:
                spent = self._spent.get(update)
                return (GossipRule.GOSSIP_IS_NEWS, None) if spent is None else (spent.rule, spent)
        is_congested = self._window < self._config.max_piggyback
        missing = [entry for entry in due if entry.update not in seen]
        if len(seen) > len(due) and not missing:
            return GossipRule.CONGESTION_STOPS_GOSSIP if is_congested else GossipRule.GOSSIP_FILLS_ITS_LIMITS, None
        if not missing or (len(seen) == len(due) and missing[0].rule is GossipRule.UPDATE_IS_SENT_ITS_BUDGET):
            return GossipRule.URGENT_GOSSIP_GOES_FIRST, missing[0] if missing else None
        if is_congested and len(seen) != len(due):  # a congestion explains how many updates are sent, not which
            return GossipRule.CONGESTION_STOPS_GOSSIP, missing[0]
        return missing[0].rule, missing[0]


def strength(claim: Record | Claim) -> tuple[int, MemberState]:
    """Return the rank of a claim among those about the same node."""
    return claim.incarnation, claim.state


def _json(update: Claim) -> dict[str, object]:
    node, state, incarnation, _ = update
    accuser = {} if update.accuser is None else {"accuser": update.accuser.hex()}
    return {"node_id": list(node), "state": STATE_NAMES[state], "incarnation": incarnation, **accuser}


def _size(message: Carrier, updates: list[Claim]) -> int:
    """Return the bytes of a message with these updates. Names and metadata get only the room that is left."""
    body: dict[str, object] = {"sequence": message.sequence, "piggyback": list(orjson.dumps(list(map(_json, updates))))}
    if not isinstance(message, IndirectAck):
        body["from"] = list(message.sender)
    if isinstance(message, PingReq | IndirectAck):
        body["target"] = list(message.target)
    if isinstance(message, PingReq) and message.nack:
        body["nack"] = True
    return len(orjson.dumps(body))


def list_size(message: JoinResponse) -> int:
    """Return the bytes of a JoinResponse."""
    return len(orjson.dumps({"members": [_json(Claim(*record)) for record in message.members]}))
