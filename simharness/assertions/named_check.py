"""Judges a run with code that a scenario file names as `module:name`, such as a check that a user wrote."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from simharness.assertions.checker import Checker, whole_stream
from simharness.assertions.evidence_ref import EvidenceRef
from simharness.contracts.assertions import Assertion
from simharness.contracts.checks import Finding, Line, RunTrace
from simharness.contracts.scenario import Scenario
from simharness.core.code_reference import reference_of
from simharness.core.errors import InputError
from simharness.core.safe_repr import describe_exception, shown
from simharness.core.side_effects import side_effects_limited
from simharness.scenario.named_check import load_check

_MAX_EVIDENCE = 32


class NamedCheck(Assertion, frozen=True, kw_only=True, tag=False, tag_field=None):
    """A reference to a user's code, with parameters. The code is not imported before a run is judged."""

    kind: str
    parameters: dict[str, Any] = msgspec.field(default_factory=dict)

    def checker(self, scenario: Scenario) -> Checker:
        """Return the checker of a function, or that of the subclass of `Assertion` that the reference names.

        Raises:
            InputError: If the code cannot be imported, or is neither of the two.
        """
        code = load_check(self.kind)
        if not isinstance(code, type):
            return _FunctionChecker(self, scenario)
        assertion: Any = msgspec.convert(self.parameters, code)
        checker: Checker = assertion.checker(scenario)
        return checker


def with_parameters(function: Callable[..., Finding], **parameters: Any) -> NamedCheck:
    """Return a check with parameters, as `assertions` of a property take it: `with_parameters(linearizable, model="queue")`.

    Raises:
        TypeError: If a parameter is called `kind`. In a scenario file, that field names the check.
    """
    if "kind" in parameters:
        raise TypeError(
            f"the check {function.__name__} has a parameter `kind`, which names the check itself; rename it"
        )
    return NamedCheck(kind=reference_of(function), parameters=parameters)


class _FunctionChecker(Checker):
    """Calls the function with every event when the run is over. All such checkers share the events."""

    def __init__(self, assertion: NamedCheck, scenario: Scenario) -> None:
        super().__init__()
        self._named, self._scenario = assertion, scenario
        self.failing_index = 0
        self._board.lines = []

    @property
    def _lines(self) -> list[Line]:
        return self._board.lines or []

    def on_end(self, end_ns: int, *, cut: bool) -> None:
        """Judge the run.

        Raises:
            InputError: If the function raises or returns no `Finding`.
        """
        del cut
        judged, broken = self._found()
        if broken:
            marks = [EvidenceRef(line.at_ns, "", line.number) for line in broken[:_MAX_EVIDENCE]]
            self.conclude("Fail", *(marks or [whole_stream(end_ns)]))
        else:
            self.conclude("Pass" if judged else "Inconclusive")

    def _found(self) -> Finding:
        reference = self._named.kind
        function: Any = load_check(reference)
        try:
            with side_effects_limited():
                found: Any = function(RunTrace(self._scenario, list(self._lines)), **self._named.parameters)
        except (InputError, KeyboardInterrupt):
            raise
        except BaseException as error:  # `SystemExit` included: a check must not end the command
            raise InputError(file=reference, field="(check)", rule=f"raised {describe_exception(error)}") from error
        if not self._is_finding(found):
            rule = (
                f"returned {shown(found)}; a check returns Finding(judged, broken), where `broken` are lines of the run"
            )
            if isinstance(getattr(found, "broken", None), Finding):
                rule = "returned a Finding inside a Finding; `agree` returns a whole one: `return sim.agree(...)`"
            raise InputError(file=reference, field="(check)", rule=rule)
        return Finding(*found)

    def _is_finding(self, found: Any) -> bool:
        """Tell whether a check returned a `Finding` whose lines are lines of this run."""
        if not isinstance(found, Finding):
            return False
        judged: Any = found.judged
        broken: Any = found.broken
        own = {line.number: line for line in self._lines} if broken else {}
        whole = type(judged) is int and judged >= 0
        return (
            whole
            and isinstance(broken, Sequence)
            and all(isinstance(line, Line) and own.get(line.number) == line for line in broken)
        )
