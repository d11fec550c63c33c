"""Model rules for joins and anti-entropy: when a node asks for another's state, and how it answers.

In each *round*, a node sends JoinRequests with a digest of its state. A receiver with a different
digest sends its full state, and asks back with a request that is marked `final`. A joining node
sends an empty digest, so it always gets the state (see `anti_entropy.py`).

The node is free to choose the exact time of a round, its partners and its hash function. The rules
only bound how long a peer waits. All times are in ticks.

An exchange between two nodes with different states looks like this:

    a -> b  JoinRequest(digest of a)
    b -> a  JoinResponse, names and metadata, JoinRequest(digest of b, final)
    a -> b  JoinResponse, names and metadata, if the digests still differ

*Seeds* are the nodes that a joining node is configured to contact. A *step* is one input of the node
with its outputs. `report` raises, unless the rule is switched off.
"""

from typing import Final

from msgspec.structs import replace

from simharness.systems.swim.config import SYNC_INTERVALS
from simharness.systems.swim.diagnostics import Transition
from simharness.systems.swim.ids import NodeId, node_id
from simharness.systems.swim.messages import JoinRequest, JoinResponse, MetadataGossip, NameEntry, RegistryGossip
from simharness.systems.swim.model.holdings import Entry, Holdings
from simharness.systems.swim.model.rules import Rule, Rules
from simharness.systems.swim.model.steps import Start, Step, Tick
from simharness.systems.swim.node import SwimNode

# A joining node starts with frequent rounds and backs off. Even a linear backoff reaches half a
# period in fewer rounds than this.
_MAX_EARLY_ROUNDS: Final = SYNC_INTERVALS + 2
# While a node joins, the delay between its rounds may grow by this factor per round.
_MAX_DELAY_GROWTH: Final = 4


class ExchangeRule(Rule):
    """The rules of the exchange of state."""

    ROUNDS_KEEP_THEIR_TIME = (
        "Rounds of anti-entropy are half a period to two periods apart. A node that joins or has restarted "
        "asks within a probe interval, and backs off from there."
    )
    ROUNDS_REACH_EACH_PEER = (
        "Of N members, each that is not Dead is asked within 2 N rounds. "
        "Of K seeds, each that is unknown or Dead is asked within 2 K rounds."
    )
    DIGEST_STATES_WHAT_IS_HELD = (
        "A JoinRequest has a digest that changes with the members, deaths, registrations and metadata; "
        "it has none while a node that joins or has restarted waits for its first answer."
    )
    EQUAL_STATES_HAVE_ONE_DIGEST = (
        "A digest depends neither on the node nor on the order in which it learned its state."
    )
    OTHER_DIGEST_GETS_THE_STATE = (
        "A node sends its state exactly to a JoinRequest with another digest than its own; "
        "after it has left, only to one without a digest."
    )
    OTHER_DIGEST_IS_ASKED_BACK = (
        "A node that sends its state asks back with one final JoinRequest, "
        "unless the request was final or had no digest."
    )
    STATE_IS_COMPLETE = "The state that a node sends has each name, tombstone and metadata that it holds, once."


class _RoundTimer:
    """Tracks the deadline of the next round, and counts the rounds that came early."""

    def __init__(self, probe_interval: int, *, joining: bool) -> None:
        self._probe_interval = probe_interval
        self.period = SYNC_INTERVALS * probe_interval
        """The normal delay between two rounds, once the node has joined."""
        self.early_rounds = 0
        """How many rounds came after less than half of the normal delay."""
        self._started_at = 0
        self._max_delay = probe_interval if joining else 2 * self.period

    @property
    def deadline(self) -> int:
        return self._started_at + self._max_delay

    def restart(self, tick: int) -> None:
        """Count the current delay from `tick`."""
        self._started_at = tick

    def restart_with_longest_delay(self, tick: int) -> None:
        self._started_at = tick
        self._max_delay = 2 * self.period

    def count_round(self, tick: int, *, joining: bool) -> int:
        """Set the next deadline after a round, and return the delay that preceded the round."""
        delay = tick - self._started_at
        normal_delay = self._probe_interval if joining else self.period
        if 2 * delay < normal_delay:
            self.early_rounds += 1
        if joining:
            self._max_delay = min(_MAX_DELAY_GROWTH * max(delay, self._max_delay), 2 * self.period)
            self.restart(tick)
        else:
            self.restart_with_longest_delay(tick)
        return delay


