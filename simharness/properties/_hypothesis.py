"""Every use of Hypothesis' private API. A new version of Hypothesis can break this module and no other."""

from collections.abc import Callable, Iterator
from functools import partial
from hashlib import shake_256
from inspect import getattr_static, signature
from typing import Any, Final, TypeVar

from hypothesis import HealthCheck, Verbosity, given, settings
from hypothesis import strategies as st
from hypothesis.control import BuildContext, current_build_context
from hypothesis.errors import StopTest
from hypothesis.internal.conjecture.data import ConjectureData
from hypothesis.internal.conjecture.providers import AVAILABLE_PROVIDERS, HypothesisProvider
from hypothesis.stateful import RULE_MARKER, RuleBasedStateMachine, get_state_machine_test

from simharness.shrink.origin import Choices

_T = TypeVar("_T")

BACKEND: Final = "simharness"
"""The name of `IndependentExamples` for `hypothesis.settings(backend=...)`."""

_PADDING: Final = (0,) * 256
"""Choices for a strategy that asks for more than before. Hypothesis replaces one that does not fit by the simplest."""
_CONTEXT: Final[dict[str, Any]] = {"wrapped_test": None} if "wrapped_test" in signature(BuildContext).parameters else {}
"""Only newer versions of Hypothesis have this argument."""
_BYTES: Final = 1 << 16
"""More than Hypothesis lets one example draw."""


class IndependentExamples(HypothesisProvider):
    """Draws values as Hypothesis does, but each example is independent of the others.

    With its own backend, Hypothesis begins with a tenth of the examples as short as possible, and adds up to five variants of many
    an example. This suits tests that take a millisecond. A run takes up to seconds, and such examples find little.
    """


AVAILABLE_PROVIDERS[BACKEND] = f"{__name__}.{IndependentExamples.__name__}"


class _EveryRule:
    def is_enabled(self, name: str) -> bool:
        del name
        return True


def enable_every_rule(machine: RuleBasedStateMachine) -> None:
    """Switch off Hypothesis' own swarm testing, whose draws depend on imported modules. `Faults.subsets` replaces it."""
    machine._rules_strategy.enabled_rules_strategy = st.just(_EveryRule())  # type: ignore[arg-type]  # noqa: SLF001  # duck-typed


def rule_names(machine: type[RuleBasedStateMachine]) -> set[str]:
    """Return the names of the rules of a machine, without those of `@initialize`."""
    return {name for name in dir(machine) if hasattr(getattr_static(machine, name), RULE_MARKER)}


def draw_with_choices(draw: st.DrawFn, strategy: st.SearchStrategy[_T]) -> tuple[_T, Choices]:
    """Draw a value; return it with the choices from which it was built."""
    data = current_build_context().data
    first = len(data.choices)
    return draw(strategy), tuple(data.choices[first:])


def draw_from(strategy: st.SearchStrategy[_T], choices: Choices) -> Iterator[tuple[_T, Choices]]:
    """Yield what a strategy draws with some choices, and the choices that it used. Yield nothing if it rejects them."""
    data = ConjectureData.for_choices((*choices, *_PADDING))
    try:
        with BuildContext(data, **_CONTEXT):
            value = data.draw(strategy)
    except (StopTest, Exception):  # noqa: BLE001  # `assume` and filters raise, and so may the code of the strategy
        return
    yield value, tuple(data.choices)


def example_runner(machine: type[RuleBasedStateMachine], chosen: settings) -> Callable[[st.DataObject], object]:
    """Return Hypothesis' loop of rules and invariants as a function. It runs one example inside another test."""
    test: Any = get_state_machine_test(machine, settings=chosen)
    takes_class = bool(signature(test).parameters)  # in older versions of Hypothesis
    return partial(test.hypothesis.inner_test, *([machine] if takes_class else []))


def sampler(strategy: st.SearchStrategy[_T]) -> Callable[[str], list[_T]]:
    """Return a function that draws the one value that a text determines. Its list is empty if the strategy rejects that input.

    A search with a seed would not do: it draws the simplest value first.
    """
    values: list[_T] = []

    @settings(
        database=None,
        deadline=None,
        derandomize=False,
        suppress_health_check=list(HealthCheck),
        verbosity=Verbosity.quiet,
    )
    @given(st.data())
    def keep(data: st.DataObject) -> None:
        values.append(
            data.conjecture_data.draw(strategy)
        )  # `data.draw` would add a note with the value to each exception

    def sample(text: str) -> list[_T]:
        values.clear()
        keep.hypothesis.fuzz_one_input(shake_256(text.encode()).digest(_BYTES))  # type: ignore[attr-defined]  # `given` adds it
        return values.copy()

    return sample
