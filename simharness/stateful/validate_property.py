"""Validate the attributes of a property class when the class is defined.

Properties are configured through class attributes, so a typo such as `asertions` would silently
disable a check. `SimulationMachine.__init_subclass__` calls `first_error` to catch unknown names
and values of the wrong type.
"""

from collections.abc import Iterator, Mapping
from difflib import SequenceMatcher
from inspect import get_annotations
from itertools import chain
from types import FunctionType
from typing import Any, ClassVar, Final

from hypothesis import strategies as st

from simharness.search.faults.allowed import Faults
from simharness.simulator.checks.templates import AssertionTemplate
from simharness.simulator.plugins.registry import assertion_class
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import as_table, kind_of
from simharness.support.safe_repr import shown
from simharness.support.units import bounds_of
from simharness.support.value_types import PositiveInt, value_type

_TYPO_SIMILARITY_PERCENT: Final = 80
"""A name that is at least this similar to a known attribute counts as a typo."""


def first_error(machine: type, base: type) -> str | None:
    """Return the first mistake in the attributes of a subclass of the machine class `base`, or None."""
    errors = chain(_unknown_attributes(machine, base), _type_errors(machine, base), _assertion_errors(machine))
    return next(errors, None)


# --- names ----------------------------------------------------------------------------------------------------------


def _unknown_attributes(machine: type, base: type) -> Iterator[str]:
    """Yield a line for every public attribute that has no effect.

    A user may define any method, and strategies and annotated attributes whose names do not resemble a known attribute. A
    mixin may also serve other classes, so only misspelt names are refused there.
    """
    hints: dict[str, Any] = get_annotations(base)
    attributes = [name for name, hint in hints.items() if getattr(hint, "__origin__", None) is ClassVar]
    for owner in machine.__mro__:
        mixed_in = not issubclass(owner, base)
        if owner is machine:
            ancestors = machine.__mro__[1:]
        elif mixed_in and owner not in base.__mro__:
            ancestors = base.__mro__
        else:
            continue  # one of our classes, or a property that was validated when it was defined
        inherited_names = dict.fromkeys(
            name for ancestor in ancestors for name in (*ancestor.__dict__, *get_annotations(ancestor))
        )
        for name, value in list(owner.__dict__.items()):  # from Python 3.14 on, reading annotations adds an entry
            if name.startswith("_") or name in inherited_names or not _is_data_attribute(value):
                continue
            where = f" of its mixin {owner.__qualname__}" if mixed_in else ""
            if _similarity_percent(name, _nearest(name, attributes)) >= _TYPO_SIMILARITY_PERCENT:
                yield f"`{name}`{where} is not an attribute of a property: was `{_nearest(name, attributes)}` meant?"
            elif not (mixed_in or name in get_annotations(owner) or isinstance(value, st.SearchStrategy)):
                yield (
                    f"`{name}` is not an attribute of a property; the closest is `{_nearest(name, attributes)}`. "
                    "Annotate your own attributes, or start them with an underscore"
                )


def _is_data_attribute(value: Any) -> bool:
    """Return whether a value is data rather than a method. Templates are callable, but count as data."""
    return isinstance(value, AssertionTemplate) or not (callable(value) or hasattr(value, "__get__"))


def _nearest(name: str, attributes: list[str]) -> str:
    return max(attributes, key=lambda attribute: _similarity_percent(name, attribute))


def _similarity_percent(name: str, other: str) -> int:
    """Return `SequenceMatcher.ratio` as an integer percentage."""
    same = sum(block.size for block in SequenceMatcher(None, name, other, autojunk=False).get_matching_blocks())
    return 2 * 100 * same // (len(name) + len(other))


# --- values ---------------------------------------------------------------------------------------------------------


def _type_errors(machine: type, base: type) -> Iterator[str]:
    """Yield a line for every attribute whose value has a wrong type. Computed attributes are not checked."""
    for name, (annotation, description) in _EXPECTED_VALUES.items():
        value = getattr(machine, name, None)
        expected = value_type(annotation, bounds_of(name))
        is_unset = value is None and getattr(base, name, None) is None
        if not (is_unset or _is_computed(value) or expected.allows(value)):
            yield f"`{name}` is {shown(value)}; it must be {description or expected.description}"
    faults = getattr(machine, "faults", None)
    max_ms = getattr(machine, "max_duration_ms", None)
    if isinstance(faults, Faults) and type(max_ms) is int and faults.from_ms >= max_ms > 0:
        yield f"`from_ms` of `faults` is {faults.from_ms}, but no fault begins after {max_ms} ms. Lower it"


def _assertion_errors(machine: type) -> Iterator[str]:
    """Yield a message for each item of `assertions` that has the wrong type, cannot be saved or cannot fail."""
    expected = 'an assertion, a template of one, or a check, such as `EventCount(event_kind="Spread", max=4)`'
    assertions = getattr(machine, "assertions", ())
    if _is_computed(assertions):
        return
    if not isinstance(assertions, tuple | list):
        yield f"`assertions` is {shown(assertions)}; it must be a tuple in which each item is {expected}"
        return
    for index, assertion in enumerate(assertions):
        if not isinstance(assertion, AssertionTemplate | Assertion | FunctionType):
            yield f"`assertions[{index}]` is {shown(assertion)}; it must be {expected}"
        elif isinstance(assertion, Assertion) and assertion_class(kind_of(assertion)) is None:
            reference = f"{type(assertion).__module__}:{type(assertion).__qualname__}"
            yield f'no scenario file can name `assertions[{index}]`; give its class `tag="{reference}"`, or register it'
        elif isinstance(assertion, Assertion) and assertion.__struct_config__.tag:  # not a reference to a check
            where = f"`assertions[{index}]`, {type(assertion).__qualname__}"
            for field, rule in assertion.parameter_errors(as_table(assertion), complete=True):
                yield f"{where}({field}): {rule}"
            if reason := assertion.why_it_cannot_fail():
                yield f"{where}, cannot fail: {reason}"


def _is_computed(value: Any) -> bool:
    """Return whether a class attribute is a descriptor such as `@property`, which has no value yet."""
    return hasattr(value, "__get__") and not callable(value)


_EXPECTED_VALUES: Final[Mapping[str, tuple[Any, str]]] = {
    "scenarios": (st.SearchStrategy, "a strategy of scenarios, such as `meshes(KIND, peers=3)`"),
    "faults": (Faults, "a set of faults, such as `sim.faults(sim.fault.Partition, sim.fault.Heal)`"),
    "max_duration_ms": (int, ""),
    "step_ms": (st.SearchStrategy, "a strategy of integers, such as `ints(50, 1_000)`"),
    "quiet_ms": (int, ""),
    "max_examples": (PositiveInt, ""),
    "max_steps": (PositiveInt, ""),
    "max_dispatches": (PositiveInt, ""),
    "max_pending": (PositiveInt, ""),
    "requires": (tuple[str, ...], "a tuple of counter names, or None"),
    "name": (str, ""),
}
"""For each attribute: its type, and a more helpful description than the type's own, if there is one."""
