"""The steps of a state machine, their errors, and the result of replaying them.

A step is one call of a user's rule. `stateful/` records the steps during a search, and replays them
to shrink and report a failure. A step stores its *choices*: the random decisions from which
Hypothesis built its arguments. A *bundle* is Hypothesis' pool of results from earlier rules, whose
values we name `<bundle>_<number>`.
"""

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
"""The step that only checks the invariants, after time has passed. The step of a rule checks them too."""
TEARDOWN: Final = "teardown"
"""The last step, after the quiet phase."""


class Step(NamedTuple):
    """One call of a rule. A search records choices rather than values, because Hypothesis shrinks choices."""

    at_ns: int
    rule: str
    choices: Choices = ()
    end_ns: int = 0
    """When the rule returned. This is later than `at_ns` if the rule let time pass."""
    notes: tuple[str, ...] = ()
    """The strings passed to `hypothesis.note`."""
    used: tuple[tuple[int, str], ...] = ()
    """For each argument from a bundle: the index of its choice, and the name of the value."""
    saved: SavedStep | None = None
    """The step with its values. Set only by a replay, because recording values would slow the search."""

    @property
    def code(self) -> str:
        """The call as Python; empty before a replay."""
        return self.saved.code if self.saved else ""

    @property
    def made(self) -> tuple[str, ...]:
        """The names of the values that the step added to bundles, such as `keys_0`."""
        return self.saved.made if self.saved else ()


def without_steps(steps: Sequence[Step], gone: Container[int]) -> list[tuple[Step, ...]]:
    """Remove the steps with the indices `gone`, so that the rest still draw the same bundle values.

    A draw from a bundle is stored as a position, which shifts when values disappear. Depending on
    its version, Hypothesis counts from the newest or the oldest value, so return both variants.
    """
    variants = [_remove_steps(steps, gone, from_newest=True), _remove_steps(steps, gone, from_newest=False)]
    return list(dict.fromkeys(variants))


def _remove_steps(steps: Sequence[Step], gone: Container[int], *, from_newest: bool) -> tuple[Step, ...]:
    kept_steps = []
    names: list[str] = []  # the values of all bundles so far, oldest first
    removed_names: set[str] = set()
    for index, step in enumerate(steps):
        choices = list(step.choices)
        for choice_index, name in step.used:
            position = names.index(name)
            counted_before = names[position + 1 :] if from_newest else names[:position]
            shift = sum(_bundle_of(other) == _bundle_of(name) for other in counted_before if other in removed_names)
            choices[choice_index] = max(0, choices[choice_index] - shift)
        names += step.made
        if index in gone:
            removed_names.update(step.made)
        else:
            kept_steps.append(step._replace(choices=tuple(choices)))
    return tuple(kept_steps)


def _bundle_of(value_name: str) -> str:
    return value_name.rpartition("_")[0]


class ErrorSignature(NamedTuple):
    """The parts of an error that shrinking preserves. The message may hold drawn values, so it is left out."""

    function: str
    exception: str
    """The name of the exception class."""
    place: str
    """The file and line."""

    def __str__(self) -> str:
        """Return the field `error` of a scenario file."""
        return f"{self.function}: {self.exception} ({self.place})"

    @classmethod
    def parse(cls, text: str) -> "ErrorSignature":
        """Parse the output of `str`. Users may edit it, so missing parts become empty strings."""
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
    """The outcome of replaying a sequence of steps."""

    scenario: Scenario
    """The scenario until the last step, with the mutations that the steps have injected. It has no assertions."""
    steps: tuple[Step, ...]
    """The steps that ran."""
    injected: tuple[Mutation, ...]
    error: StepError | None = None
    left_out: str = ""
    """The reason for the first step that could not be replayed as recorded; empty if all could."""
    is_valid: bool = True
    """False if `assume` or a strategy has rejected the example."""
    dispatches: int = 0
    functions: tuple[str, ...] = ()
    """The names of the machine's rules and invariants."""


def is_step_error(error: BaseException) -> bool:
    """Return whether an exception in a step is a test failure, rather than control flow or a usage error."""
    if is_interrupt(error) or is_skip(error):
        return False
    pytest = sys.modules.get("pytest")  # `pytest.fail` raises a `BaseException`
    if pytest is not None and isinstance(error, pytest.fail.Exception):
        return True
    return isinstance(error, Exception) and not isinstance(error, HypothesisException | SimharnessError)


def is_skip(error: BaseException) -> bool:
    """Tell whether a user's code has asked to skip its test, or to count it as an expected failure."""
    pytest = sys.modules.get("pytest")
    if pytest is not None and isinstance(error, (pytest.skip.Exception, pytest.xfail.Exception)):
        return True
    return isinstance(error, SkipTest)
