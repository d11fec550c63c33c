"""`StepValues`: gives the steps of a replay what they draw, and tells how each value can be saved."""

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
from simharness.simulator.rng.streams import siphash
from simharness.stateful import _hypothesis
from simharness.support.plain_values import NotPlainError, decode, encode

_ADDRESS: Final = re.compile(r" at 0x[0-9a-f]+")
_NO_DATA: Final = (type, ModuleType, FunctionType, FrameType, Enum)
"""Objects that belong to no machine. Through them, all objects of the process could be reached."""


class MissingValueError(BaseException):
    """A saved value cannot be built any more. It is no `Exception`, because it passes through a user's rule."""


class StepValues:
    """The source of all that the steps of one replay draw.

    A `Step` draws from its strategies with its choices, which a shrinker may have changed. A `SavedStep` gets its saved values,
    and asks a strategy only for those that are not plain.
    """

    def __init__(self, machine: Any, draws: Draws) -> None:
        self._machine, self._draws = machine, draws
        self._namespace = getattr(sys.modules.get(type(machine).__module__), "__dict__", {})
        self._counts: Counter[str] = Counter()
        """How many values each bundle has had."""
        self._names: dict[str, str] = {}
        """The name in this replay of each name in the file. They differ if a step now returns more or fewer values."""
        self._is_drawing = False
        self.begin(Step(0, ""))

    def begin(self, step: Step | SavedStep) -> None:
        """Begin the next step."""
        self._given = step if isinstance(step, SavedStep) else None
        self._arguments: list[tuple[str, Value]] = []
        self._targets: list[Target] = []
        self._drawn: list[Value] = []
        self._other_choices: list[Any] = []
        self._first = self._last = len(self._draws.choices)
        """The index of the step's first choice, and the index after the choices of its latest value."""
        self._used: list[tuple[int, str]] = []
        self.differences: list[str] = []
        """How the values of the step differ from the saved ones."""
        self._draws.aim(step.choices if isinstance(step, Step) else step.other_choices)

    def draw_arguments(self, rule: Any) -> dict[str, Any]:
        """Return the arguments of the step.

        Raises:
            MissingValueError: If a saved value cannot be built.
        """
        given, arguments = dict(self._given.arguments if self._given else ()), {}
        strategies = _hypothesis.strategies_of(rule)
        if self._given and sorted(given) != sorted(strategies):
            self.differences.append(f"its arguments are now ({', '.join(strategies)})")
        for name, strategy in strategies.items():
            value, saved = self._take(strategy, given.get(name))
            arguments[name] = _Data(self) if saved == DATA else value
            self._arguments.append((name, saved))
        return arguments

    def draw(self, strategy: st.SearchStrategy[Any], label: object) -> Any:
        """Return a value that the step draws while it runs.

        Raises:
            MissingValueError: If a saved value cannot be built.
        """
        if self._is_drawing:  # it is a part of another value
            return self._draws(strategy)
        given = self._given.draws[len(self._drawn) :] if self._given else ()
        value, saved = self._take(strategy, given[0] if given else None)
        self._drawn.append(saved)
        note(f"Draw {len(self._drawn)}{'' if label is None else f' ({label})'}: {saved.text}")
        return value

    def add_result(self, rule: Any, result: object) -> None:
        """Add the result of the step to the bundles that its rule targets."""
        several = _hypothesis.multiple_values(result)
        for bundle in rule.targets:
            names = []
            for value in [result] if several is None else several:
                names.append(f"{bundle}_{self._counts[bundle]}")
                self._counts[bundle] += 1
                _hypothesis.add_to_bundle(self._machine, bundle, names[-1], value)
            self._targets.append(names[0] if several is None else tuple(names))
            saved = [name for name in (self._given.made if self._given else ()) if _bundle_of(name) == bundle]
            self._names.update(zip(saved, names, strict=False))

    def end(self, step: Step) -> Step:
        """Return a step with all that it has drawn since `begin`."""
        choices = self._draws.choices
        saved = SavedStep(
            step.at_ns,
            step.rule,
            arguments=tuple(self._arguments),
            targets=tuple(self._targets),
            draws=tuple(self._drawn),
            other_choices=(*self._other_choices, *choices[self._last :]),
        )
        return step._replace(choices=choices[self._first :], used=tuple(self._used), saved=saved)

    def _take(self, strategy: st.SearchStrategy[Any], given: Value | None) -> tuple[Any, Value]:
        """Return one value, and how it is saved."""
        self._other_choices += self._draws.choices[self._last :]
        if self._given:
            self._draws.aim(given.choices if isinstance(given, Chosen) else ())
        self._is_drawing = True
        try:
            if isinstance(given, Plain):
                return self._decode(given), given
            if isinstance(given, FromBundle):
                return self._take_from_bundle(strategy, given)
            value, saved = self._draw(strategy)
            if given is not None and not _is_same(given, saved):
                self.differences.append(f"{given.text} is now {saved.text}")
            return value, saved
        finally:
            self._is_drawing, self._last = False, len(self._draws.choices)
            if self._given:
                self._draws.aim(self._given.other_choices[len(self._other_choices) :])

    def _decode(self, given: Plain) -> Any:
        try:
            return decode(given.text, self._namespace, only_data=True)
        except NotPlainError as error:
            raise MissingValueError(str(error)) from None

    def _take_from_bundle(self, strategy: st.SearchStrategy[Any], given: FromBundle) -> tuple[Any, Value]:
        # The strategy draws it, so that its `filter` and `consumes` apply.
        name = self._names.get(given.text, "")
        with _hypothesis.bundle_narrowed(self._machine, _bundle_of(name), name) as is_there:
            taken = self._draw(strategy) if is_there else None
        if taken is None or taken[1] != FromBundle(name):
            raise MissingValueError(f"{given.text} is not in the bundle that it draws from")
        return taken

    def _draw(self, strategy: st.SearchStrategy[Any]) -> tuple[Any, Value]:
        with _hypothesis.bundles_read(self._machine) as bundles:
            value, choices = self._draws.with_choices(strategy)
        name, value = _hypothesis.resolve_reference(self._machine, value)
        if name:
            if choices:
                self._used.append((len(self._draws.choices) - 1 - self._first, name))
            return value, FromBundle(name)
        if isinstance(value, st.DataObject):
            return value, DATA
        if bundles:  # it is built from the results of earlier steps, which a fix may change
            return value, Chosen(_describe(value), choices, f"{siphash(_describe(bundles).encode()) & 0xFFFFFFFF:08x}")
        with suppress(NotPlainError):
            text = encode(value, self._namespace)
            if not _needs_identity(value, decode(text, self._namespace, only_data=True), self._machine):
                return value, Plain(text)
        return value, Chosen(_describe(value), choices)


