"""Check safety assertions while an example is still running, so that it can stop at a violation.

A safety assertion says that something bad never happens, so later events cannot undo its failure.
`Simulation` consults the monitor between steps. Most assertions are evaluated incrementally, one
record at a time. Check functions take a whole trace, so they are rerun whenever it has grown.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from simharness.simulator.checks.evaluation import StreamingEvaluator
from simharness.simulator.checks.event_router import decoded_event
from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.engine.records import Record
from simharness.simulator.run import in_bundle_order
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.checks import Event, Trace
from simharness.simulator.scenario.scenario import Scenario


class SafetyMonitor:
    """Monitors one run. `records` is the run's live list, which may only grow between calls."""

    def __init__(self, records: Sequence[Record]) -> None:
        self._records = records
        self._scenario_assertions: tuple[Assertion, ...] = ()
        """All assertions at the last call. Templates may change them when a fault is injected."""

        self._streamed_assertions: tuple[Assertion, ...] = ()
        self._evaluator: StreamingEvaluator | None = None
        """Evaluates `_streamed_assertions`, and has seen the first `_records_observed` records."""
        self._records_observed = 0

        self._checks: list[NamedCheck] = []
        self._events: list[Event] = []
        """The trace for `_checks`: the events among the first `_records_converted` records."""
        self._records_converted = 0

    def first_failed(self, prefix: Scenario) -> Assertion | None:
        """Return a safety assertion that has failed since the last call, or None.

        Args:
            prefix: The scenario so far. The run has reached its `duration_ns`.

        Raises:
            EngineAbort: If an assertion reads a snapshot that is not a JSON object.
            InputError: If the code of an assertion raises.
        """
        if prefix.assertions != self._scenario_assertions:
            self._reset_assertions(prefix)
        return self._failed_assertion(prefix.duration_ns) or self._failed_check(prefix)

    def _reset_assertions(self, prefix: Scenario) -> None:
        """Switch to the assertions of `prefix`. The new evaluator reads the run from its beginning."""
        claims = [claim for claim in prefix.assertions if claim.is_safety]
        self._checks = [claim for claim in claims if isinstance(claim, NamedCheck) and claim.is_function]
        assertions = tuple([claim for claim in claims if claim not in self._checks])
        self._streamed_assertions = assertions
        self._evaluator = StreamingEvaluator(replace(prefix, assertions=assertions)) if assertions else None
        self._scenario_assertions = prefix.assertions
        self._records_observed = 0

    def _failed_assertion(self, now_ns: int) -> Assertion | None:
        evaluator = self._evaluator
        if evaluator is None:
            return None
        for record in self._records[self._records_observed :]:
            evaluator.observe(record)
        self._records_observed = len(self._records)
        evaluator.all_final(now_ns)  # called for its side effect: it decides what is due by now
        for index in evaluator.newly_final():
            if (verdict := evaluator.verdict(index)) is not None and verdict.outcome == "Fail":
                return self._streamed_assertions[index]
        return None

    def _failed_check(self, prefix: Scenario) -> Assertion | None:
        if not (self._checks and self._add_new_events()):
            return None
        for check in self._checks:
            if check.result(Trace(prefix, self._events)).violations:
                return check
        return None

    def _add_new_events(self) -> bool:
        """Extend `_events`, numbering them as in the saved event log. Return whether any were added."""
        events = self._events
        new_records = in_bundle_order(self._records[self._records_converted :]).events
        self._records_converted = len(self._records)
        if new_records and events and new_records[0].virtual_time_ns < events[-1].at_ns:
            # `CacheStateChange` can be dated in the past, which renumbers the events after it.
            new_records = in_bundle_order(self._records).events
            events.clear()
        for number, record in enumerate(new_records, len(events)):
            event = decoded_event(record.kind_tag, record.event)
            events.append(Event(number, record.virtual_time_ns, record.host_id, str(event.get("kind")), event))
        return bool(new_records)
