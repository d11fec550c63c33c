"""The result that every checker of a history returns."""

from typing import TYPE_CHECKING, Final

from simharness.simulator.checks.histories.operations import Operation
from simharness.simulator.scenario.assertions import Outcome
from simharness.support.checked_struct import CheckedStruct
from simharness.support.run_context.checker_results import current_results, mark_read

_MAX_SHOWN: Final = 20


class Judgement(CheckedStruct, frozen=True):
    """The verdict on a history. It is truthy only for `Pass`, and `str()` explains it.

    A simulated test fails if it reads neither the truth value nor the `outcome`, or catches the `assert` of a `Fail`.
    If there was nothing to judge, reading it rejects the example, as `assume` does.
    In a property only the truth value does that, so an invariant can compare `outcome`.

    Example:
        >>> write = sim.checks.Operation(client="a", call="write", argument=1, start=0, end=1)
        >>> judgement = sim.checks.is_linearizable([write])
        >>> bool(judgement), judgement.outcome
        (False, 'Inconclusive')
        >>> judgement.note, judgement.next_step
        ('no read was answered, so nothing was tested', 'Read each key at the end')
    """

    outcome: Outcome
    note: str
    """The reason, in one sentence."""
    operations: tuple[Operation, ...] = ()
    """For a `Fail`, the few operations that prove it. They are sorted by start time, unless they form a cycle."""
    reasons: tuple[str, ...] = ()
    """For a cycle, why each operation must precede the next one, and the last operation the first."""
    is_vacuous: bool = False
    """Whether it is `Inconclusive` because there was nothing to judge."""
    next_step: str = ""
    """For `Inconclusive`, what the user can do to get a verdict."""

    def __post_init__(self) -> None:
        """Refuse an `Inconclusive` without a next step."""
        if object.__getattribute__(self, "outcome") == "Inconclusive" and not self.next_step:
            raise ValueError("an Inconclusive judgement needs `next_step`")

    def __bool__(self) -> bool:
        """Tell whether the outcome is `Pass`."""
        self._read(may_reject=True, is_truth_test=True)
        return self.outcome == "Pass"

    if not TYPE_CHECKING:  # else a type checker would accept any attribute

        def __getattribute__(self, name: str) -> object:
            """Note each read of the outcome."""
            if name == "outcome":
                self._read(may_reject=not current_results().may_inspect)
            return object.__getattribute__(self, name)

    def _read(self, *, may_reject: bool, is_truth_test: bool = False) -> None:
        is_violation = object.__getattribute__(self, "outcome") == "Fail"
        mark_read(self, is_violation=is_violation, is_truth_test=is_truth_test)
        if self.is_vacuous and may_reject and (rejection := current_results().rejection):
            raise rejection(self._full_note())

    def _full_note(self) -> str:
        return f"{self.note}. {self.next_step}" if self.next_step else self.note

    def __str__(self) -> str:
        """Return the outcome, the reason, and a line for each of the last operations."""
        lines = [f"  {operation}  [{operation.start} to {operation.end}]" for operation in self.operations]
        for index, reason in enumerate(self.reasons):
            lines[index] += f"\n    {reason}"
        if len(lines) > _MAX_SHOWN:
            lines[:-_MAX_SHOWN] = [f"  ({len(lines) - _MAX_SHOWN} earlier operations)"]
        outcome = object.__getattribute__(self, "outcome")  # printing a judgement does not check it
        return "\n".join([f"{outcome}: {self._full_note()}", *lines])

    def __repr__(self) -> str:
        """Return the text in one line, which pytest shows for a plain `assert`."""
        return f"<{'; '.join(' '.join(line.split()) for line in str(self).splitlines())}>"
