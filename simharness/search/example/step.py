"""A step of a user's code, and the result of steps that ran again."""

import sys
from collections.abc import Container, Sequence
from typing import Final, NamedTuple
from unittest import SkipTest

from hypothesis.errors import HypothesisException

from simharness.search.example.saved_step import SavedStep
from simharness.search.shrink.origin import Choices
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import SimharnessError
from simharness.support.interrupts import is_interrupt
from simharness.support.safe_repr import file_and_line

CHECK: Final = "check_invariants"
"""The step that only checks the invariants, after time has passed. Each other step checks them too."""
TEARDOWN: Final = "teardown"
"""The last step, after the quiet phase."""


class Step(NamedTuple):
    """One call of a rule, as a search records it. It has choices and no values, because Hypothesis shrinks choices."""

    at_ns: int
    rule: str
    choices: Choices = ()
    """The choices that it has drawn."""
    end_ns: int = 0
    notes: tuple[str, ...] = ()
    """The strings passed to `hypothesis.note`."""
    used: tuple[tuple[int, str], ...] = ()
    """For each argument from a bundle: the index of its choice, and the name of the value."""
    saved: SavedStep | None = None
    """The step with its values. Only a replay finds them: that would slow down a search."""

    @property
    def code(self) -> str:
        """The call as Python; empty before a replay."""
        return self.saved.code if self.saved else ""

    @property
    def made(self) -> tuple[str, ...]:
        """The names of the values that it has added to bundles, such as `keys_0`."""
        return self.saved.made if self.saved else ()


def without_steps(steps: Sequence[Step], gone: Container[int]) -> list[tuple[Step, ...]]:
    """Return ways to remove steps so that the others draw the same values from their bundles as before.

    A choice is a position in the bundle. Versions of Hypothesis count it from the newest value or from the oldest.
    """
    ways = []
    for from_newest in (True, False):
        kept, names, lost = [], list[str](), set[str]()
        for index, step in enumerate(steps):
            choices = list(step.choices)
            for position, name in step.used:
                before = names[names.index(name) + 1 :] if from_newest else names[: names.index(name)]
                shift = sum(other.rpartition("_")[0] == name.rpartition("_")[0] for other in before if other in lost)
                choices[position] = max(0, choices[position] - shift)
            names += step.made
            if index in gone:
                lost.update(step.made)
            else:
                kept.append(step._replace(choices=tuple(choices)))
        ways.append(tuple(kept))
    return list(dict.fromkeys(ways))


class ErrorSignature(NamedTuple):
    """The parts of an error that shrinking preserves. The message may hold drawn values, so it is left out."""

    function: str
    exception: str
    """The name of its class."""
    place: str

    def __str__(self) -> str:
        """Return the field `error` of a scenario file."""
        return f"{self.function}: {self.exception} ({self.place})"

    @classmethod
    def parse(cls, text: str) -> "ErrorSignature":
        """Read that field. Users edit it, so parts that it lacks are empty."""
        function, _, rest = text.partition(":")
        exception, _, place = rest.partition("(")
        return cls(function, exception.strip(), place.removesuffix(")"))


class StepError(NamedTuple):
    """An exception of a rule, an invariant or `teardown`."""

    function: str
    error: BaseException

    @property
    def signature(self) -> ErrorSignature:
        """The function, the class of the error, and its line."""
        return ErrorSignature(self.function, type(self.error).__name__, file_and_line(self.error))


class Replayed(NamedTuple):
    """The result of some steps."""

    scenario: Scenario
    """The scenario until the last step, with the mutations that the steps have injected. It has no assertions."""
    steps: tuple[Step, ...]
    """The steps that ran."""
    injected: tuple[Mutation, ...]
    error: StepError | None = None
    left_out: str = ""
    """Why the first step that did not run as given did not; empty if all did."""
    is_valid: bool = True
    """False if `assume` or a strategy has rejected the example."""
    dispatches: int = 0
    functions: tuple[str, ...] = ()
    """The names of the machine's rules and invariants."""


def is_step_error(error: BaseException) -> bool:
    """Tell whether an exception of a user's code is a failure of the system. The others control Hypothesis or report bad input."""
    if is_interrupt(error) or is_skip(error):
        return False
    pytest = sys.modules.get("pytest")  # its `fail` raises no `Exception`
    if pytest is not None and isinstance(error, pytest.fail.Exception):
        return True
    return isinstance(error, Exception) and not isinstance(error, HypothesisException | SimharnessError)


def is_skip(error: BaseException) -> bool:
    """Tell whether a user's code has asked to skip its test, or to count it as an expected failure."""
    pytest = sys.modules.get("pytest")
    return isinstance(error, (SkipTest, *(() if pytest is None else (pytest.skip.Exception, pytest.xfail.Exception))))
