"""Supply the values that replayed steps draw, and work out how to save each value in a file.

A step is one call of a user's rule. It draws its arguments, and may draw more through `st.data()`.
Hypothesis builds every value from a sequence of primitive random *choices*. A value is saved in one
of three forms:

- `Plain`: as source text, which stays valid if the strategy changes.
- `FromBundle`: as the name of an earlier step's result, such as `keys_0`.
- `Chosen`: as its choices, if only the strategy can rebuild it.

A *bundle* is Hypothesis' pool of earlier results. This saved step has one argument of each form:

    state.put(value=7, key=keys_0, socket=drawn('<Socket>', 'QQE='))

`replay.py` runs the steps, and gets their values from `StepValues`.
"""

import gc
import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import Enum
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final

from hypothesis import note
from hypothesis import strategies as st

from simharness.search.draws._hypothesis import Draws
from simharness.search.example.saved_step import DATA, Chosen, FromBundle, Plain, SavedStep, Target, Value
from simharness.search.example.step import Step
from simharness.search.shrink.origin import Choices
from simharness.simulator.rng.streams import siphash
from simharness.stateful import _hypothesis
from simharness.support.plain_values import NotPlainError, decode, encode

_ADDRESS: Final = re.compile(r" at 0x[0-9a-f]+")
_GLOBAL_TYPES: Final = (type, ModuleType, FunctionType, FrameType, Enum)
"""Where `_parts` stops. Following these objects would reach everything in the process."""


class MissingValueError(BaseException):
    """A saved value can no longer be built. As a `BaseException`, it escapes a rule's `except Exception`."""


class _StepChoices:
    """Feeds one step's choices to Hypothesis, and tracks which of them belong to no saved value.

    `Draws.choices` lists all choices of the replay so far, and `Draws.aim` sets the next ones. A
    `Step` has a single sequence, which we queue once. A `SavedStep` has a sequence for each `Chosen`
    value, and `other_choices` for any draws that bypass `StepValues`. There we switch sequences
    before and after each value.
    """

    def __init__(self, draws: Draws, step: Step | SavedStep) -> None:
        self._draws = draws
        self._step = step
        # Indices into `draws.choices`: the step's first choice, and the end of its latest value.
        self._step_start = len(draws.choices)
        self._value_end = self._step_start
        self._between_values: list[Any] = []
        self.is_inside_value = False
        """True from `begin_value` until `end_value`."""
        draws.aim(step.choices if isinstance(step, Step) else step.other_choices)

    def begin_value(self, expected: Value | None) -> None:
        """Switch to the choices of the saved value `expected`."""
        self._between_values += self._draws.choices[self._value_end :]
        if isinstance(self._step, SavedStep):
            self._draws.aim(expected.choices if isinstance(expected, Chosen) else ())
        self.is_inside_value = True

    def end_value(self) -> None:
        """Switch back to the step's remaining `other_choices`."""
        self.is_inside_value = False
        self._value_end = len(self._draws.choices)
        if isinstance(self._step, SavedStep):
            self._draws.aim(self._step.other_choices[len(self._between_values) :])

    def made_so_far(self) -> Choices:
        """Return all choices that the step has made."""
        return self._draws.choices[self._step_start :]

    def made_outside_values(self) -> Choices:
        """Return the choices that the step has made before, between and after its values."""
        return (*self._between_values, *self._draws.choices[self._value_end :])


