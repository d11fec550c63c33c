"""The assertion `load_bounded`, which compares the traffic of a cluster with its own idle traffic.

SWIM's load per member is constant, whatever has happened before (SWIM paper, §3.1 and §4.1). The
constant differs between implementations, so it is measured in the same run.
"""

from collections import deque
from typing import ClassVar, NamedTuple

from simharness import Scenario
from simharness.extension import Checker, EvidenceRef, Payload, SafetyAssertion, Subscription, int_field
from simharness.support.units import seconds


class LoadBounded(SafetyAssertion, frozen=True, kw_only=True, tag="load_bounded"):
    """In any period within the window, the peers send at most a given multiple of their idle traffic.

    The idle traffic is what all peers together send in the period that begins at `idle_from_ns`. That
    period must end before the window. The verdict is Inconclusive if nothing is sent in it.
    """

    idle_from_ns: int
    period_ns: int
    window_start_ns: int
    window_end_ns: int
    max_messages_factor: int
    max_bytes_factor: int | None = None

    reads_message_sizes: ClassVar[bool] = True

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        del scenario
        return _LoadBoundedChecker(self)


class _Message(NamedTuple):
    at_ns: int
    size: int


class _LoadBoundedChecker(Checker):
    """Adds up the idle traffic, and then slides one period over the window."""

    def __init__(self, assertion: LoadBounded) -> None:
        super().__init__()
        self._assertion = assertion
        self._idle_messages = 0
        self._idle_bytes = 0
        self._recent: deque[_Message] = deque()
        """The messages of the latest period, as far as it lies in the window."""
        self._recent_bytes = 0
        self.wake(assertion.window_end_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        return (Subscription("MessageSent", "", "", self._on_sent),)

    def _on_sent(self, at_ns: int, _host: str | None, event: Payload, key: int) -> None:
        assertion = self._assertion
        size = int_field(event, "size")
        if assertion.idle_from_ns <= at_ns < assertion.idle_from_ns + assertion.period_ns:
            self._idle_messages += 1
            self._idle_bytes += size
        elif assertion.window_start_ns <= at_ns <= assertion.window_end_ns and self._idle_messages:
            self._recent.append(_Message(at_ns, size))
            self._recent_bytes += size
            while self._recent[0].at_ns <= at_ns - assertion.period_ns:
                self._recent_bytes -= self._recent.popleft().size
            if self.outcome is None and self._is_above_limit():
                self.note = self._describe_load(at_ns)
                self.conclude("Fail", EvidenceRef(at_ns, "", key))

    def _is_above_limit(self) -> bool:
        bytes_factor = self._assertion.max_bytes_factor
        if bytes_factor is not None and self._recent_bytes > bytes_factor * self._idle_bytes:
            return True
        return len(self._recent) > self._assertion.max_messages_factor * self._idle_messages

    def _describe_load(self, now_ns: int) -> str:
        elapsed = seconds(now_ns - self._recent[0].at_ns)
        period = seconds(self._assertion.period_ns)
        return (
            f"the peers sent {len(self._recent):,} messages with {self._recent_bytes:,} bytes in the last {elapsed}. "
            f"When idle, they sent {self._idle_messages:,} messages with {self._idle_bytes:,} bytes in {period}"
        )

    def on_passed(self, _at_ns: int) -> None:
        if self._idle_messages:
            self.conclude("Pass")
        else:
            self.inconclusive("no message was sent in the idle period", "Check that the cluster forms before it")
