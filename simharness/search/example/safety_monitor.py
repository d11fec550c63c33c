"""Judges the safety assertions and safety checks of an example between its steps (ruling V24)."""

from collections.abc import Sequence

from msgspec.structs import replace

from simharness.simulator.checks.evaluation import StreamingEvaluator
from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.engine.records import Record
from simharness.simulator.process_formats.program_events import as_logged
from simharness.simulator.run import in_bundle_order
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.checks import Event, Trace
from simharness.simulator.scenario.scenario import Scenario


class SafetyMonitor:
    """Follows the growing list of records of one run."""

    def __init__(self, records: Sequence[Record]) -> None:
        self._records = records
        self._all: tuple[Assertion, ...] = ()
        self._checks: list[NamedCheck] = []
        self._assertions: tuple[Assertion, ...] = ()
        """The safety assertions that are no functions. `_evaluator` has their checkers."""
        self._evaluator: StreamingEvaluator | None = None
        self._observed = self._converted = 0
        """How many records the evaluator has read, and how many `_events` has."""
        self._events: list[Event] = []

    def first_failed(self, prefix: Scenario) -> Assertion | None:
        """Return a safety assertion that the records since the last call make fail, or None.

        Args:
            prefix: The scenario so far. The run has reached its `duration_ns`.

        Raises:
            EngineAbort: If an assertion reads a snapshot that is no JSON object.
            InputError: If the code of an assertion raises.
        """
        if prefix.assertions != self._all:
            self._follow(prefix)
        return self._failed_assertion(prefix.duration_ns) or self._failed_check(prefix)

    def _follow(self, prefix: Scenario) -> None:
        """Take new assertions, as a template makes them for a fault. Their checkers read the run from its start."""
        claims = [claim for claim in prefix.assertions if claim.is_safety]
        self._checks = [claim for claim in claims if isinstance(claim, NamedCheck) and claim.is_function]
        self._assertions = assertions = tuple([claim for claim in claims if claim not in self._checks])
        self._evaluator = StreamingEvaluator(replace(prefix, assertions=assertions)) if assertions else None
        self._all, self._observed = prefix.assertions, 0

    def _failed_assertion(self, now_ns: int) -> Assertion | None:
        evaluator = self._evaluator
        if evaluator is None:
            return None
        for record in self._records[self._observed :]:
            evaluator.observe(record)
        self._observed = len(self._records)
        evaluator.all_final(now_ns)
        for index in evaluator.newly_final():
            if (verdict := evaluator.verdict(index)) is not None and verdict.outcome == "Fail":
                return self._assertions[index]
        return None

    def _failed_check(self, prefix: Scenario) -> Assertion | None:
        if not (self._checks and self._add_new_events()):
            return None
        return next((check for check in self._checks if check.result(Trace(prefix, self._events)).violations), None)

    def _add_new_events(self) -> bool:
        """Number the new events as a bundle would. Tell whether there are any."""
        events, new = self._events, in_bundle_order(self._records[self._converted :]).events
        self._converted = len(self._records)
        if new and events and new[0].virtual_time_ns < events[-1].at_ns:  # a back-dated event (ruling V6)
            new = in_bundle_order(self._records).events
            events.clear()
        for number, record in enumerate(new, len(events)):
            event = as_logged(record.kind_tag, record.event)
            events.append(Event(number, record.virtual_time_ns, record.host_id, str(event.get("kind")), event))
        return bool(new)
