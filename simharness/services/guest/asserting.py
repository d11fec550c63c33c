"""Tells a function that asserts from a condition. Both may return None, but only for the first is that a success.

`lambda: orders.get(key)` returns None while the order is missing, and so does a condition that lacks its `return`. So the
result cannot decide. The code does: a function asserts if it can fail an assertion and cannot return a value.
"""

import dis
import inspect
import re
from collections.abc import Iterator
from functools import partial
from itertools import pairwise, takewhile
from types import FunctionType
from typing import Any, Final

from simharness.processes.shared.frames import SourceLine

_COMPARISONS: Final = ("COMPARE_OP", "CONTAINS_OP", "IS_OP")
_LOADS_OF_NAMES: Final = ("LOAD_GLOBAL", "LOAD_DEREF")
_ASSERTING_NAME: Final = re.compile(r"assert[_A-Z]")
"""Such as `assert_called` or `assertEqual`, but not `assertions`."""
_MAX_DEPTH: Final = 5
"""How many helpers deep an assertion may be. It also ends the search in functions that call each other."""


def only_asserts(function: object, depth: int = _MAX_DEPTH) -> bool:
    """Tell whether a function checks with `assert`, itself or in a helper, and has no other result. In doubt, it does not."""
    plain = _plain_function(function)
    if plain is None or not depth:
        return False
    code = [instruction for instruction in dis.get_instructions(plain) if instruction.opname != "EXTENDED_ARG"]
    if plain.__code__.co_name == "<lambda>":
        # Such as `lambda: check(order)`. Without a branch, the first name is the function whose result is returned.
        is_one_call = code[-2].opname.startswith("CALL") and not any(step.opcode in dis.hasjrel for step in code)
        first = next((step.opname for step in code if step.opname.startswith(("LOAD_", "BUILD_"))), "")
        return (
            is_one_call
            and first in _LOADS_OF_NAMES
            and only_asserts(next(_named_objects(plain, code), None), depth - 1)
        )
    if any(_returns_value(*pair) or _drops_comparison(*pair) for pair in pairwise(code)):
        return False
    return any(map(_is_assertion, code)) or any(only_asserts(other, depth - 1) for other in _named_objects(plain, code))


def _plain_function(function: Any) -> FunctionType | None:
    """Return the function behind a `partial`, a method or a decorator."""
    while isinstance(function, partial) or inspect.ismethod(function):
        function = function.func if isinstance(function, partial) else function.__func__
    function = inspect.unwrap(function) if isinstance(function, FunctionType) else None
    return function if isinstance(function, FunctionType) else None


def _returns_value(before: dis.Instruction, step: dis.Instruction) -> bool:
    if step.opname == "RETURN_CONST":  # Python 3.12 and 3.13
        return step.argval is not None
    is_none = before.opname == "LOAD_CONST" and before.argval is None and not step.is_jump_target
    return step.opname == "RETURN_VALUE" and not is_none


def _drops_comparison(before: dis.Instruction, step: dis.Instruction) -> bool:
    """Tell whether a statement is a bare comparison, which lacks its `assert` or `return`."""
    return before.opname in _COMPARISONS and step.opname == "POP_TOP"


def _is_assertion(step: dis.Instruction) -> bool:
    """Tell whether an instruction belongs to an `assert`, or names something like `assert_equal`."""
    if step.opname == "LOAD_COMMON_CONSTANT":  # from Python 3.14 on
        return "AssertionError" in step.argrepr
    return step.opname == "LOAD_ASSERTION_ERROR" or (
        step.opcode in dis.hasname and (step.argval == "AssertionError" or bool(_ASSERTING_NAME.match(step.argval)))
    )


def _named_objects(function: FunctionType, code: list[dis.Instruction]) -> Iterator[Any]:
    """Yield the value of each global or enclosed variable that a function reads, in the order of its code.

    For `helpers.check`, that is the value of the last attribute.
    """
    cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
    for index, step in enumerate(code):
        if step.opname in _LOADS_OF_NAMES:
            try:
                value = cells[step.argval].cell_contents if step.argval in cells else function.__globals__[step.argval]
            except (KeyError, ValueError):  # a builtin, or a variable that has no value yet
                value = None
            attributes = [load.argval for load in takewhile(_loads_attribute, code[index + 1 :])]
            yield value if _is_assertion(step) and not attributes else _own_helper(value, attributes)


def _loads_attribute(step: dis.Instruction) -> bool:
    return step.opname in ("LOAD_ATTR", "LOAD_METHOD")


def _own_helper(value: object, attributes: list[str]) -> FunctionType | None:
    """Return the function that some attributes lead to, if it is the user's. A library has `assert` for itself."""
    for name in attributes:
        value = inspect.getattr_static(value, name, None)  # `getattr` would run properties
    plain = _plain_function(value.__func__ if isinstance(value, staticmethod | classmethod) else value)
    return plain if plain is not None and SourceLine(plain.__code__.co_filename, 0, "").is_own else None
