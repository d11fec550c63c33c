"""The rules of what a node does for the probes of others: it answers Pings, and relays PingReqs."""

from typing import NamedTuple

from simharness.systems.swim.ids import NodeId
from simharness.systems.swim.messages import Ack, IndirectAck, IndirectNack, Ping, PingReq
from simharness.systems.swim.model.rules import Broken, Rule, Rules
from simharness.systems.swim.model.steps import Start, Step, Tick


class AnswerRule(Rule):
    """What a node does for the probes of others."""

    PING_GETS_ONE_ACK = "A node answers each Ping at once with one Ack of the same sequence."
    REQUEST_IS_RELAYED = "A relay answers each PingReq at once with one Ping to the target."
    PING_HAS_NEXT_SEQUENCE = (
        "Each Ping of a node, also one for another node, has the next sequence, so that an Ack fits only one probe."
    )
    RELAY_FORWARDS_THE_ACK = (
        "A relay forwards the first Ack of its Ping to the requester, with the sequence of the requester's PingReq."
    )
    RELAY_REPORTS_SILENCE = (
        "If a PingReq asks for it, the relay sends one nack after four fifths of the probe timeout without an Ack."
    )
    PROBE_NAMES_ITS_SENDER = "Each Ping, Ack, PingReq and nack names the node that sends it."


class _Request(NamedTuple):
    """A PingReq, and the step in which the node relayed it."""

    message: PingReq
    step: Step


class AnswerRules(Rules):
    """Compares the Acks, relayed Pings, forwarded Acks and nacks of each step with those that are due."""

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self._own, self._config, self._name = start.node, start.config, start.directory.name
        self._sequence = 0
        self._requests: dict[int, _Request] = {}  # by the sequence of the node's own Ping
        self._nacks: dict[int, _Request] = {}

    def step(self, step: Step) -> None:
        """Check one step.

        Raises:
            Broken: If an answer is missing, wrong or not due.
        """
        for _, message in step.sent:
            if isinstance(message, Ping | Ack | PingReq | IndirectNack) and message.sender != self._own:
                raise Broken(
                    AnswerRule.PROBE_NAMES_ITS_SENDER, f"the sender {self._name(self._own)}", self.show(message)
                )
            if isinstance(message, Ping):
                self._sequence += 1
                if message.sequence != self._sequence:
                    raise Broken(
                        AnswerRule.PING_HAS_NEXT_SEQUENCE, f"Ping {self._sequence}", f"Ping {message.sequence}"
                    )
        self._check_ack(step)
        self._check_relaying(step)
        self._check_forwarding(step)
        self._check_nacks(step)

    def _check_ack(self, step: Step) -> None:
        ping = step.input
        due = [f"Ack {ping.sequence} to {self._name(ping.sender)}"] if isinstance(ping, Ping) else []
        seen = [f"Ack {ack.sequence} to {self._name(to)}" for to, ack in step.sent if isinstance(ack, Ack)]
        _expect(AnswerRule.PING_GETS_ONE_ACK, due, seen, [])

    def _check_relaying(self, step: Step) -> None:
        if not isinstance(step.input, PingReq):
            return
        seen = [f"a Ping to {self._name(to)}" for to, ping in step.sent if isinstance(ping, Ping)]
        _expect(AnswerRule.REQUEST_IS_RELAYED, [f"a Ping to {self._name(step.input.target)}"], seen, [])
        # A new request evicts those that are a suspicion timeout old, so that the relay's memory is bounded.
        oldest = step.tick - self._config.suspicion_timeout
        self._requests = {own: request for own, request in self._requests.items() if request.step.tick > oldest}
        self._requests[self._sequence] = _Request(step.input, step)
        if step.input.nack:
            self._nacks[self._sequence] = self._requests[self._sequence]

    def _check_forwarding(self, step: Step) -> None:
        ack, answered = step.input, []
        request = self._requests.get(ack.sequence) if isinstance(ack, Ack) else None
        if isinstance(ack, Ack) and request is not None and request.message.target == ack.sender:
            answered.append(self._requests.pop(ack.sequence))
            self._nacks.pop(ack.sequence, None)
        self._expect_reports(AnswerRule.RELAY_FORWARDS_THE_ACK, IndirectAck, answered, step)

    def _check_nacks(self, step: Step) -> None:
        wait = max(1, 4 * self._config.probe_timeout // 5)
        due = [own for own, request in self._nacks.items() if request.step.tick + wait <= step.tick]
        silent = [self._nacks.pop(own) for own in due]
        if silent and (silent[0].step.tick + wait < step.tick or not isinstance(step.input, Tick)):
            raise Broken(
                AnswerRule.RELAY_REPORTS_SILENCE,
                f"a nack at tick {silent[0].step.tick + wait}",
                "nothing",
                [silent[0].step],
            )
        self._expect_reports(AnswerRule.RELAY_REPORTS_SILENCE, IndirectNack, silent, step)

    def _expect_reports(
        self, rule: Rule, kind: type[IndirectAck | IndirectNack], requests: list[_Request], step: Step
    ) -> None:
        """Require one message of this kind for each request, and no other."""

        def text(to: NodeId, about: PingReq | IndirectAck | IndirectNack) -> str:
            return f"{kind.__name__} {about.sequence} for {self._name(about.target)} to {self._name(to)}"

        due = [text(request.message.sender, request.message) for request in requests]
        seen = [text(to, message) for to, message in step.sent if isinstance(message, kind)]
        _expect(rule, due, seen, [request.step for request in requests])


def _expect(rule: Rule, due: list[str], seen: list[str], earlier: list[Step]) -> None:
    if due != seen:
        raise Broken(rule, ", ".join(due) or "nothing", ", ".join(seen) or "nothing", earlier)
