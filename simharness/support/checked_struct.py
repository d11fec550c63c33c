"""The base class of public structs, whose fields are checked as `checked.py` describes."""

import sys
from collections.abc import Callable
from functools import wraps
from typing import Any

import msgspec
from msgspec.structs import astuple, force_setattr

from simharness.support.checked import TRUSTED_CALLERS, converted, types_of


def _check_fields(struct: msgspec.Struct) -> None:
    __tracebackhide__ = True
    cls = type(struct)
    types = types_of(cls, has_bounds=True)
    for name, value in zip(cls.__struct_fields__, astuple(struct), strict=True):
        if name in types:
            force_setattr(struct, name, converted(cls.__qualname__, name, types[name], value))


def _after_check(post_init: Callable[[Any], None]) -> Callable[[Any], None]:
    @wraps(post_init)
    def check_and_call(struct: msgspec.Struct) -> None:
        __tracebackhide__ = True
        if not sys._getframe(1).f_globals.get("__name__", "").startswith(TRUSTED_CALLERS):  # noqa: SLF001  # the caller
            _check_fields(struct)
        post_init(struct)

    return check_and_call


class CheckedStruct(msgspec.Struct, frozen=True):
    """A struct whose constructor and `replace` raise `ArgumentTypeError` for a value that its annotation excludes.

    An `int` has the range that its name has in a scenario file. A list is stored as a tuple if the annotation says so.
    """

    def __init_subclass__(cls) -> None:
        """Check the fields before a subclass's own `__post_init__`, which need not call ours."""
        super().__init_subclass__()
        if "__post_init__" in cls.__dict__:
            cls.__post_init__ = _after_check(cls.__post_init__)  # type: ignore[method-assign, assignment]  # msgspec reads it after this hook

    def __post_init__(self) -> None:
        """Check the fields, unless the caller is trusted."""
        __tracebackhide__ = True
        if not sys._getframe(1).f_globals.get("__name__", "").startswith(TRUSTED_CALLERS):  # noqa: SLF001  # the caller
            _check_fields(self)
