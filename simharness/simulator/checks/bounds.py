"""Assertions that limit the size of messages and the depth of a relay's queue.

A relay forwards messages between peers, and queues them while it is busy. Each assertion class holds
the parameters from the scenario, and creates a `Checker` (see `checker.py`) that follows one run.
"""

from collections.abc import Iterator

from simharness.simulator.checks.checker import (
    Checker,
    EvidenceRef,
    Payload,
    Subscription,
    int_field,
    recorded_mutation,
)
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion, SafetyAssertion
from simharness.simulator.scenario.scenario import Scenario


class MessageSizeBounded(SafetyAssertion, frozen=True, kw_only=True, tag="message_size_bounded"):
    """No sent `message_kind` has a payload above `max_bytes` bytes.

    The message kind is a full type tag, or the part after its last `::`.

    Example:
        >>> small = sim.checks.MessageSizeBounded(message_kind="put", max_bytes=50)
        >>> sim.simulate(replace(scenario, assertions=(small,))).verdicts[0].outcome
        'Fail'
    """

    message_kind: str
    max_bytes: int

    def may_read(self, event_kind: str) -> bool:
        """Request the sent messages.

        :meta private:
        """
        return event_kind == "MessageSent"

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        del scenario
        return _MessageSizeBoundedChecker(self)


class RelayQueueDepthBounded(SafetyAssertion, frozen=True, kw_only=True, tag="relay_queue_depth_bounded"):
    """The relay `relay` never holds more than `max_bytes` bytes.

    `window_start_ns` and `window_end_ns` limit the claim to a part of the run.

    Example:
        >>> shallow = sim.checks.RelayQueueDepthBounded(relay="R", max_bytes=1_000)
        >>> sim.simulate(replace(scenario, assertions=(shallow,))).verdicts[0].outcome
        'Pass'
    """

    relay: str
    max_bytes: int
    window_start_ns: int | None = None
    window_end_ns: int | None = None

    @staticmethod
    def each_relay(*, max_bytes: int) -> AssertionTemplate:
        """Return an `AssertionTemplate` for a property, with one such assertion for each relay, over the whole run."""

        def bind(facts: Facts) -> Iterator[Assertion]:
            for relay in facts.scenario.relays:
                yield RelayQueueDepthBounded(relay=relay.id, max_bytes=max_bytes)

        return AssertionTemplate(bind)

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        del scenario
        return _RelayQueueDepthBoundedChecker(self)


class _MessageSizeBoundedChecker(Checker):
    """Fails at the first sent message of the kind whose payload is above the bound; inconclusive if none was sent."""

    def __init__(self, assertion: MessageSizeBounded) -> None:
        super().__init__()
        self._kind = assertion.message_kind
        self._max_bytes = assertion.max_bytes
        self._saw_message = False

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to sent messages."""
        return (Subscription("MessageSent", "", "", self.on_sent),)

    def on_sent(self, at_ns: int, _host: str | None, event: Payload, key: int) -> None:
        """Compare one message with the bound; its kind is a type tag or the tag's last part."""
        tag = str(event.get("message_kind"))
        if self._kind in (tag, tag.rpartition("::")[2]):
            self._saw_message = True
            if int_field(event, "size") > self._max_bytes:
                self.violated(EvidenceRef(at_ns, "", key))

    def on_end(self, _end_ns: int, *, cut: bool) -> None:
        """Pass if the run was complete and sent at least one such message."""
        if self._saw_message:
            self.pass_unless_cut(cut)
        else:
            self.inconclusive(
                f"no message of the kind `{self._kind}` was sent", "Check that name, or let the run last longer"
            )


class _RelayQueueDepthBoundedChecker(Checker):
    """Fails at the first enqueue in the window that takes the queue above the bound, or if the queue is above it at the start.

    The checker adds up `byte_len` itself and does not trust the relay's `enqueued_bytes`, which could be wrong. A
    `relay_kill` empties the queue. Inconclusive if no message ever reached the relay.
    """

    def __init__(self, assertion: RelayQueueDepthBounded) -> None:
        super().__init__()
        self._relay = assertion.relay
        self._max_bytes = assertion.max_bytes
        self._start_ns = assertion.window_start_ns or 0
        self._end_ns = assertion.window_end_ns
        self._depth_bytes = 0
        self._saw_traffic = False
        self._overflow_cause: EvidenceRef | None = None
        """The enqueue that took the queue above the bound; None while it is below."""
        self.wake(self._start_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the relay's queue and kills."""
        return (
            Subscription("RelayEnqueue", "relay", self._relay, self.on_queue),
            Subscription("RelayDequeue", "relay", self._relay, self.on_queue),
            Subscription("RelayDrop", "relay", self._relay, self.on_drop),
            Subscription("Mutation", "", "", self.on_mutation),
        )

    def on_queue(self, at_ns: int, _host: str | None, event: Payload, key: int) -> None:
        """Add or take away one message."""
        self._saw_traffic = True
        if event.get("kind") == "RelayDequeue":
            self._set_depth(self._depth_bytes - int_field(event, "byte_len"))
            return
        self._set_depth(self._depth_bytes + int_field(event, "byte_len"), EvidenceRef(at_ns, "", key))
        is_in_window = self._start_ns <= at_ns and (self._end_ns is None or at_ns <= self._end_ns)
        if is_in_window and self._depth_bytes > self._max_bytes:
            self.violated(EvidenceRef(at_ns, "", key))

    def on_drop(self, _at_ns: int, _host: str | None, _event: Payload, _key: int) -> None:
        """Note that something reached the relay."""
        self._saw_traffic = True

    def on_mutation(self, _at_ns: int, _host: str | None, event: Payload, _key: int) -> None:
        """Empty the relay when it is killed."""
        mutation = recorded_mutation(event)
        if mutation.get("kind") == "relay_kill" and mutation.get("relay") == self._relay:
            self._set_depth(0)

    def on_passed(self, at_ns: int) -> None:
        """Check the queue at the start of the window, and decide the outcome at its end."""
        if at_ns == self._start_ns:
            if self._overflow_cause is not None:
                self.conclude("Fail", self._overflow_cause)
            elif self._end_ns is not None and self._start_ns < self._end_ns:
                self.wake(self._end_ns)
        if at_ns == self._end_ns and self.outcome is None:
            self._conclude_without_violation()

    def on_end(self, end_ns: int, *, cut: bool) -> None:
        """Decide an assertion without a window end. If it has one, the run stopped before reaching it."""
        if cut or self._end_ns is not None or end_ns < self._start_ns:
            super().on_end(end_ns, cut=cut)
        else:
            self._conclude_without_violation()

    def _conclude_without_violation(self) -> None:
        if self._saw_traffic:
            self.conclude("Pass")
        else:
            self.inconclusive(
                f"no message reached the relay {self._relay}", "Route a link that carries messages through it"
            )

    def _set_depth(self, depth: int, cause: EvidenceRef | None = None) -> None:
        self._depth_bytes = depth
        if depth <= self._max_bytes:
            self._overflow_cause = None
        elif self._overflow_cause is None:
            self._overflow_cause = cause
