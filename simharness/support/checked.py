"""Check the arguments of public classes and functions against their annotations, at the line that gives them.

A struct derives from `CheckedStruct` (`checked_struct.py`). Any other class, and a function, has the decorator `checked`.
`tests/test_checked_values.py` fails for a public class that has neither.

Calls from this package are not checked. Its values come from checked arguments or validated files, and the engine
and the shrinker build too many to check them again. Every command imports this module, so it loads the rest on demand.
"""

import sys
from collections.abc import Callable, Iterable, Mapping
from functools import cache, wraps
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeVar, cast, get_args, get_origin, get_type_hints

from simharness.support.units import bounds_of

if TYPE_CHECKING:
    from simharness.support.value_types import ValueType

_Callable = TypeVar("_Callable", bound=Callable[..., Any])

TRUSTED_CALLERS: Final = ("simharness.", "msgspec.")
"""Prefixes of module names. msgspec calls the constructor of a struct that is copied or unpickled."""


def checked(target: _Callable) -> _Callable:
    """Make a function, or the constructor of a class, raise `ArgumentTypeError` for a value that its annotation excludes.

    In this package, an `int` has the range that its name has in a scenario file (`bounds_of`).
    """
    if not isinstance(target, type):
        return cast("_Callable", _checked_function(target, target.__qualname__))
    constructor = "__new__" if issubclass(target, tuple) else "__init__"
    setattr(target, constructor, _checked_function(getattr(target, constructor), target.__qualname__))
    return target


def _checked_function(function: Any, name: str) -> Any:
    @wraps(function)
    def check_and_call(*arguments: Any, **keywords: Any) -> Any:
        __tracebackhide__ = True
        if not sys._getframe(1).f_globals.get("__name__", "").startswith(TRUSTED_CALLERS):  # noqa: SLF001  # the caller
            positional = function.__code__.co_varnames[: function.__code__.co_argcount]
            # An inherited class method is named after the class that the user wrote.
            called = f"{arguments[0].__qualname__}.{function.__name__}" if positional[:1] == ("cls",) else name
            check_arguments(called, function, [*zip(positional, arguments, strict=False), *keywords.items()])
        return function(*arguments, **keywords)

    return check_and_call


def check_arguments(name: str, function: Callable[..., Any], arguments: Iterable[tuple[str, object]]) -> None:
    """Check pairs of a parameter and its value against the annotations of a function.

    Raises:
        ArgumentTypeError: For the first invalid value. The message calls the function `name`.
    """
    __tracebackhide__ = True
    # The constructor of a named tuple belongs to a made-up module.
    is_ours = function.__module__.startswith(("simharness.", "namedtuple_"))
    types = types_of(function, has_bounds=is_ours)
    for parameter, value in arguments:
        if parameter in types:
            converted(name, parameter, types[parameter], value)


def check_attributes(cls: type, base: type) -> None:
    """Check the class attributes of a subclass against their annotations in `base`. Descriptors are not checked.

    Raises:
        ArgumentTypeError: For the first invalid value.
    """
    __tracebackhide__ = True
    if cls.__module__.startswith(TRUSTED_CALLERS):
        return
    for name, expected in types_of(base, has_bounds=True).items():
        if hasattr(cls, name) and not hasattr(getattr(cls, name), "__get__"):
            converted(cls.__qualname__, name, expected, getattr(cls, name))


def converted(owner: str, parameter: str, expected: "ValueType", value: object) -> Any:
    """Return the result of `ValueType.convert`.

    Raises:
        ArgumentTypeError: If the value is invalid.
    """
    __tracebackhide__ = True
    try:
        return expected.convert(value)
    except ValueError:
        from simharness.support.errors import ArgumentTypeError  # noqa: PLC0415  # see the module's docstring

        raise ArgumentTypeError(f"{owner}({parameter})", expected.description, value) from None


@cache
def types_of(owner: Any, *, has_bounds: bool) -> Mapping[str, "ValueType"]:
    """Return the type of each parameter of a function, or of each annotated attribute of a class and its bases.

    An annotation is left out if it cannot be evaluated, such as a name that is imported only for a type checker.
    """
    from inspect import get_annotations  # noqa: PLC0415  # see the module's docstring

    from simharness.support.value_types import value_type  # noqa: PLC0415  # as above

    types = {}
    for source in reversed(owner.__mro__) if isinstance(owner, type) else [owner]:
        namespace = getattr(sys.modules.get(source.__module__), "__dict__", {})
        try:
            annotations = get_annotations(source)
        except NameError:  # from Python 3.14 on, this evaluates them
            continue
        for name, annotation in annotations.items():
            holder = SimpleNamespace(__annotations__={name: annotation})
            try:
                hint = get_type_hints(holder, namespace, include_extras=True)[name]
            except (NameError, AttributeError, TypeError, SyntaxError):
                continue
            if get_origin(hint) is ClassVar:
                (hint,) = get_args(hint)
            types[name] = value_type(hint, bounds_of(name) if has_bounds else None)
    return types
