"""Refuse a user's fault class that a search could not draw, or a scenario file could not hold."""

import sys
from collections.abc import Iterator, Sequence
from functools import cache
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction
from types import NoneType, UnionType
from typing import Any, Final, Literal, Union, get_args, get_origin

import msgspec

from simharness.simulator.plugins.fault_classes import find_fault_class
from simharness.simulator.scenario.faults.custom import CustomFault
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario_files.schema import spec_of
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import describe_exception, shown

_RESERVED_FIELDS: Final = (
    *("other", "source", "target", "peers", "peers_a", "peers_b", "observers"),
    *("links", "relay", "after", "mutation", "overrides", "loses_request", "only_child"),
)
"""The loader and the shrinker give fields with these names a meaning, mostly as the ids of peers."""
_FIXED_METHODS: Final = ("over_ns", "is_lasting", "end", "is_end", "peers_hit")
"""A bundle is evaluated without the class, so it could not call them."""


@cache
def check_fault_class(cls: type[Mutation]) -> None:
    """Check a class that is not ours. A bundle's reader must not call this, because it may import the class's module.

    Raises:
        InputError: With the first mistake.
    """
    if not cls.__module__.startswith("simharness."):
        for rule in _mistakes(cls):
            raise ArgumentError(cls.__qualname__, rule)


def _mistakes(cls: type[Mutation]) -> Iterator[str]:
    """Yield the mistakes of a class. Later checks assume that the earlier ones have passed."""
    if not issubclass(cls, CustomFault) or not hasattr(cls, "apply"):
        yield "derive your own fault from a base class of `sim.fault` that is meant for it, such as `NodeFault`"
        return
    yield from _mistakes_in_name(cls)
    apply = cls.apply
    if apply.__module__.startswith("simharness."):
        yield "has no effect; define `apply`"
    if iscoroutinefunction(apply) or isgeneratorfunction(apply) or isasyncgenfunction(apply):
        yield "a call would not run `apply`; write a plain `def` without `yield`"
    for method in _FIXED_METHODS:
        if getattr(cls, method) is not getattr(CustomFault, method):
            yield f"cannot define `{method}`. A fault hits `peer`, and is over after its field `duration_ns`"
    try:
        fields = msgspec.structs.fields(cls)
    except NameError as error:
        yield f"the type of a field cannot be read: {describe_exception(error)}"
        return
    for field in fields:
        if field.name not in CustomFault.__struct_fields__:
            yield from _mistakes_in_field(field, cls)
    for name, values in cls.drawn_from.items():
        yield from _mistakes_in_values(name, values, cls)


def _mistakes_in_name(cls: type[Mutation]) -> Iterator[str]:
    module = sys.modules.get(cls.__module__)
    if cls.__module__ == "__main__" or getattr(module, cls.__qualname__, None) is not cls:
        yield "a new process cannot import it. Define it once, at the top level of a module other than the main script"
    named = find_fault_class(cls.kind)
    if named is None:
        yield f"no plugin has the fault {cls.kind!r}. Remove its `tag`, or add it to `Plugin.faults`"
    elif named is not cls:
        yield f"its name {cls.kind!r} already stands for {named.__module__}.{named.__qualname__}; choose another one"


def _mistakes_in_field(field: msgspec.structs.FieldInfo, cls: type[Mutation]) -> Iterator[str]:
    if field.name in _RESERVED_FIELDS or hasattr(CustomFault, field.name) or field.name == "apply":
        yield f"the name `{field.name}` has a meaning in all faults; rename the field"
    if not _is_plain(field.type) or (field.name == "duration_ns" and field.type is not int):
        yield f"a scenario file cannot hold the field `{field.name}`; use an int, a str, a bool or a Literal of strings"
    if NoneType in get_args(field.type) and field.default is not None:
        yield f"a scenario file leaves out None, so the field `{field.name}` needs None as its default"
    if field.required and field.name not in cls.sources():
        yield f"a search cannot draw the field `{field.name}`; list its values in `drawn_from`, or give it a default"


def _is_plain(annotation: Any) -> bool:
    arguments = get_args(annotation)
    if get_origin(annotation) in (Union, UnionType):
        others = [argument for argument in arguments if argument is not NoneType]
        return len(others) == 1 and _is_plain(others[0])
    if get_origin(annotation) is Literal:
        return all(type(argument) is str for argument in arguments)
    return annotation in (int, str, bool)


def _mistakes_in_values(name: str, values: object, cls: type[Mutation]) -> Iterator[str]:
    if name == "duration_ns":
        yield "remove `duration_ns` from `drawn_from`. The option `duration_ms` of the test sets its range"
    elif name not in cls.__struct_fields__ or name in CustomFault.__struct_fields__:
        yield f"`drawn_from` names `{name}`, which is not one of the class's own fields"
    elif not isinstance(values, Sequence) or isinstance(values, str) or not values:
        yield f"`drawn_from[{name!r}]` must be a list or a range of values, mildest first, not {shown(values)}"
    else:
        is_optional = any(field.name == name and field.default is None for field in msgspec.structs.fields(cls))
        for value in (values[0], values[-1]) if isinstance(values, range) else values:
            if not (value is None and is_optional):
                for _, rule in spec_of(cls).fields[name].check(value) or ():
                    yield f"`drawn_from[{name!r}]` has {shown(value)}: {rule}"