class Exchange(Rules):
    """Checks the JoinRequests that one process sends, and its answers to those that it receives.

    In each step, `NameRules` first updates the shared `Holdings`. It then calls `check_answer` if
    the input is a JoinRequest, and `step` otherwise. `Holdings` thus describes the node after the
    step: its `entries` (names and metadata), those that `changed`, and whether each member `is_dead`.
    """

    def __init__(self, start: Start, holdings: Holdings) -> None:
        super().__init__(start)
        self._holdings = holdings
        self.joining = start.restarted or bool(start.seeds)
        """Whether requests must have an empty digest. True until the round after the first JoinResponse."""
        self._answered = not self.joining  # a node that does not join needs no JoinResponse
        self._last_round: Step | None = None  # for reports
        self._timer = _RoundTimer(start.config.probe_interval, joining=self.joining)
        self._rounds_since_asked: dict[NodeId, int] = {}
        self._state_by_digest: dict[str, list[object]] = {}

    def step(self, step: Step) -> None:
        """Check the requests of a step whose input is not a JoinRequest."""
        self._answered = self._answered or isinstance(step.input, JoinResponse)
        requests = {to: message for to, message in step.sent if isinstance(message, JoinRequest)}
        if self._holdings.changed:
            self._read_digest()  # fails if the digest did not change with the state
        if step.now_ns < self.start.config.join_at_ns:
            self._timer.restart(step.tick)
            if requests:
                self.report(ExchangeRule.ROUNDS_KEEP_THEIR_TIME, "no request before the time to join", "a round")
        elif requests:
            self._check_round(step, requests)
        elif not self.start.seeds and all(self._holdings.is_dead.values()):
            # With no peer to ask, a round sends nothing. Any step may have been such a round.
            self._timer.restart_with_longest_delay(step.tick)
            self.joining = not self._answered
        elif isinstance(step.input, Tick) and step.tick > self._timer.deadline:
            expected = f"a round by tick {self._timer.deadline}"
            self.report(ExchangeRule.ROUNDS_KEEP_THEIR_TIME, expected, "none", [self._last_round])

    def _check_round(self, step: Step, requests: dict[NodeId, JoinRequest]) -> None:
        self.joining = not self._answered
        self._check_round_time(step)
        # If the state changed in this step, the node may have chosen its partners and computed its
        # digest before the change.
        is_unchanged = not self._holdings.changed and not any(isinstance(event, Transition) for event in step.events)
        self._check_partners(requests, is_unchanged=is_unchanged)
        for request in requests.values():
            digest = self._read_digest() if is_unchanged else request.digest
            self._check_request(request, "" if self.joining else digest, final=False)

    def _check_round_time(self, step: Step) -> None:
        """Check that rounds are not too frequent, and set the deadline for the next round."""
        delay = self._timer.count_round(step.tick, joining=self.joining)
        if self._timer.early_rounds > _MAX_EARLY_ROUNDS:
            expected = f"about {self._timer.period} ticks between rounds"
            seen = f"{delay}, in {self._timer.early_rounds} early rounds"
            self.report(ExchangeRule.ROUNDS_KEEP_THEIR_TIME, expected, seen, [self._last_round])
        self._last_round = step

    def _check_partners(self, requests: dict[NodeId, JoinRequest], *, is_unchanged: bool) -> None:
        """Check that no seed or living member goes too many rounds without a request."""
        member_count = len(self._holdings.is_dead)
        max_rounds = dict.fromkeys(self.start.seeds, 2 * len(self.start.seeds))
        max_rounds |= dict.fromkeys(self._holdings.living(), 2 * member_count)
        self._rounds_since_asked = {
            peer: self._rounds_since_asked.get(peer, 0) + 1 for peer in max_rounds if peer not in requests
        }
        for peer, rounds in self._rounds_since_asked.items():
            if is_unchanged and rounds >= max_rounds[peer]:
                expected = f"a request to {self.show(peer)}"
                self.report(ExchangeRule.ROUNDS_REACH_EACH_PEER, expected, f"none in {rounds} rounds")

    def check_answer(self, step: Step, request: JoinRequest, *, has_left: bool) -> bool:
        """Check the answer to a JoinRequest, and return whether the node sent its state.

        The content of that state is checked elsewhere: the members by `MembershipRules`, and the
        names and metadata by `NameRules`.
        """
        digest = self._read_digest()
        must_send_state = request.digest != digest and not (has_left and request.digest)
        receivers = {to for to, message in step.sent if isinstance(message, JoinResponse)}
        if receivers != ({request.sender} if must_send_state else set()):
            expected = f"the state for {self.show(request.sender)}" if must_send_state else "no answer"
            seen = f"the state for {self.show(sorted(receivers))}" if receivers else "no answer"
            self.report(ExchangeRule.OTHER_DIGEST_GETS_THE_STATE, f"{expected} (own digest {digest})", seen)
        requests = [message for to, message in step.sent if isinstance(message, JoinRequest) and to == request.sender]
        must_ask_back = bool(receivers) and request.digest != "" and not request.final
        expected_count = 1 if must_ask_back else 0
        if len(requests) != expected_count:
            self.report(ExchangeRule.OTHER_DIGEST_IS_ASKED_BACK, f"{expected_count} requests", self.show(requests))
        for sent_request in requests:
            self._check_request(sent_request, digest, final=True)
        if must_send_state and request.final:
            # The digests still differ after an exchange, so the digest function may be at fault.
            self._check_digest_ignores_order()
        return bool(receivers)

    def _check_digest_ignores_order(self) -> None:
        """Give the node's entries to two new nodes in opposite orders, and compare their digests."""
        entries = list(self._holdings.entries.values())
        first = node_id("first copy")
        second = node_id("second copy")
        backward = self._digest_of_new_node(first, second, entries[::-1])
        forward = self._digest_of_new_node(second, first, entries)
        if backward != forward:
            expected = f"one digest of {self.show(entries)}"
            self.report(ExchangeRule.EQUAL_STATES_HAVE_ONE_DIGEST, expected, f"{backward} and {forward}")

    def _digest_of_new_node(self, self_id: NodeId, peer: NodeId, entries: list[Entry]) -> str:
        config = replace(self.start.config, names=(), relay_url=None, node_name=None)
        node = SwimNode(directory=self.start.directory, self_id=self_id, config=config, members=[(peer, 0)])
        names = tuple(entry for entry in entries if isinstance(entry, NameEntry))
        metadata = tuple(entry for entry in entries if not isinstance(entry, NameEntry))
        node.handle(RegistryGossip(sender=peer, entries=names), 0)
        node.handle(MetadataGossip(sender=peer, entries=metadata), 0)
        return node.digest()

    def _check_request(self, request: JoinRequest, digest: str, *, final: bool) -> None:
        expected = JoinRequest(sender=self.start.node, digest=digest, final=final)
        if request.final != final:
            self.report(ExchangeRule.OTHER_DIGEST_IS_ASKED_BACK, self.show(expected), self.show(request))
        elif request != expected:
            self.report(ExchangeRule.DIGEST_STATES_WHAT_IS_HELD, self.show(expected), self.show(request))

    def _read_digest(self) -> str:
        """Return the digest of the node, and check that it never stood for another state."""
        digest = self.start.digest()
        holdings = self._holdings
        state: list[object] = [(node, "Dead" if is_dead else "not Dead") for node, is_dead in holdings.is_dead.items()]
        state += [
            entry for entry in holdings.entries.values() if not (isinstance(entry, NameEntry) and entry.tombstone)
        ]
        earlier = self._state_by_digest.setdefault(digest, state)
        if set(earlier) != set(state):
            difference = self.show([part for part in (*earlier, *state) if (part in earlier) != (part in state)])
            self.report(
                ExchangeRule.DIGEST_STATES_WHAT_IS_HELD, f"another digest after a change of {difference}", digest
            )
        return digest
