"""Model rules for membership gossip: which updates a message may carry, and which it must carry.

An *update* is a claim such as "b is Suspect at incarnation 3", piggybacked on a probe message (a
*carrier*). An update is *news* once the node has a reason to pass it on, and its *budget* is the
number of messages that must then carry it.

The node chooses which updates go into a message. The model counts how often each update was sent,
and keeps that count between two bounds. No update can starve: a message with room must carry it,
and the updates that fill up messages eventually run out of budget.

For example, with `gossip_lambda` = 3 and 8 members the budget is 3 x log2(8) = 9. After the node
suspects b, the next 9 carriers with room must contain Suspect(b), and at most 36 may. A failed send
raises the 9 to 10. If the node accepts b's refutation, that replaces the suspicion and gets a new
budget.

A *refutation* is a node's Alive claim about itself, in answer to a claim against it. An *accusation*
is a Suspect claim that names the node whose probe failed; each accuser makes a separate update. A
*step* is one input of the node with its outputs. It does not show whether a message was built
before or after a change in that step, so several checks accept both. `report` raises, unless the
rule is switched off.
"""

from collections import Counter
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from simharness.systems.swim.diagnostics import ProbeAcked
from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.members import MemberState
from simharness.systems.swim.messages import Ack, IndirectAck, Ping, PingReq, Record
from simharness.systems.swim.model.gossip import Claim, gossip_of
from simharness.systems.swim.model.rules import Rule, Rules
from simharness.systems.swim.model.steps import FailedSend, Start, Step
from simharness.systems.swim.outbox import REFUNDABLE_MESSAGES
from simharness.systems.swim.wire import encoded_size, nested_cost, update_json


class GossipRule(Rule):
    """The rules of the updates in a Ping, Ack, PingReq or IndirectAck."""

    GOSSIP_IS_NEWS = "A node gossips only the latest change of an opinion, an accusation, its refutation or its leave."
    UPDATE_IS_SENT_ITS_BUDGET = (
        "Each message with room carries an update until it was sent gossip_lambda x ceil(log2 N) times."
    )
    GOSSIP_ENDS = "An update is sent at most four times as often as its budget requires."
    NEWER_UPDATE_RENEWS_BUDGET = "An update that replaces a queued one starts with a full budget."
    FAILED_SEND_SPENDS_NO_GOSSIP = "A failed send gives the updates of the latest message to that peer their turn back."
    ACCUSER_COUNTS_ONCE = "A repeated accusation is not news, and does not take the place of another accuser."
    REFUTATION_IS_URGENT = "Other updates do not crowd the refutation of a node out of its Acks."
    MESSAGE_KEEPS_ITS_LIMITS = "No message exceeds max_message_bytes, or has more than max_piggyback updates."
    CONGESTION_STOPS_GOSSIP = (
        "A full queue stops gossip until the next Ack. Each Ack that completes a probe allows at least one more update."
    )
    RECEIVER_IS_TOLD_THE_CLAIM = (
        "A Ping or Ack has the claim against its receiver. An Ack of a node that has left has its death."
    )
    NO_GOSSIP_FOR_THE_DEAD = "A Ping of a Dead member carries only the claim against it."


Carrier = Ping | Ack | PingReq | IndirectAck

MAX_BUDGETS: Final = 4
"""Further retransmissions are harmless, but gossip that exceeds its budget by this factor counts as endless."""


class Receiver(Enum):
    """What the node thought of a message's receiver when it built the message."""

    NOT_DEAD = auto()
    DEAD = auto()
    UNCERTAIN = auto()
    """The node's view of the receiver changed in this step. A Ping may carry gossip, but need not."""


def budget(multiplier: int, cluster_size: int) -> int:
    """Return multiplier x ceil(log2 N), the number of sends that reaches all members with high probability."""
    return multiplier * max(1, (cluster_size - 1).bit_length())


def strength(claim: Record | Claim) -> tuple[int, MemberState]:
    """Return the rank of a claim among those about the same node."""
    return claim.incarnation, claim.state


