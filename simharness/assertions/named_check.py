"""Judges a run with a function that a scenario file names, such as a check that a user wrote."""

from collections.abc import Sequence
from typing import Any

from simharness.assertions.checker import Board, Checker, whole_stream
from simharness.assertions.context import RunContext
from simharness.assertions.mark import Mark
from simharness.contracts.assertions import NamedCheck
from simharness.contracts.checks import Finding, Line, RunTrace
from simharness.core.errors import InputError
from simharness.core.safe_repr import describe_exception, shown
from simharness.core.side_effects import side_effects_limited
from simharness.scenario.named_check import load_check

_MOST_EVIDENCE = 32


class NamedCheckChecker(Checker):
    """Calls the function with every event when the run is over. All such checkers share the events."""

    def __init__(self, assertion: NamedCheck, context: RunContext, board: Board, place: int) -> None:
        super().__init__(board, place)
        self._named, self._scenario = assertion, context.scenario
        if board.lines is None:
            board.lines = []
        self._lines = board.lines

    def on_end(self, end_ns: int, *, cut: bool) -> None:
        """Judge the run.

        Raises:
            InputError: If the function raises or returns no `Finding`.
        """
        del cut
        judged, broken = self._found()
        if broken:
            marks = [Mark(line.at_ns, "", line.number) for line in broken[:_MOST_EVIDENCE]]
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
