"""The assertion `load_bounded`, which compares the traffic of each peer with the idle traffic of the same run.

SWIM's load per member is constant, whatever has happened before (SWIM paper, sections 3.1 and 4.1). The
constant differs between implementations, so it is measured.
"""

from collections import defaultdict, deque

from simharness import NS_PER_MS, Scenario
from simharness.extension import Checker, EvidenceRef, Payload, SafetyAssertion, Subscription, int_field


class LoadBounded(SafetyAssertion, frozen=True, kw_only=True, tag="load_bounded"):
    """In any `period_ns` of the window, each peer sends at most `max_messages_factor` times the idle traffic.

    The idle traffic is the most that a peer sends in the period that begins at `idle_from_ns`. That
    period must end before the window. The verdict is Inconclusive if nothing is sent in it.
    """

    idle_from_ns: int
    period_ns: int
    window_start_ns: int
    window_end_ns: int
    max_messages_factor: int
    max_bytes_factor: int | None = None

    def may_read(self, event_kind: str) -> bool:
        """Request the sent messages."""
        return event_kind == "MessageSent"

    def why_it_cannot_fail(self) -> str:
        """Find a window in which no message is compared with the idle traffic."""
        if self.window_end_ns < self.idle_from_ns + self.period_ns:
            return "its window ends before the idle period does"
        return super().why_it_cannot_fail()

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run."""
        del scenario
        return _LoadBoundedChecker(self)


class _Load:
    """The messages that one peer has sent in a period."""

    def __init__(self) -> None:
        self.times_ns: deque[int] = deque()
        self._sizes: deque[int] = deque()
        self.bytes = 0

    @property
    def messages(self) -> int:
        return len(self.times_ns)

    def add(self, at_ns: int, size: int) -> None:
        self.times_ns.append(at_ns)
        self._sizes.append(size)
        self.bytes += size

    def forget_until(self, at_ns: int) -> None:
        while self.times_ns and self.times_ns[0] <= at_ns:
            self.times_ns.popleft()
            self.bytes -= self._sizes.popleft()


class _LoadBoundedChecker(Checker):
    """Adds up the idle traffic, and then slides one period over the window."""

    def __init__(self, assertion: LoadBounded) -> None:
        super().__init__()
        self._assertion = assertion
        self._idle: defaultdict[str | None, _Load] = defaultdict(_Load)
        self._idle_messages = 0
        self._idle_bytes = 0
        """This and `_idle_messages` are the maximum over all peers, because one peer's share varies by chance."""
        self._recent: defaultdict[str | None, _Load] = defaultdict(_Load)
        """Each peer's latest period, as far as it lies in the window."""
        self.wake(assertion.window_end_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        return (Subscription("MessageSent", "", "", self._on_sent),)

    def _on_sent(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        assertion = self._assertion
        size = int_field(event, "size")
        if assertion.idle_from_ns <= at_ns < assertion.idle_from_ns + assertion.period_ns:
            load = self._idle[host]
            load.add(at_ns, size)
            self._idle_messages = max(self._idle_messages, load.messages)
            self._idle_bytes = max(self._idle_bytes, load.bytes)
        elif assertion.window_start_ns <= at_ns <= assertion.window_end_ns and self._idle_messages:
            load = self._recent[host]
            load.forget_until(at_ns - assertion.period_ns)
            load.add(at_ns, size)
            if self.outcome is None and self._is_above_limit(load):
                self.note = f"{host} {self._describe(load)}"
                self.conclude("Fail", EvidenceRef(at_ns, "", key))

    def _is_above_limit(self, load: _Load) -> bool:
        bytes_factor = self._assertion.max_bytes_factor
        if bytes_factor is not None and load.bytes > bytes_factor * self._idle_bytes:
            return True
        return load.messages > self._assertion.max_messages_factor * self._idle_messages

    def _describe(self, load: _Load) -> str:
        elapsed_ms = (load.times_ns[-1] - load.times_ns[0]) // NS_PER_MS
        period_ms = self._assertion.period_ns // NS_PER_MS
        recent = f"{load.messages:,} messages with {load.bytes:,} bytes in the last {elapsed_ms:,} ms"
        idle = f"{self._idle_messages:,} messages or {self._idle_bytes:,} bytes in {period_ms:,} ms"
        return f"sent {recent}. When idle, no peer sent more than {idle}"

    def on_passed(self, _at_ns: int) -> None:
        if self._idle_messages:
            self.conclude("Pass")
        else:
            self.inconclusive("no message was sent in the idle period", "Check that the cluster forms before it")