class Congestion:
    """Tracks the slowest allowed recovery from a full send queue.

    A full queue closes the window. Each Ack that completes a probe widens it by one update.
    """

    def __init__(self, max_piggyback: int) -> None:
        self._max_window = max_piggyback
        self._next_window = self.window = max_piggyback
        """A message has room for at least this many updates."""
        self.stops_gossip = False
        """Whether gossip is forbidden: from a full queue until the next direct or relayed Ack."""
        self.has_resumed = True
        """Whether gossip was seen since the congestion. If not, the congestion is the likely cause of missing gossip."""

    @property
    def is_over(self) -> bool:
        """Whether even the slowest allowed recovery is complete."""
        return self.window == self._max_window

    def follow(self, step: Step) -> None:
        """Update the window. An Ack widens it only in the next step, as this step's messages may be older."""
        self.window = self._next_window
        if isinstance(step.input, FailedSend) and step.input.queue_full:
            self._next_window = self.window = 0
            self.stops_gossip = True
            self.has_resumed = False
        elif isinstance(step.input, Ack | IndirectAck):
            self.stops_gossip = False
            if isinstance(step.input, Ack) and any(isinstance(event, ProbeAcked) for event in step.events):
                self._next_window = min(self.window + 1, self._max_window)


@dataclass(eq=False)
class _News:
    """An update that the node may gossip, and how often it has done so."""

    update: Claim
    cause: Step
    """The step that made the update news."""
    minimum: int = 0
    """The required number of successful sends."""
    maximum: int = 0
    """The allowed number of sends."""
    inherited: int | None = None
    """The unused budget of the update that this one replaced. It only helps to diagnose a failure."""
    sent: int = 0
    failed: int = 0
    """How many of the sends failed and must be repeated."""
    has_ended: bool = False
    """Whether a message had room for the update, but did not carry it."""
    repeated_in: Step | None = None
    """The latest step in which the node received this same accusation again."""

    @property
    def remaining(self) -> int:
        """How many more sends are required. Negative once the node has exceeded the minimum."""
        return self.minimum + self.failed - self.sent

    @property
    def is_finished_duplicate(self) -> bool:
        """Whether the node stopped sending this accusation, and also received a duplicate of it.

        Sending it again would mean that the node mistook the duplicate for news.
        """
        return self.has_ended and self.repeated_in is not None


class _FailedSends:
    """Works out which updates a failed send has lost, and how many retries that allows.

    A failure names only the receiver, so it is attributed to the latest message to that peer. Each
    lost update allows one extra send of an update about the same node, even an outdated one.
    """

    def __init__(self) -> None:
        # The updates in the last few messages to each peer, oldest message first.
        self._carried: dict[NodeId, list[list[_News]]] = {}
        self._retries = Counter[NodeId]()

    def note_message(self, to: NodeId, carried: list[_News]) -> None:
        self._carried[to] = [*self._carried.get(to, []), carried][-REFUNDABLE_MESSAGES:]

    def fail_latest(self, to: NodeId) -> list[_News]:
        """Mark the latest message to a peer as failed, and return its updates."""
        if not self._carried.get(to):
            return []
        lost = self._carried[to].pop()
        self._retries.update(news.update.node for news in lost)
        return lost

    def take_retry(self, about: NodeId) -> bool:
        """Use up a retry of an update about a node. Return whether there was one."""
        if not self._retries[about]:
            return False
        self._retries[about] -= 1
        return True


