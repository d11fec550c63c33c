"""Decide whether `world.eventually` should treat a result of None as success.

A function that checks with `assert` returns None when it succeeds. But `lambda: orders.get(key)`
returns None while the order is missing, and so does a condition that forgot its `return`. The
result cannot tell these apart, so we inspect the bytecode: None means success only if the function
contains an assertion and cannot return a value.

When in doubt we answer no, since a wrong yes would let a broken test pass.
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
"""How many levels of helpers to search for an assertion. The limit also stops mutual recursion."""


def only_asserts(function: object, depth: int = _MAX_DEPTH) -> bool:
    """Return whether a function asserts, directly or in a helper, and never returns a value."""
    unwrapped = _unwrap_function(function)
    if unwrapped is None or depth == 0:
        return False
    code = [instruction for instruction in dis.get_instructions(unwrapped) if instruction.opname != "EXTENDED_ARG"]
    if unwrapped.__code__.co_name == "<lambda>":
        return only_asserts(_callee_of_lambda(unwrapped, code), depth - 1)
    for previous, instruction in pairwise(code):
        if _returns_value(previous, instruction) or _drops_comparison(previous, instruction):
            return False
    if any(map(_is_assertion, code)):
        return True
    return any(only_asserts(helper, depth - 1) for helper in _named_objects(unwrapped, code))


def _callee_of_lambda(function: FunctionType, code: list[dis.Instruction]) -> object:
    """Return `check` for `lambda: check(order)`, or None if the lambda is not such a simple call."""
    ends_with_call = code[-2].opname.startswith("CALL")  # the last instruction is the return
    has_branch = any(instruction.opcode in dis.hasjrel for instruction in code)
    if not ends_with_call or has_branch:
        return None
    # Python evaluates the callee before its arguments, so the callee is the first value loaded.
    first_load = next(
        (instruction.opname for instruction in code if instruction.opname.startswith(("LOAD_", "BUILD_"))), ""
    )
    if first_load not in _LOADS_OF_NAMES:
        return None
    return next(_named_objects(function, code), None)


def _unwrap_function(function: Any) -> FunctionType | None:
    """Return the function behind a `partial`, a method or a decorator."""
    while isinstance(function, partial) or inspect.ismethod(function):
        function = function.func if isinstance(function, partial) else function.__func__
    function = inspect.unwrap(function) if isinstance(function, FunctionType) else None
    return function if isinstance(function, FunctionType) else None


def _returns_value(previous: dis.Instruction, instruction: dis.Instruction) -> bool:
    if instruction.opname == "RETURN_CONST":  # Python 3.12 and 3.13
        return instruction.argval is not None
    # If a jump leads to the return, another branch may have left a different value on the stack.
    is_none = previous.opname == "LOAD_CONST" and previous.argval is None and not instruction.is_jump_target
    return instruction.opname == "RETURN_VALUE" and not is_none


def _drops_comparison(previous: dis.Instruction, instruction: dis.Instruction) -> bool:
    """Return whether a statement is a bare comparison, which lacks its `assert` or `return`."""
    return previous.opname in _COMPARISONS and instruction.opname == "POP_TOP"


def _is_assertion(instruction: dis.Instruction) -> bool:
    """Return whether an instruction belongs to an `assert`, or names something like `assert_equal`."""
    if instruction.opname == "LOAD_COMMON_CONSTANT":  # from Python 3.14 on
        return "AssertionError" in instruction.argrepr
    return instruction.opname == "LOAD_ASSERTION_ERROR" or (
        instruction.opcode in dis.hasname
        and (instruction.argval == "AssertionError" or bool(_ASSERTING_NAME.match(instruction.argval)))
    )


def _named_objects(function: FunctionType, code: list[dis.Instruction]) -> Iterator[Any]:
    """For each global or closure variable that a function reads, yield the helper to search, or None.

    A helper is a function of the project, or anything with a name like `assert_equal`. Attributes
    are followed, so `helpers.check` yields `check`.
    """
    cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
    for index, instruction in enumerate(code):
        if instruction.opname in _LOADS_OF_NAMES:
            try:
                value = (
                    cells[instruction.argval].cell_contents
                    if instruction.argval in cells
                    else function.__globals__[instruction.argval]
                )
            except (KeyError, ValueError):  # a builtin, or a variable that has no value yet
                value = None
            attributes = [load.argval for load in takewhile(_loads_attribute, code[index + 1 :])]
            if _is_assertion(instruction) and not attributes:
                yield value
            else:
                yield _resolve_project_function(value, attributes)


def _loads_attribute(instruction: dis.Instruction) -> bool:
    return instruction.opname in ("LOAD_ATTR", "LOAD_METHOD")


def _resolve_project_function(value: object, attributes: list[str]) -> FunctionType | None:
    """Follow `attributes` from `value`, and return the result if it is one of the user's functions.

    Library functions do not count, because their assertions check their own internals.
    """
    for name in attributes:
        value = inspect.getattr_static(value, name, None)  # `getattr` would run properties
    function = _unwrap_function(value.__func__ if isinstance(value, staticmethod | classmethod) else value)
    return function if function is not None and SourceLine(function.__code__.co_filename, 0, "").is_own else None
