"""`event_count` and `event_rate`. `CacheStateChange` is special: it may carry an earlier time (ruling V6)."""

from bisect import insort
from collections import deque
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any, Final

from simharness.simulator.checks.checker import Checker, EvidenceRef, Payload, Subscription, whole_stream
from simharness.simulator.scenario.assertions import SafetyAssertion
from simharness.simulator.scenario.scenario import Scenario

_BACK_DATED: Final = "CacheStateChange"


class EventCount(SafetyAssertion, frozen=True, kw_only=True, tag="event_count"):
    """The number of `event_kind` events is within its bounds.

    `min` and `max` are inclusive, and either may be omitted. With `peer`, only that peer's events count.

    Example:
        >>> once = sim.EventCount(event_kind="Stored", min=1, max=1)
        >>> sim.simulate(replace(scenario, assertions=(once,))).verdicts[0].outcome
        'Pass'
    """

    event_kind: str
    min: int | None = None
    max: int | None = None
    peer: str | None = None

    @classmethod
    def parameter_errors(cls, values: Mapping[str, Any], *, complete: bool) -> Iterator[tuple[str, str]]:
        """Refuse a count without a bound, or with `min` above `max` (ruling L13).

        :meta private:
        """
        low, high = values.get("min"), values.get("max")
        if complete and low is None and high is None:
            yield "max", "missing; event_count needs min, max or both"
        elif complete and low is not None and high is not None and low > high:
            yield "min", f"min {low} exceeds max {high}"

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        del scenario
        return _EventCountChecker(self)


class EventRate(SafetyAssertion, frozen=True, kw_only=True, tag="event_rate"):
    """No half-open window of `window_ns` that starts at an event `event_kind` contains more than `max_per_window` of them.

    Example:
        >>> calm = sim.checks.EventRate(event_kind="Stored", window_ns=S, max_per_window=10)
        >>> sim.simulate(replace(scenario, assertions=(calm,))).verdicts[0].outcome
        'Pass'
    """

    event_kind: str
    window_ns: int
    max_per_window: int

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        del scenario
        return _EventRateChecker(self)


class _EventCountChecker(Checker):
    """Fails at event number `max + 1`. Passes at event number `min` if there is no `max`. Else decided at the end of the run.

    Events are counted in file order. A back-dated event can therefore change the evidence, but never the outcome.
    """

    def __init__(self, assertion: EventCount) -> None:
        super().__init__()
        self._kind, self._peer = assertion.event_kind, assertion.peer
        self._min, self._max = assertion.min or 0, assertion.max
        self._count = 0
        self.keeps_listening = self._max is not None and self._kind == _BACK_DATED
        self._first: list[EvidenceRef] = []
        if self._max is None and self._min == 0:
            self.conclude("Pass")

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the events of the kind."""
        field, value = ("", "") if self._peer is None else ("host_id", self._peer)
        return (Subscription(self._kind, field, value, self.on_event),)

    def on_event(self, at_ns: int, _host: str | None, _event: Payload, key: int) -> None:
        """Count one event."""
        ref = EvidenceRef(at_ns, "", key)
        if self.keeps_listening:
            self._keep(ref)
        elif self.outcome is None:
            self._count += 1
            if self._max is None:
                if self._count == self._min:
                    self.conclude("Pass")  # back-dated events may change which event this is
            elif self._count > self._max:
                self.conclude("Fail", ref)

    def on_end(self, end_ns: int, *, cut: bool) -> None:
        """Decide the outcome: the maximum holds. Too few events are a Fail unless the run was cut short."""
        if cut:
            self.conclude("Inconclusive")
        elif max(self._count, len(self._first)) < self._min:
            self.note = f"the run has {max(self._count, len(self._first))} such events"
            self.conclude("Fail", whole_stream(end_ns))
        else:
            self.conclude("Pass")

    def _keep(self, ref: EvidenceRef) -> None:
        """Keep the first `max + 1` marks in file order; with that many, the last of them is the evidence."""
        assert self._max is not None
        insort(self._first, ref)
        del self._first[self._max + 1 :]
        if len(self._first) > self._max:
            if self.outcome is None:
                self.conclude("Fail", self._first[-1])
            else:
                self.evidence = (self._first[-1],)


class _EventRateChecker(Checker):
    """Fails at event number `max_per_window + 1` within less than `window_ns`. Back-dated kinds are judged at the end."""

    def __init__(self, assertion: EventRate) -> None:
        super().__init__()
        self._kind, self._window_ns, self._max = assertion.event_kind, assertion.window_ns, assertion.max_per_window
        self._recent: deque[EvidenceRef] = deque(maxlen=None if self._kind == _BACK_DATED else self._max + 1)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the events of the kind."""
        return (Subscription(self._kind, "", "", self.on_event),)

    def on_event(self, at_ns: int, _host: str | None, _event: Payload, key: int) -> None:
        """Compare the time with that of the event `max_per_window` places earlier."""
        self._recent.append(EvidenceRef(at_ns, "", key))
        if self._kind != _BACK_DATED and self.outcome is None and len(self._recent) > self._max:
            self._judge(self._recent[0], self._recent[-1])

    def on_end(self, _end_ns: int, *, cut: bool) -> None:
        """Judge the back-dated events. Without a violation this is a Pass, unless the run was cut short."""
        if self._kind == _BACK_DATED:
            marks = sorted(self._recent)
            for first, last in zip(marks, islice(marks, self._max, None), strict=False):
                if self.outcome is None:
                    self._judge(first, last)
        if self.outcome is None:
            self.conclude("Inconclusive" if cut else "Pass")

    def _judge(self, first: EvidenceRef, last: EvidenceRef) -> None:
        if last.at_ns - first.at_ns < self._window_ns:
            self.conclude("Fail", *dict.fromkeys((first, last)))
