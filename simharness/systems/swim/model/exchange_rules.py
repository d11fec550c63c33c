"""The rules of joins and anti-entropy: when a node asks for the state of another, and what it answers."""

import hashlib
from collections.abc import Sequence
from typing import Final

import orjson

from simharness.systems.swim.messages import JoinRequest, JoinResponse, MetadataGossip, RegistryGossip
from simharness.systems.swim.model.describe import describe
from simharness.systems.swim.model.holdings import Entry, Holdings, as_json, fitting
from simharness.systems.swim.model.rules import Broken, Rule
from simharness.systems.swim.model.steps import Sent, Start, Step, Tick

_ROUND_INTERVALS: Final = 10
_MOST_ENTRIES: Final[dict[type, int]] = {RegistryGossip: 8, MetadataGossip: 4}


class ExchangeRule(Rule):
    """The rules of the exchange of state."""

    ROUNDS_KEEP_THEIR_TIME = (
        "A node starts a round of anti-entropy every 10 probe intervals; if it joins or has restarted, then at once, "
        "and after delays that double from one interval."
    )
    ROUND_ASKS_SEEDS_AND_NEXT_MEMBER = (
        "A round asks each seed that is unknown or Dead, and the next member in the order of ids that is not Dead."
    )
    DIGEST_STATES_WHAT_IS_HELD = (
        "A JoinRequest has the digest of the members, deaths, registrations and metadata that the node holds; "
        "it has none while a node that joins or has restarted waits for its first answer."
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
    STATE_FILLS_ITS_MESSAGES = (
        "A message of names or metadata is as full as the byte limit allows, "
        "with at most 8 names or 4 entries of metadata."
    )


class Exchange:
    """Checks the requests and answers of one process. `NameRules` calls it, because both need the same holdings."""

    def __init__(self, start: Start, held: Holdings) -> None:
        self._start, self._held = start, held
        self.joining = start.restarted or bool(start.seeds)
        """True until the round after the first answer."""
        self._answered = False
        self._asked_last = start.node
        self._last_round: Step | None = None
        self._period = _ROUND_INTERVALS * start.config.probe_interval
        self._delay = start.config.probe_interval if self.joining else self._period
        # The id spreads the first rounds of nodes that start together over one period.
        self._due = 0 if self.joining else self._period + int.from_bytes(start.node, "big") % self._period

    def check_round(self, step: Step) -> None:
        """Check the requests of a step whose input is no JoinRequest."""
        self._answered = self._answered or isinstance(step.input, JoinResponse)
        requests = [sent for sent in step.sent if isinstance(sent.message, JoinRequest)]
        earlier = [self._last_round]
        if not isinstance(step.input, Tick) or step.tick < self._due or step.now_ns < self._start.config.join_at_ns:
            if requests:
                expected = f"no request before tick {self._due}, nor before the time to join"
                raise Broken(ExchangeRule.ROUNDS_KEEP_THEIR_TIME, expected, self._show(requests), earlier)
            return
        living = self._held.living()
        following = ([node for node in living if node > self._asked_last] or living)[:1]
        peers = [seed for seed in self._start.seeds if seed not in living] + following
        if peers and not requests:
            expected = f"requests to {self._show(peers)} at tick {step.tick}"
            raise Broken(ExchangeRule.ROUNDS_KEEP_THEIR_TIME, expected, "none", earlier)
        if sorted([sent.to for sent in requests]) != sorted(peers):
            rule = ExchangeRule.ROUND_ASKS_SEEDS_AND_NEXT_MEMBER
            raise Broken(rule, f"requests to {self._show(peers)}", self._show(requests), earlier)
        self.joining = self.joining and not self._answered
        self._check_digests(requests, "" if self.joining else self._digest(), final=False)
        self._asked_last = following[0] if following else self._asked_last
        self._due, self._delay = step.tick + self._delay, min(2 * self._delay, self._period)
        self._last_round = step

    def check_answer(self, step: Step, request: JoinRequest, *, left: bool) -> bool:
        """Check the answer to a JoinRequest, and return whether the state is due. The membership rules check its members."""
        digest = self._digest()
        due = request.digest != digest and not (left and request.digest)
        parts = [sent.message.members for sent in step.sent if isinstance(sent.message, JoinResponse)]
        if bool(parts) != due or any(sent.to != request.sender for sent in step.sent):
            expected = f"the state for {self._show(request.sender)}" if due else "no answer"
            seen = f"{len(parts)} JoinResponses, and messages to {self._show({sent.to for sent in step.sent})}"
            raise Broken(ExchangeRule.OTHER_DIGEST_GETS_THE_STATE, f"{expected} (own digest {digest})", seen)
        requests = [sent for sent in step.sent if isinstance(sent.message, JoinRequest)]
        count = int(due and bool(request.digest) and not request.final)
        if len(requests) != count:
            raise Broken(ExchangeRule.OTHER_DIGEST_IS_ASKED_BACK, f"{count} requests", self._show(requests))
        self._check_digests(requests, digest, final=True)
        return due

    def check_packing(self, kind: type, parts: Sequence[Sequence[Entry]]) -> None:
        """Check how the names, or the metadata, for one receiver are divided into messages."""
        empty = orjson.dumps({"from": list(self._start.node), "entries": []})
        limit = self._start.config.max_message_bytes
        rest = [entry for part in parts for entry in part]
        for part in parts:
            count = fitting(rest[: _MOST_ENTRIES[kind]], limit - len(empty) if limit else None)
            if len(part) != count:
                raise Broken(ExchangeRule.STATE_FILLS_ITS_MESSAGES, f"{count} entries", self._show(part))
            rest = rest[count:]

    def _check_digests(self, requests: Sequence[Sent], digest: str, *, final: bool) -> None:
        expected = JoinRequest(sender=self._start.node, digest=digest, final=final)
        for _, request in requests:
            if isinstance(request, JoinRequest) and request.final != final:
                raise Broken(ExchangeRule.OTHER_DIGEST_IS_ASKED_BACK, self._show(expected), self._show(request))
            if request != expected:
                state = self._show([*self._held.members.values(), *self._held.entries.values()])
                rule = ExchangeRule.DIGEST_STATES_WHAT_IS_HELD
                raise Broken(rule, f"{self._show(expected)} for {state}", self._show(request), [self._last_round])

    def _digest(self) -> str:
        """Return the digest. Nodes compare it, so its bytes are part of the protocol."""
        held = self._held
        living = sorted([self._start.node, *held.living()])
        dead = sorted(filter(held.is_dead, held.members))
        names = sorted([as_json(entry) for entry in held.names() if not entry.tombstone])
        text = b"".join([*living, b"|", *dead, *names, *sorted(map(as_json, held.metadata()))])
        return hashlib.sha256(text).hexdigest()[:16]

    def _show(self, value: object) -> str:
        return describe(value, self._start.directory)
