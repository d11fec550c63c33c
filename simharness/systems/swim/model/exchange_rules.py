"""The rules of joins and anti-entropy: when a node asks for the state of another, and what it answers.

The node chooses the time of a round, its partners and its hash function. The rules bound how long a peer waits.
"""

from msgspec.structs import replace

from simharness.systems.swim.config import SYNC_INTERVALS
from simharness.systems.swim.diagnostics import Transition
from simharness.systems.swim.ids import NodeId, node_id
from simharness.systems.swim.messages import JoinRequest, JoinResponse, MetadataGossip, NameEntry, RegistryGossip
from simharness.systems.swim.model.holdings import Holdings
from simharness.systems.swim.model.rules import Rule, Rules
from simharness.systems.swim.model.steps import Start, Step, Tick
from simharness.systems.swim.node import SwimNode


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


class Exchange(Rules):
    """Checks the requests and answers of one process. `NameRules` calls it, because both need the same holdings."""

    def __init__(self, start: Start, held: Holdings) -> None:
        super().__init__(start)
        self._held = held
        self.joining = start.restarted or bool(start.seeds)
        """True until the round after the first answer."""
        self._answered = not self.joining
        self._last_round: Step | None = None
        self._period = SYNC_INTERVALS * start.config.probe_interval
        self._since, self._max_delay = 0, start.config.probe_interval if self.joining else 2 * self._period
        self._early_rounds = 0
        self._waiting: dict[NodeId, int] = {}  # the rounds since each peer was asked
        self._states: dict[str, list[object]] = {}  # by digest

    def step(self, step: Step) -> None:
        """Check the requests of a step whose input is not a JoinRequest."""
        self._answered = self._answered or isinstance(step.input, JoinResponse)
        requests = {to: message for to, message in step.sent if isinstance(message, JoinRequest)}
        if self._held.changed:
            self._digest()
        if step.now_ns < self.start.config.join_at_ns:
            self._since = step.tick
            if requests:
                self.report(ExchangeRule.ROUNDS_KEEP_THEIR_TIME, "no request before the time to join", "a round")
        elif requests:
            self._check_round(step, requests)
        elif not self.start.seeds and all(self._held.is_dead.values()):  # rounds without a receiver pass unseen
            self._since, self._max_delay, self.joining = step.tick, 2 * self._period, not self._answered
        elif isinstance(step.input, Tick) and step.tick > self._since + self._max_delay:
            expected = f"a round by tick {self._since + self._max_delay}"
            self.report(ExchangeRule.ROUNDS_KEEP_THEIR_TIME, expected, "none", [self._last_round])

    def _check_round(self, step: Step, requests: dict[NodeId, JoinRequest]) -> None:
        delay, held, seeds = step.tick - self._since, self._held, self.start.seeds
        interval = self.start.config.probe_interval
        # Even a linear backoff reaches half a period in fewer rounds than a period has intervals.
        self._early_rounds += 2 * delay < (self._period if self._answered else interval)
        if self._early_rounds > SYNC_INTERVALS + 2:
            expected, seen = (
                f"about {self._period} ticks between rounds",
                f"{delay}, in {self._early_rounds} early rounds",
            )
            self.report(ExchangeRule.ROUNDS_KEEP_THEIR_TIME, expected, seen, [self._last_round])
        self.joining = not self._answered
        backoff = 4 * max(delay, self._max_delay) if self.joining else 2 * self._period
        self._since, self._max_delay, self._last_round = step.tick, min(backoff, 2 * self._period), step
        is_settled = not held.changed and not any(isinstance(event, Transition) for event in step.events)
        bounds = dict.fromkeys(seeds, 2 * len(seeds)) | dict.fromkeys(held.living(), 2 * len(held.is_dead))
        self._waiting = {peer: self._waiting.get(peer, 0) + 1 for peer in bounds if peer not in requests}
        for peer, rounds in self._waiting.items():
            if is_settled and rounds >= bounds[peer]:
                self.report(
                    ExchangeRule.ROUNDS_REACH_EACH_PEER, f"a request to {self.show(peer)}", f"none in {rounds} rounds"
                )
        for request in requests.values():
            digest = self._digest() if is_settled else request.digest  # it may be from before the changes of this step
            self._check_request(request, "" if self.joining else digest, final=False)

    def check_answer(self, step: Step, request: JoinRequest, *, left: bool) -> bool:
        """Check the answer to a JoinRequest, and return whether it has the state. The membership rules check its members."""
        digest = self._digest()
        due = request.digest != digest and not (left and request.digest)
        receivers = {to for to, message in step.sent if isinstance(message, JoinResponse)}
        if receivers != ({request.sender} if due else set()):
            expected = f"the state for {self.show(request.sender)}" if due else "no answer"
            seen = f"the state for {self.show(sorted(receivers))}" if receivers else "no answer"
            self.report(ExchangeRule.OTHER_DIGEST_GETS_THE_STATE, f"{expected} (own digest {digest})", seen)
        requests = [message for to, message in step.sent if isinstance(message, JoinRequest) and to == request.sender]
        count = int(bool(receivers and request.digest) and not request.final)
        if len(requests) != count:
            self.report(ExchangeRule.OTHER_DIGEST_IS_ASKED_BACK, f"{count} requests", self.show(requests))
        for own in requests:
            self._check_request(own, digest, final=True)
        if due and request.final:  # an exchange has not made the digests equal
            self._compare_digests()
        return bool(receivers)

    def _compare_digests(self) -> None:
        """Give the entries to two new nodes in opposite orders, because one node alone cannot show a difference."""
        config = replace(self.start.config, names=(), relay_url=None, node_name=None)
        ids, entries, digests = [node_id("first copy"), node_id("second copy")], list(self._held.entries.values()), []
        for own, other in (ids, ids[::-1]):
            node = SwimNode(directory=self.start.directory, self_id=own, config=config, members=[(other, 0)])
            entries.reverse()
            node.handle(
                RegistryGossip(sender=other, entries=tuple(one for one in entries if isinstance(one, NameEntry))), 0
            )
            node.handle(
                MetadataGossip(sender=other, entries=tuple(one for one in entries if not isinstance(one, NameEntry))), 0
            )
            digests.append(node.digest())
        if digests[0] != digests[1]:
            self.report(
                ExchangeRule.EQUAL_STATES_HAVE_ONE_DIGEST, f"one digest of {self.show(entries)}", " and ".join(digests)
            )

    def _check_request(self, request: JoinRequest, digest: str, *, final: bool) -> None:
        expected = JoinRequest(sender=self.start.node, digest=digest, final=final)
        if request.final != final:
            self.report(ExchangeRule.OTHER_DIGEST_IS_ASKED_BACK, self.show(expected), self.show(request))
        elif request != expected:
            self.report(ExchangeRule.DIGEST_STATES_WHAT_IS_HELD, self.show(expected), self.show(request))

    def _digest(self) -> str:
        """Return the digest of the node, and check that it never stood for another state."""
        digest, held = self.start.digest(), self._held
        state: list[object] = [(node, "Dead" if is_dead else "not Dead") for node, is_dead in held.is_dead.items()]
        state += [entry for entry in held.entries.values() if not (isinstance(entry, NameEntry) and entry.tombstone)]
        earlier = self._states.setdefault(digest, state)
        if set(earlier) != set(state):
            difference = self.show([part for part in (*earlier, *state) if (part in earlier) != (part in state)])
            self.report(
                ExchangeRule.DIGEST_STATES_WHAT_IS_HELD, f"another digest after a change of {difference}", digest
            )
        return digest
