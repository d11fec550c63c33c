"""The `event_count` and `event_rate` assertions, which limit how often an event occurs.

Each assertion class holds the parameters from the scenario, and creates a `Checker` (see `checker.py`)
that follows one run.

Events arrive in time order, with one exception: during a run, a `CacheStateChange` may be *back-dated*
to an earlier time. The checkers sort such events themselves, so that they reach the same verdict
during the run as they do later from its sorted event file.
"""

from bisect import insort
from collections import deque
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any, Final

from simharness.simulator.checks.checker import Checker, EvidenceRef, Payload, Subscription, whole_stream
from simharness.simulator.hosts.external import PROGRAM_FAILED
from simharness.simulator.scenario.assertions import SafetyAssertion
from simharness.simulator.scenario.scenario import Scenario

_BACK_DATED_KIND: Final = "CacheStateChange"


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
        """Refuse a count without a bound, or with `min` above `max`.

        :meta private:
        """
        low = values.get("min")
        high = values.get("max")
        if complete and low is None and high is None:
            yield "max", "missing; event_count needs min, max or both"
        elif complete and low is not None and high is not None and low > high:
            yield "min", f"min {low} exceeds max {high}"

    def may_read(self, event_kind: str) -> bool:
        """Request the events that are counted.

        :meta private:
        """
        return event_kind == self.event_kind

    def why_it_cannot_fail(self) -> str:
        """Find a count without an effective bound. For `ProgramFailed`, that is how a scenario tolerates failures.

        :meta private:
        """
        is_tolerance = self.event_kind == PROGRAM_FAILED and self.peer is None
        if self.max is None and not self.min and not is_tolerance:
            return "every count is at least 0, so it needs `max` or a higher `min`"
        return ""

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

    def may_read(self, event_kind: str) -> bool:
        """Request the events that are counted.

        :meta private:
        """
        return event_kind == self.event_kind

    def checker(self, scenario: Scenario) -> Checker:
        """Return a new checker for one run.

        :meta private:
        """
        del scenario
        return _EventRateChecker(self)


class _EventCountChecker(Checker):
    """Fails at event number `max + 1`, passes at event number `min` if there is no `max`, or else decides at the end.

    Events are counted in file order. A back-dated event can therefore change the evidence, but never the outcome.
    """

    def __init__(self, assertion: EventCount) -> None:
        super().__init__()
        self._kind = assertion.event_kind
        self._peer = assertion.peer
        self._min = assertion.min or 0
        self._max = assertion.max
        self._count = 0
        self.keeps_listening = self._max is not None and self._kind == _BACK_DATED_KIND
        self._earliest: list[EvidenceRef] = []
        """The earliest `max + 1` events, sorted. With `keeps_listening`, this list replaces `_count`."""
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
            self._count_back_dated(ref)
        elif self.outcome is None:
            self._count += 1
            if self._max is None:
                if self._count == self._min:
                    self.conclude("Pass")  # without evidence, which a back-dated event could change
            elif self._count > self._max:
                self.conclude("Fail", ref)

    def on_end(self, end_ns: int, *, cut: bool) -> None:
        """Check the minimum, unless the run was cut short. The maximum has held, or we would have failed."""
        count = len(self._earliest) if self.keeps_listening else self._count
        if cut:
            self.cut_short()
        elif count < self._min:
            self.note = f"the run has {count} such events"
            if count == 0:
                self.note += ". Check the name of the event, and that it is recorded from the start"
            self.conclude("Fail", whole_stream(end_ns))
        else:
            self.conclude("Pass")

    def _count_back_dated(self, ref: EvidenceRef) -> None:
        """Insert an event in time order, and cite whichever event is now the first to exceed the maximum."""
        assert self._max is not None
        insort(self._earliest, ref)
        del self._earliest[self._max + 1 :]
        if len(self._earliest) > self._max:
            if self.outcome is None:
                self.conclude("Fail", self._earliest[-1])
            else:
                self.evidence = (self._earliest[-1],)


class _EventRateChecker(Checker):
    """Fails at event number `max_per_window + 1` within less than `window_ns`. Back-dated kinds are judged at the end."""

    def __init__(self, assertion: EventRate) -> None:
        super().__init__()
        self._kind = assertion.event_kind
        self._window_ns = assertion.window_ns
        self._max = assertion.max_per_window
        self._recent: deque[EvidenceRef] = deque(maxlen=None if self._kind == _BACK_DATED_KIND else self._max + 1)
        """The last `max_per_window + 1` events, or all events if they may be back-dated."""

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Subscribe to the events of the kind."""
        return (Subscription(self._kind, "", "", self.on_event),)

    def on_event(self, at_ns: int, _host: str | None, _event: Payload, key: int) -> None:
        """Check whether the last `max_per_window + 1` events fall within one window."""
        self._recent.append(EvidenceRef(at_ns, "", key))
        if self._kind != _BACK_DATED_KIND and self.outcome is None and len(self._recent) > self._max:
            self._fail_if_within_window(self._recent[0], self._recent[-1])

    def on_end(self, _end_ns: int, *, cut: bool) -> None:
        """Judge the back-dated events. Without a violation this is a Pass, unless the run was cut short."""
        if self._kind == _BACK_DATED_KIND:
            refs = sorted(self._recent)
            for first, last in zip(refs, islice(refs, self._max, None), strict=False):
                if self.outcome is None:
                    self._fail_if_within_window(first, last)
        if self.outcome is None:
            self.pass_unless_cut(cut)

    def _fail_if_within_window(self, first: EvidenceRef, last: EvidenceRef) -> None:
        if last.at_ns - first.at_ns < self._window_ns:
            evidence = [first] if first == last else [first, last]  # the same event if the maximum is 0
            self.conclude("Fail", *evidence)
