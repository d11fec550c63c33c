"""Checks the attributes of a property class when it is defined, so that a misspelt one is an error and not ignored."""

from collections.abc import Callable, Iterator, Mapping
from difflib import SequenceMatcher
from inspect import get_annotations
from types import FunctionType
from typing import Any, ClassVar, Final

from hypothesis import strategies as st

from simharness.search.faults.allowed import Faults
from simharness.simulator.checks.templates import AssertionTemplate
from simharness.simulator.plugins.registry import assertion_class
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import kind_of
from simharness.support.safe_repr import shown

_NEAR_PERCENT: Final = 80
"""Attributes that are at least this similar to a known name count as misspelt: the share of letters in the same order."""


def first_error(machine: type, base: type) -> str | None:
    """Return the first mistake in the attributes of a subclass of the machine class `base`, or None."""
    return next(
        (error for errors in (_unknown_attributes(machine, base), _type_errors(machine)) for error in errors), None
    )


# --- names ----------------------------------------------------------------------------------------------------------


def _unknown_attributes(machine: type, base: type) -> Iterator[str]:
    """Yield a line for every public attribute that has no effect.

    A user may define methods, strategies and annotated attributes, unless their name is similar to that of a known attribute. A
    mixin may also serve other classes, so only misspelt names are refused there.
    """
    hints: dict[str, Any] = get_annotations(base)
    attributes = [name for name, hint in hints.items() if getattr(hint, "__origin__", None) is ClassVar]
    for owner in machine.__mro__:
        mixed_in = not issubclass(owner, base)
        if owner in base.__mro__ or not (owner is machine or mixed_in):
            continue
        others = [other for other in machine.__mro__[1:] if owner is machine or other in base.__mro__]
        known = dict.fromkeys(name for other in others for name in (*other.__dict__, *get_annotations(other)))
        for name, value in list(owner.__dict__.items()):  # from Python 3.14 on, reading annotations adds an entry
            if name.startswith("_") or name in known or not _is_plain(value):
                continue
            where = f" of its mixin {owner.__qualname__}" if mixed_in else ""
            if _likeness_percent(name, _nearest(name, attributes)) >= _NEAR_PERCENT:
                yield f"`{name}`{where} is not an attribute of a property: was `{_nearest(name, attributes)}` meant?"
            elif not (mixed_in or name in get_annotations(owner) or isinstance(value, st.SearchStrategy)):
                yield (
                    f"`{name}` is not an attribute of a property; the closest is `{_nearest(name, attributes)}`. "
                    "Annotate your own attributes, or start them with an underscore"
                )


def _is_plain(value: Any) -> bool:
    return isinstance(value, AssertionTemplate) or not (callable(value) or hasattr(value, "__get__"))


def _nearest(name: str, attributes: list[str]) -> str:
    return max(attributes, key=lambda attribute: _likeness_percent(name, attribute))


def _likeness_percent(name: str, other: str) -> int:
    same = sum(block.size for block in SequenceMatcher(None, name, other, autojunk=False).get_matching_blocks())
    return 2 * 100 * same // (len(name) + len(other))


# --- values ---------------------------------------------------------------------------------------------------------


def _type_errors(machine: type) -> Iterator[str]:
    """Yield a line for every attribute whose value has a wrong type. Computed attributes are not checked."""
    for name, (fits, wanted) in _FORMS.items():
        value = getattr(machine, name, None)
        if value is not None and not _is_computed(value) and not fits(value):
            yield f"`{name}` is {shown(value)}; it must be {wanted}"
    for name, (kinds, wanted) in _MEMBERS.items():
        members = getattr(machine, name, ())
        if _is_computed(members):
            continue
        if not isinstance(members, tuple | list):
            yield f"`{name}` is {shown(members)}; it must be a tuple in which each item is {wanted}"
            continue
        for index, member in enumerate(members):
            if not isinstance(member, kinds):
                yield f"`{name}[{index}]` is {shown(member)}; it must be {wanted}"
            elif isinstance(member, Assertion) and assertion_class(kind_of(member)) is None:
                reference = f"{type(member).__module__}:{type(member).__qualname__}"
                yield f'no scenario file can name `{name}[{index}]`; give its class `tag="{reference}"`, or register it'


def _is_computed(value: Any) -> bool:
    """Tell whether a class attribute is a property, cached or not. Its value exists only on instances."""
    return hasattr(value, "__get__") and not callable(value)


def _is_strategy(value: Any) -> bool:
    return isinstance(value, st.SearchStrategy)


def _at_least(least: int) -> Callable[[Any], bool]:
    return lambda value: type(value) is int and value >= least


def _are_names(value: Any) -> bool:
    return isinstance(value, tuple | list) and all(isinstance(item, str) for item in value)


_FORMS: Final[Mapping[str, tuple[Callable[[Any], bool], str]]] = {
    "scenarios": (_is_strategy, "a strategy of scenarios, such as `meshes(KIND, peers=3)`"),
    "faults": (
        lambda value: isinstance(value, Faults),
        "a set of faults, such as `sim.faults(sim.fault.Partition, sim.fault.Heal)`",
    ),
    "max_duration_ms": (_at_least(0), "an integer of at least 0"),
    "step_ms": (_is_strategy, "a strategy of integers, such as `ints(50, 1_000)`"),
    "quiet_ms": (_at_least(0), "an integer of at least 0"),
    "max_examples": (_at_least(1), "an integer of at least 1"),
    "max_steps": (_at_least(1), "an integer of at least 1"),
    "max_dispatches": (_at_least(1), "an integer of at least 1"),
    "max_pending": (_at_least(1), "an integer of at least 1"),
    "requires": (_are_names, "a tuple of counter names, or None"),
    "name": (lambda value: isinstance(value, str), "a string"),
}

_MEMBERS: Final[Mapping[str, tuple[tuple[type, ...], str]]] = {
    "assertions": (
        (AssertionTemplate, Assertion, FunctionType),
        'an assertion, a template of one, or a check, such as `EventCount(event_kind="Spread", max=4)`',
    ),
}