class PendingGossip(Rules):
    """The model of one node's gossip queue.

    In each step, `MembershipRules` first calls `step`, then `spread` and `repeat` for what the node
    learned, and finally `check` for each carrier that the node sent.

    `_check_allowed` enforces the upper bound on the updates in a message, and `_check_missing_news`
    the lower bound on those left out. Both use the counts from before the message, which
    `_count_sends` then updates.
    """

    _step: Step

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self._congestion = Congestion(start.config.max_piggyback)
        # News is kept after its budget is spent, until a stronger claim moves it to `_replaced_in`.
        self._news: dict[Claim, _News] = {}
        self._replaced_in: dict[Claim, Step] = {}
        self._failed_sends = _FailedSends()
        self._largest_update_bytes = 0

    def step(self, step: Step) -> None:
        """Begin a step: follow a failed send, and check the size of each message."""
        self._step = step
        self._congestion.follow(step)
        if isinstance(step.input, FailedSend):
            for news in self._failed_sends.fail_latest(step.input.to):
                # A spent update need not be retried if another accusation can stand in for it.
                if news.remaining > 0 or self._news_about(news.update.node) == [news]:
                    news.failed += 1
        self._check_message_sizes(step)

    def _check_message_sizes(self, step: Step) -> None:
        """Check both limits of each sent message. A `max_message_bytes` of 0 means no limit."""
        config = self.start.config
        for _, message in step.sent:
            size = encoded_size(message)
            count = len(gossip_of(message).claims)
            if count > config.max_piggyback:
                limit = f"{config.max_piggyback} updates"
            elif 0 < config.max_message_bytes < size:
                limit = f"{config.max_message_bytes} bytes"
            else:
                continue
            seen = f"a {type(message).__name__} of {size} bytes with {count} updates"
            self.report(GossipRule.MESSAGE_KEEPS_ITS_LIMITS, f"at most {limit}", seen)

    def spread(self, update: Claim, *, min_cluster_size: int, max_cluster_size: int, is_required: bool) -> None:
        """Record that the node may gossip an update, or must do so if `is_required`.

        The node may have computed its budget from any cluster size within the two bounds. Weaker
        updates about the same node become optional, or forbidden if the new update is required.
        """
        minimum = budget(self.start.config.gossip_lambda, min_cluster_size)
        maximum = MAX_BUDGETS * budget(self.start.config.gossip_lambda, max_cluster_size)
        inherited = None
        for old in self._news_about(update.node):
            if old.update == update:  # the node may still have it queued, and need not renew it
                minimum = min(minimum, max(1, old.remaining))
            elif strength(old.update) < strength(update):
                inherited = old.remaining if old.remaining > 0 else None
                old.minimum = 0
                if is_required:
                    del self._news[old.update]
                    self._replaced_in[old.update] = self._step
        self._news[update] = _News(
            update, cause=self._step, minimum=minimum if is_required else 0, maximum=maximum, inherited=inherited
        )
        self._largest_update_bytes = max(self._largest_update_bytes, nested_cost(update_json(*update)))

    def repeat(self, accusation: Claim) -> None:
        """Record that a known accusation came again."""
        if accusation in self._news:
            self._news[accusation].repeated_in = self._step

    def check(
        self, to: NodeId, message: Carrier, *, required: Record | None, exempt: list[Record], receiver: Receiver
    ) -> None:
        """Check the updates in a sent message, and charge them to their budgets.

        Args:
            to: The receiver.
            message: The message.
            required: A claim that the receiver must be told, if any.
            exempt: Claims that the message may carry whether or not they are news.
            receiver: Whether the node considers the receiver Dead.
        """
        updates = gossip_of(message).claims
        records = [update.without_accuser() for update in updates]
        gossip = [update for update, record in zip(updates, records, strict=True) if record not in exempt]
        is_full = self._is_full(message, len(updates))
        has_refutation = isinstance(message, Ack) and any(update.node == self.start.node for update in updates)
        has_required = required in records

        # In a full Ack, the node's own refutation may take the place of the required claim.
        if required is not None and not has_required and not (is_full and has_refutation):
            expected = f"{self.show(required)} to {self.show(to)}"
            self.report(GossipRule.RECEIVER_IS_TOLD_THE_CLAIM, expected, self.show(message))
        if gossip and isinstance(message, Ping) and receiver is Receiver.DEAD:
            self.report(GossipRule.NO_GOSSIP_FOR_THE_DEAD, f"no gossip to {self.show(to)}", self.show(gossip))
        if gossip and self._congestion.stops_gossip:
            self.report(GossipRule.CONGESTION_STOPS_GOSSIP, "no gossip", self.show(gossip))
        for update in gossip:
            self._congestion.has_resumed = True
            self._check_allowed(update)

        may_be_ping_to_dead = isinstance(message, Ping) and receiver is not Receiver.NOT_DEAD
        if not may_be_ping_to_dead:
            must_refute = False
            if isinstance(message, Ack) and self._congestion.is_over and not has_refutation:
                # Only ordinary updates about the receiver may crowd out a refutation.
                must_refute = has_required or any(update.node != to for update in updates)
            self._check_missing_news(to, message, updates, is_full=is_full, must_refute=must_refute)

        self._count_sends(to, updates, gossip)

    def _count_sends(self, to: NodeId, updates: tuple[Claim, ...], gossip: list[Claim]) -> None:
        """Count one send of each update in a message. `gossip` lists those that are not exempt."""
        carried = [self._news.get(update) or _News(update, self._step) for update in updates]
        for news in carried:
            news.sent += 1
            if news.update not in gossip:
                news.maximum += 1  # exempt claims may be sent any number of times
        self._failed_sends.note_message(to, carried)

    def _is_full(self, message: Carrier, update_count: int) -> bool:
        if update_count >= self._congestion.window:
            return True
        max_bytes = self.start.config.max_message_bytes
        if update_count == 0 or max_bytes == 0:
            return False
        # The node need not pack tightly, so a message has room only if two more updates would fit.
        return encoded_size(message) + 2 * self._largest_update_bytes > max_bytes

    def _check_missing_news(
        self, to: NodeId, message: Carrier, updates: tuple[Claim, ...], *, is_full: bool, must_refute: bool
    ) -> None:
        """Check the news that a message does not carry. With `must_refute`, being full is no excuse for a refutation."""
        for update, news in self._news.items():
            # Only an Ack is required to be built after all the changes of its step.
            may_be_newer_than_message = news.cause is self._step and not isinstance(message, Ack)
            if may_be_newer_than_message or update in updates or update.node == to:
                continue
            if not is_full:
                self._check_omission(news, message)
            elif must_refute and update.node == self.start.node and news.remaining > 0:
                self.report(GossipRule.REFUTATION_IS_URGENT, self.show(update), self.show(message), [news.cause])

    def _news_about(self, node: NodeId) -> list[_News]:
        return [news for update, news in self._news.items() if update.node == node]

    def _check_allowed(self, update: Claim) -> None:
        """Check that the node may send an update once more."""
        news = self._news.get(update)
        replaced = self._replaced_in.get(update)
        if replaced is self._step:
            return  # the message may have been built before the update was replaced
        if news is not None and news.sent < news.maximum and not news.is_finished_duplicate:
            return
        was_ever_news = news is not None or replaced is not None
        if was_ever_news and self._failed_sends.take_retry(update.node):
            # This retry may have displaced the retries of other updates about the same node.
            for other in self._news_about(update.node):
                other.failed = 0
            return
        self._report_forbidden_send(update)

    def _report_forbidden_send(self, update: Claim) -> None:
        """Report an update that must not be sent, under the rule that best explains the mistake."""
        news = self._news.get(update)
        if news is None:
            latest = self.show([other.update for other in self._news_about(update.node)] or "no update about that node")
            self.report(GossipRule.GOSSIP_IS_NEWS, latest, self.show(update), [self._replaced_in.get(update)])
            return
        # If some gossip does end, a duplicate is a likelier cause than a missing limit.
        some_gossip_ends = any(other.sent and other.has_ended for other in self._news.values())
        if news.is_finished_duplicate or (news.repeated_in is not None and some_gossip_ends):
            seen = f"{self.show(update)} again, after {news.sent} sends"
            self.report(
                GossipRule.ACCUSER_COUNTS_ONCE,
                "no new budget for a known accuser",
                seen,
                [news.cause, news.repeated_in],
            )
        else:
            self.report(
                GossipRule.GOSSIP_ENDS, f"{self.show(update)} at most {news.maximum} times", "once more", [news.cause]
            )

    def _check_omission(self, news: _News, message: Carrier) -> None:
        """Check that an update has used up its budget, given that a message with room left it out.

        If budget remains, the number of sends so far points to the cause, and so selects the rule
        to report.
        """
        news.has_ended = True
        if news.remaining <= 0:
            return
        repeats = [other.repeated_in for other in self._news_about(news.update.node) if other.repeated_in]
        if news.sent >= news.minimum:
            rule = GossipRule.FAILED_SEND_SPENDS_NO_GOSSIP  # only the repeats of failed sends are missing
        elif repeats and not news.sent:
            rule = GossipRule.ACCUSER_COUNTS_ONCE  # a duplicate took the place of this accusation
        elif not self._congestion.has_resumed:
            rule = GossipRule.CONGESTION_STOPS_GOSSIP  # gossip never restarted after a full queue
        elif news.sent - news.failed == news.inherited:
            rule = GossipRule.NEWER_UPDATE_RENEWS_BUDGET  # it got only what the replaced update had left
        else:
            rule = GossipRule.UPDATE_IS_SENT_ITS_BUDGET
        expected = f"{self.show(news.update)}, which was sent {news.sent - news.failed} of {news.minimum} times"
        self.report(rule, expected, f"room for it in {self.show(message)}", [news.cause, *repeats])
        # Only reached if the rule is switched off. Waive the rest of the budget.
        news.minimum = news.failed = 0
