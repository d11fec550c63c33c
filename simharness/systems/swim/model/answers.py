"""Model rules for how a node serves the probes of other nodes.

A node answers a Ping with an Ack. It also acts as a relay: on a PingReq it pings the target, and
forwards the target's Ack to the requester as an IndirectAck. With the Lifeguard extension, the
requester can ask for a nack, which tells it that the relay works although the target is silent.

The checks describe the required messages (`due`) and the sent messages (`seen`) as strings, so the
same lists serve for the comparison and for the failure report.
"""

from typing import Final, NamedTuple

from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.messages import Ack, IndirectAck, IndirectNack, Ping, PingReq
from simharness.systems.swim.model.rules import Rule, Rules
from simharness.systems.swim.model.steps import Start, Step, relayed_pings

_MAX_REQUEST_AGE: Final = 5
"""In suspicion timeouts. The limit is generous, because it only has to tell a memory leak from a long lifetime."""


class AnswerRule(Rule):
    """The rules for handling other nodes' probes."""

    PING_GETS_ONE_ACK = "A node answers each Ping at once with one Ack of the same sequence."
    REQUEST_IS_RELAYED = "A relay answers each PingReq at once with one Ping to the target."
    PING_HAS_NEW_SEQUENCE = (
        "Each Ping of a node, also one for another node, has a higher sequence than earlier ones, so that an Ack fits "
        "only one probe."
    )
    RELAY_FORWARDS_THE_ACK = (
        "A relay forwards the first Ack of its Ping with the sequence of the PingReq. It may forget a request after two"
        " probe timeouts or a suspicion timeout."
    )
    RELAY_FORGETS_OLD_REQUESTS = (
        "When a relay takes a PingReq, it holds no unanswered request that is older than five suspicion timeouts."
    )
    RELAY_REPORTS_SILENCE = (
        "If a PingReq asks for it, the relay sends one nack in the second half of a probe timeout without an Ack."
    )
    PROBE_NAMES_ITS_SENDER = "Each Ping, Ack, PingReq and nack names the node that sends it."


class _Request(NamedTuple):
    """A relayed PingReq: the description of the answer that it needs, and the step that received it."""

    answer: str
    step: Step


class AnswerRules(Rules):
    """Checks the Acks, relayed Pings, forwarded Acks and nacks of each step."""

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self._self_id = start.node
        self._config = start.config
        self._name = start.directory.name
        self._last_sequence = -1
        # Both are keyed by the sequence and target of the Ping that this node sent as a relay.
        # A request stays in `_awaiting_ack` after its nack, because a late Ack is still forwarded.
        self._awaiting_ack: dict[tuple[int, NodeId], _Request] = {}
        self._awaiting_nack: dict[tuple[int, NodeId], _Request] = {}

    def step(self, step: Step) -> None:
        """Check one step."""
        for _, message in step.sent:
            if isinstance(message, Ping | Ack | PingReq | IndirectNack) and message.sender != self._self_id:
                self._expect(
                    AnswerRule.PROBE_NAMES_ITS_SENDER, [f"the sender {self._name(self._self_id)}"], [self.show(message)]
                )

        for sequence in sorted(ping.sequence for _, ping in step.sent if isinstance(ping, Ping)):
            if sequence <= self._last_sequence:
                self.report(AnswerRule.PING_HAS_NEW_SEQUENCE, f"more than {self._last_sequence}", f"Ping {sequence}")
            self._last_sequence = sequence

        received = step.input
        due = [f"Ack {received.sequence} to {self._name(received.sender)}"] if isinstance(received, Ping) else []
        seen = [f"Ack {ack.sequence} to {self._name(to)}" for to, ack in step.sent if isinstance(ack, Ack)]
        self._expect(AnswerRule.PING_GETS_ONE_ACK, due, seen)

        if isinstance(received, PingReq):
            self._check_relaying(step, received)
            self._check_forgetting(step)
        self._check_forwarding(step)
        self._check_nacks(step)

    def _check_relaying(self, step: Step, ping_req: PingReq) -> None:
        """Check that the node pinged the target, and remember which answers the requester expects."""
        pings = relayed_pings(step)
        seen = [f"a Ping to {self._name(to)}" for _, to in pings]
        self._expect(AnswerRule.REQUEST_IS_RELAYED, [f"a Ping to {self._name(ping_req.target)}"], seen)
        for ping in pings:
            request = _Request(self._describe_answer(ping_req.sender, ping_req), step)
            self._awaiting_ack[ping] = request
            if ping_req.nack:
                self._awaiting_nack[ping] = request

    def _check_forgetting(self, step: Step) -> None:
        """Check that unanswered requests do not pile up. No message shows such a leak, so this reads the node's state."""
        max_age = _MAX_REQUEST_AGE * self._config.suspicion_timeout
        for probe in self.start.relayed_probes():
            request = self._awaiting_ack.get((probe.ping_sequence, probe.target))
            if request is not None and step.tick - request.step.tick > max_age:
                expected = f"no open request from before tick {step.tick - max_age}"
                seen = f"a request to ping {self._name(probe.target)} from tick {request.step.tick}"
                self.report(AnswerRule.RELAY_FORGETS_OLD_REQUESTS, expected, seen, [request.step])

    def _check_forwarding(self, step: Step) -> None:
        """Check that the node sends an IndirectAck exactly when a relayed Ping is answered."""
        rule = AnswerRule.RELAY_FORWARDS_THE_ACK
        ack = step.input
        seen = [
            f"IndirectAck {self._describe_answer(to, sent)}" for to, sent in step.sent if isinstance(sent, IndirectAck)
        ]
        if not isinstance(ack, Ack) or (ack.sequence, ack.sender) not in self._awaiting_ack:
            self._expect(rule, [], seen)
            return

        ping = (ack.sequence, ack.sender)
        request = self._awaiting_ack.pop(ping)
        min_lifetime = min(2 * self._config.probe_timeout, self._config.suspicion_timeout)
        may_be_forgotten = step.tick - request.step.tick >= min_lifetime
        if seen or not may_be_forgotten:
            self._awaiting_nack.pop(ping, None)
            self._expect(rule, [f"IndirectAck {request.answer}"], seen, request.step)

    def _check_nacks(self, step: Step) -> None:
        """Check that no nack is early, overdue or unrequested."""
        rule = AnswerRule.RELAY_REPORTS_SILENCE
        timeout = self._config.probe_timeout
        seen = [self._describe_answer(to, sent) for to, sent in step.sent if isinstance(sent, IndirectNack)]
        for ping, request in list(self._awaiting_nack.items()):
            earliest = request.step.tick + timeout // 2
            latest = request.step.tick + max(1, timeout - 1)
            was_sent = request.answer in seen
            if was_sent:
                seen.remove(request.answer)
                del self._awaiting_nack[ping]
            is_early = was_sent and step.tick < earliest
            is_overdue = not was_sent and step.tick >= latest
            if is_early or is_overdue:
                expected = f"nack {request.answer} at tick {earliest} to {latest}"
                self.report(rule, expected, f"one at tick {step.tick}" if was_sent else "nothing", [request.step])
        self._expect(rule, [], [f"nack {text}" for text in seen])

    def _describe_answer(self, to: NodeId, about: PingReq | IndirectAck | IndirectNack) -> str:
        return f"{about.sequence} for {self._name(about.target)} to {self._name(to)}"

    def _expect(self, rule: Rule, due: list[str], seen: list[str], earlier: Step | None = None) -> None:
        if due != seen:
            self.report(rule, ", ".join(due) or "nothing", ", ".join(seen) or "nothing", [earlier])