class StepValues:
    """Supplies and records the values of one replay.

    For each step, call `begin`, `draw_arguments`, the rule itself (which may call `draw`),
    `add_result` and `end`. The fields set in `begin` describe only the current step.

    A `Step` draws from its strategies using its choices, which the shrinker may have changed. A
    `SavedStep` gets its saved values, and needs strategies only for those that are not `Plain`.
    """

    def __init__(self, machine: Any, draws: Draws) -> None:
        self._machine = machine
        self._draws = draws
        self._namespace = getattr(sys.modules.get(type(machine).__module__), "__dict__", {})
        self._bundle_counts: Counter[str] = Counter()
        """How many values each bundle has had."""
        self._current_names: dict[str, str] = {}
        """Maps the saved names of bundle values to their names in this replay.

        The names differ if a step now returns more or fewer values.
        """
        self.begin(Step(at_ns=0, rule=""))  # a placeholder until the first step

    def begin(self, step: Step | SavedStep) -> None:
        """Reset the per-step state, and queue the step's choices for the next draws."""
        self._saved_step = step if isinstance(step, SavedStep) else None
        self._arguments: list[tuple[str, Value]] = []
        self._targets: list[Target] = []
        """The names of the step's results, for each bundle that its rule adds to."""
        self._drawn: list[Value] = []
        """The values drawn through `st.data()`."""
        self._choices = _StepChoices(self._draws, step)
        self._bundle_choices: list[tuple[int, str]] = []
        """For each value from a bundle: the index of its choice within the step, and its name."""
        self.differences: list[str] = []
        """How the values of the step differ from the saved ones."""

    def draw_arguments(self, rule: Any) -> dict[str, Any]:
        """Return the arguments of the step.

        Raises:
            MissingValueError: If a saved value cannot be built.
        """
        saved_arguments = dict(self._saved_step.arguments if self._saved_step else ())
        arguments = {}
        strategies = _hypothesis.strategies_of(rule)
        if self._saved_step and sorted(saved_arguments) != sorted(strategies):
            self.differences.append(f"its arguments are now ({', '.join(strategies)})")
        for name, strategy in strategies.items():
            value, saved = self._supply_value(strategy, saved_arguments.get(name))
            arguments[name] = _ReplayData(self) if saved == DATA else value
            self._arguments.append((name, saved))
        return arguments

    def draw(self, strategy: st.SearchStrategy[Any], label: object) -> Any:
        """Return a value that the step draws while it runs.

        Raises:
            MissingValueError: If a saved value cannot be built.
        """
        if self._choices.is_inside_value:  # a nested draw is saved as part of the outer value
            return self._draws(strategy)
        remaining = self._saved_step.draws[len(self._drawn) :] if self._saved_step else ()
        value, saved = self._supply_value(strategy, remaining[0] if remaining else None)
        self._drawn.append(saved)
        suffix = "" if label is None else f" ({label})"
        note(f"Draw {len(self._drawn)}{suffix}: {saved.text}")
        return value

    def add_result(self, rule: Any, result: object) -> None:
        """Add the result of the step to the bundles that its rule targets."""
        multiple = _hypothesis.multiple_values(result)
        values = [result] if multiple is None else multiple
        for bundle in rule.targets:
            names = []
            for value in values:
                name = f"{bundle}_{self._bundle_counts[bundle]}"
                self._bundle_counts[bundle] += 1
                _hypothesis.add_to_bundle(self._machine, bundle, name, value)
                names.append(name)
            self._targets.append(names[0] if multiple is None else tuple(names))
            if self._saved_step:
                saved_names = [name for name in self._saved_step.made if _bundle_of(name) == bundle]
                self._current_names.update(zip(saved_names, names, strict=False))

    def end(self, step: Step) -> Step:
        """Return a step with all that it has drawn since `begin`."""
        saved = SavedStep(
            step.at_ns,
            step.rule,
            arguments=tuple(self._arguments),
            targets=tuple(self._targets),
            draws=tuple(self._drawn),
            other_choices=self._choices.made_outside_values(),
        )
        return step._replace(choices=self._choices.made_so_far(), used=tuple(self._bundle_choices), saved=saved)

    def _supply_value(self, strategy: st.SearchStrategy[Any], expected: Value | None) -> tuple[Any, Value]:
        """Return a value and its saved form. `expected` is what the file has for this draw, if anything."""
        self._choices.begin_value(expected)
        try:
            if isinstance(expected, Plain):
                return self._decode(expected), expected
            if isinstance(expected, FromBundle):
                return self._supply_from_bundle(strategy, expected)
            value, saved = self._draw_and_classify(strategy)
            if expected is not None and not _is_same(expected, saved):
                self.differences.append(f"{expected.text} is now {saved.text}")
            return value, saved
        finally:
            self._choices.end_value()

    def _decode(self, expected: Plain) -> Any:
        try:
            return decode(expected.text, self._namespace, only_data=True)
        except NotPlainError as error:
            raise MissingValueError(str(error)) from None

    def _supply_from_bundle(self, strategy: st.SearchStrategy[Any], expected: FromBundle) -> tuple[Any, Value]:
        # The strategy draws it, so that its `filter` and `consumes` apply.
        name = self._current_names.get(expected.text, "")
        with _hypothesis.bundle_narrowed(self._machine, _bundle_of(name), name) as is_in_bundle:
            if is_in_bundle:
                value, saved = self._draw_and_classify(strategy)
                if saved == FromBundle(name):
                    return value, saved
        raise MissingValueError(f"{expected.text} is not in the bundle that it draws from")

    def _draw_and_classify(self, strategy: st.SearchStrategy[Any]) -> tuple[Any, Value]:
        """Draw a value from its strategy, and choose the form in which to save it."""
        with _hypothesis.bundles_read(self._machine) as bundles:
            value, choices = self._draws.with_choices(strategy)
        name, value = _hypothesis.resolve_reference(self._machine, value)
        if name:
            if choices:
                last_index = len(self._choices.made_so_far()) - 1
                self._bundle_choices.append((last_index, name))
            return value, FromBundle(name)
        if isinstance(value, st.DataObject):
            return value, DATA
        if bundles:
            # The value is built from the results of earlier steps, which a fix may change. The hash
            # lets `_is_same` tell changed results from a changed strategy.
            bundles_hash = siphash(_describe(bundles).encode()) & 0xFFFFFFFF
            return value, Chosen(_describe(value), choices, f"{bundles_hash:08x}")
        with suppress(NotPlainError):
            text = encode(value, self._namespace)
            if not _needs_identity(value, decode(text, self._namespace, only_data=True), self._machine):
                return value, Plain(text)
        return value, Chosen(_describe(value), choices)


