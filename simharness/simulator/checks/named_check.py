"""Run a check that a scenario refers to by name.

The name is either registered, such as `linearizable`, or has the form `module:name`. It stands for a
subclass of `Assertion`, or for a function with `@check` that takes the `Trace` of a whole run.
`NamedCheck` adapts both to the `Checker` protocol, and turns mistakes in such a function into errors
for the user. A *safety* check is one whose violations count even in a run that was cut short.
"""

from collections.abc import Callable, Container, Sequence
from functools import cache
from typing import Any

import msgspec

from simharness.simulator.checks.checker import RUN_LONGER, Checker, EvidenceRef
from simharness.simulator.plugins.registry import check_names, check_reference
from simharness.simulator.scenario.assertions import Assertion, SafetyAssertion
from simharness.simulator.scenario.checks import SAFETY_MARK, CheckResult, Event, Trace, UndecidedResult
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.named_check import import_check
from simharness.support.checked import check_arguments
from simharness.support.code_reference import reference_of
from simharness.support.errors import ArgumentError, InputError
from simharness.support.interrupts import is_interrupt
from simharness.support.own_package import is_own_module
from simharness.support.process_state import side_effects_limited
from simharness.support.run_context.checker_results import CheckerResults, mark_read
from simharness.support.safe_repr import describe_exception, shown

MAX_EVIDENCE = 32


class NamedCheck(Assertion, frozen=True, kw_only=True, tag=False, tag_field=None):
    """A reference to a user's code, with parameters. The code is not imported before a run starts."""

    kind: str
    parameters: dict[str, Any] = msgspec.field(default_factory=dict)

    @property
    def is_function(self) -> bool:
        """Whether the name refers to a function rather than a subclass of `Assertion`."""
        return not isinstance(import_check(self.kind), type)

    @property
    def is_safety(self) -> bool:
        """Whether the code declares that it is a safety check or a `SafetyAssertion`."""
        code = import_check(self.kind)
        return issubclass(code, SafetyAssertion) if isinstance(code, type) else getattr(code, SAFETY_MARK)

    def may_read(self, event_kind: str) -> bool:
        """Ask the class. A user's function may read any event."""
        code = import_check(self.kind)
        if not isinstance(code, type):
            return not is_own_module(code.__module__)
        assertion: Assertion = msgspec.convert(self.parameters, code)
        return assertion.may_read(event_kind)

    def why_it_cannot_fail(self) -> str:
        """Ask the named class. A function reports that through `CheckResult.checked`."""
        code = import_check(self.kind)
        if not isinstance(code, type):
            return ""
        assertion: Assertion = msgspec.convert(self.parameters, code)
        return assertion.why_it_cannot_fail()

    def code_references(self) -> tuple[str, ...]:
        """Return the check, unless an installed package has registered it."""
        return (self.kind,) if ":" in self.kind else ()

    def identifying_parameters(self, host_ids: Container[str]) -> dict[str, Any]:
        """Return all parameters, because a function's parameters do not change with the scenario."""
        del host_ids
        return self.parameters

    def checker(self, scenario: Scenario) -> Checker:
        """Import the named code, and return a new checker for one run.

        Raises:
            InputError: If the code cannot be imported, or is neither of the two.
        """
        code = import_check(self.kind)
        if not isinstance(code, type):
            return _FunctionChecker(self, scenario)
        assertion: Any = msgspec.convert(self.parameters, code)
        checker: Checker = assertion.checker(scenario)
        return checker

    def result(self, trace: Trace) -> CheckResult:
        """Call the function.

        Raises:
            InputError: If it raises or returns no `CheckResult`.
        """
        function: Any = import_check(self.kind)
        try:
            with side_effects_limited(), CheckerResults().tracking() as results:
                result: Any = function(Trace(trace.scenario, list(trace.events)), **self.parameters)
                mark_read(result)
        except BaseException as error:  # `SystemExit` included: a check must not end the command
            if isinstance(error, InputError) or is_interrupt(error):
                raise
            raise ArgumentError(self.kind, f"raised {describe_exception(error)}") from error
        if not _is_valid_result(result, trace.events):
            rule = f"returned {shown(result)}; a check returns CheckResult(checked, violations), with a list of the run's events"
            if isinstance(getattr(result, "violations", None), CheckResult):
                rule = "returned a CheckResult inside a CheckResult; write `return sim.unique_per_key(...)`"
            raise ArgumentError(self.kind, rule)
        # The function ignored the result of a helper such as `sim.total_set`, so a Pass could be false.
        if results.problem and result.checked and not result.violations:
            raise ArgumentError(self.kind, results.problem)
        return result if isinstance(result, UndecidedResult) else CheckResult(*result)


def with_parameters(function: Callable[..., CheckResult], **parameters: Any) -> NamedCheck:
    """Bind a check's parameters, for use in the `assertions` of a property or scenario.

    Raises:
        TypeError: If a parameter is called `kind`. In a scenario file, that field names the check.

    Example:
        >>> thorough = sim.checks.with_parameters(sim.linearizable, max_steps=1_000_000)
        >>> sim.simulate(replace(scenario, assertions=(thorough,))).verdicts[0].outcome
        'Pass'
    """
    if "kind" in parameters:
        raise TypeError(
            f"the check {function.__name__} has a parameter `kind`, which names the check itself; rename it"
        )
    __tracebackhide__ = True
    check_arguments(function.__name__, function, parameters.items())
    return NamedCheck(kind=_registered_name(function) or reference_of(function), parameters=parameters)


@cache
def _registered_name(function: Callable[..., CheckResult]) -> str | None:
    reference = f"{function.__module__}:{function.__qualname__}"
    return next((name for name in check_names() if check_reference(name) == reference), None)


class _FunctionChecker(Checker):
    """Calls the function with every event when the run is over. All such checkers share the events."""

    def __init__(self, assertion: NamedCheck, scenario: Scenario) -> None:
        super().__init__()
        self._assertion = assertion
        self._scenario = scenario
        self.failing_index = 0
        self._shared.events = []  # asks the router to keep every event

    def on_end(self, end_ns: int, *, cut: bool) -> None:
        """Judge the run. Correct code may fail a check in a run that was cut short, unless it is a safety check.

        Raises:
            InputError: If the function raises or returns no `CheckResult`.
        """
        del end_ns
        if cut and not self._assertion.is_safety:
            self.cut_short()
            return
        result = self._assertion.result(Trace(self._scenario, self._shared.events or []))
        checked, violations = result
        if violations:
            evidence = [EvidenceRef(event.at_ns, "", event.number) for event in violations[:MAX_EVIDENCE]]
            self.conclude("Fail", *evidence)
        elif checked or cut:
            self.pass_unless_cut(cut)
        elif isinstance(result, UndecidedResult):
            self.inconclusive(result.reason, result.next_step)
        else:
            self.inconclusive("the check found no case to judge", RUN_LONGER)


def _is_valid_result(result: Any, events: Sequence[Event]) -> bool:
    """Tell whether a check returned a `CheckResult` whose violations are events of this run."""
    if not isinstance(result, CheckResult) or isinstance(result.violations, CheckResult):
        return False
    checked: Any = result.checked
    violations: Any = result.violations
    by_number = {event.number: event for event in events} if violations else {}
    is_count = type(checked) is int and checked >= 0
    return (
        is_count
        and isinstance(violations, Sequence)
        and all(isinstance(event, Event) and by_number.get(event.number) == event for event in violations)
    )