class _Data(st.DataObject):
    """Stands in for the value of `st.data()`. A rule may keep it, and draw from it in later steps."""

    def __init__(self, values: StepValues) -> None:
        self._values = values

    def draw(self, strategy: st.SearchStrategy[Any], label: object = None) -> Any:
        return self._values.draw(strategy, label)

    __call__ = draw


def _bundle_of(name: str) -> str:
    return name.rpartition("_")[0]


def _is_same(given: Chosen, now: Value) -> bool:
    """Tell whether the same choices have drawn the same value. It may look different if the bundles hold other values now."""
    if given.bundles and isinstance(now, Chosen) and now.bundles != given.bundles:
        return now.choices == given.choices
    return now.text == given.text


def _describe(value: object) -> str:
    """Return a value on one line that is the same in every process."""
    return _ADDRESS.sub("", re.sub(r"\n *", " ", _hypothesis.drawn_source(value)))


def _needs_identity(value: object, copy: object, machine: object) -> bool:
    """Tell whether a copy cannot stand for a value, because the machine holds a mutable part of it.

    A rule may draw an account of its model, and change it. A copy would leave the model as it was.
    """
    with suppress(TypeError):
        if hash(value) == hash(copy):  # by convention, what is hashed by its value is immutable
            return False
    mutable = {id(part) for part in _parts([value]) if type(part).__hash__ in (None, object.__hash__)}
    return any(id(part) in mutable for part in _parts(machine.__dict__.values()))


def _parts(values: Iterable[object]) -> Iterator[object]:
    """Yield some values and all data that they refer to."""
    seen, left = dict[int, object](), list(values)
    while left:
        part = left.pop()
        is_tool = str(type(part).__module__).startswith(("simharness.stateful.", "simharness.search.", "hypothesis."))
        if not (id(part) in seen or is_tool or part is None or isinstance(part, _NO_DATA)):
            seen[id(part)] = part
            left += gc.get_referents(part)
            yield part