class _ReplayData(st.DataObject):
    """Stands in for the value of `st.data()`. A rule may keep it, and draw from it in later steps."""

    def __init__(self, values: StepValues) -> None:
        self._values = values

    def draw(self, strategy: st.SearchStrategy[Any], label: object = None) -> Any:
        return self._values.draw(strategy, label)

    __call__ = draw


def _bundle_of(name: str) -> str:
    return name.rpartition("_")[0]


def _is_same(expected: Chosen, actual: Value) -> bool:
    """Tell whether the same choices have drawn the same value. It may look different if the bundles hold other values now."""
    if expected.bundles and isinstance(actual, Chosen) and actual.bundles != expected.bundles:
        return actual.choices == expected.choices
    return actual.text == expected.text


def _describe(value: object) -> str:
    """Return a value on one line that is the same in every process."""
    return _ADDRESS.sub("", re.sub(r"\n *", " ", _hypothesis.drawn_source(value)))


def _needs_identity(value: object, copy: object, machine: object) -> bool:
    """Return whether the machine shares a mutable part of `value`, so that a copy would not do.

    For example, a rule may draw an account from its model and modify it. Modifying a copy would
    leave the model unchanged.
    """
    with suppress(TypeError):
        if hash(value) == hash(copy):  # by convention, what is hashed by its value is immutable
            return False
    mutable = {id(part) for part in _parts([value]) if type(part).__hash__ in (None, object.__hash__)}
    return any(id(part) in mutable for part in _parts(machine.__dict__.values()))


def _parts(values: Iterable[object]) -> Iterator[object]:
    """Yield some values and all data that they refer to."""
    seen = dict[int, object]()
    pending = list(values)
    while pending:
        part = pending.pop()
        is_framework = str(type(part).__module__).startswith(
            ("simharness.stateful.", "simharness.search.", "hypothesis.")
        )
        if not (id(part) in seen or is_framework or part is None or isinstance(part, _GLOBAL_TYPES)):
            seen[id(part)] = part
            pending += gc.get_referents(part)
            yield part
