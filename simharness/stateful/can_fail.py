"""Guess from its bytecode whether a user's rule or invariant checks anything.

A property that has no assertion at all passes vacuously, and so does one whose asserting rules
never run. To report these cases, `SimulationMachine` needs to know which functions can fail.
This is a heuristic: it resolves calls by name alone, without running any code.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dis import opmap
from inspect import getattr_static, unwrap
from sys import stdlib_module_names
from types import CodeType, FunctionType
from typing import Final

_RAISE: Final = opmap["RAISE_VARARGS"]
"""Both `raise` and `assert` compile to this opcode."""
_ASSERTING_NAME: Final = re.compile(r"assert[_A-Z]")
"""Matches `assert_called` and `assertEqual`, but not `assertions`."""


def can_fail(function: Callable[..., object], owner: type) -> bool:
    """Return whether a method of `owner` asserts, raises, or calls a helper such as `pytest.fail`.

    The search includes nested functions, and any of the user's functions that the method names.
    """
    visited: set[CodeType] = set()

    def code_can_fail(code: CodeType, namespace: Mapping[str, object]) -> bool:
        if code in visited:
            return False
        visited.add(code)
        opcodes = code.co_code[::2]  # each instruction is an opcode and a one-byte argument
        if _RAISE in opcodes or _calls_assertion_helper(code, namespace):
            return True
        if any(code_can_fail(nested, namespace) for nested in code.co_consts if isinstance(nested, CodeType)):
            return True
        callees = _possible_callees(code, namespace, owner)
        return any(code_can_fail(callee.__code__, callee.__globals__) for callee in callees)

    return code_can_fail(function.__code__, function.__globals__)


def _calls_assertion_helper(code: CodeType, namespace: Mapping[str, object]) -> bool:
    if any(map(_ASSERTING_NAME.match, code.co_names)):
        return True
    # These names only count if they come from pytest. A user's own `fail` may just crash a node.
    return any(
        "pytest" in code.co_names or getattr(namespace.get(name), "__module__", "").startswith("_pytest.")
        for name in code.co_names
        if name in ("fail", "raises")
    )


def _possible_callees(code: CodeType, namespace: Mapping[str, object], owner: type) -> Iterator[Callable[..., object]]:
    """Yield the user's functions that `code` names: globals, and methods of `owner` or of global classes."""
    classes = [value for value in namespace.values() if isinstance(value, type)]
    for name in code.co_names:
        methods = [getattr_static(cls, name, None) for cls in classes]
        for value in (getattr_static(owner, name, None), namespace.get(name), *methods):
            if isinstance(value, FunctionType) and _is_user_code(value):
                yield unwrap(value)


def _is_user_code(function: FunctionType) -> bool:
    package = function.__module__.partition(".")[0]
    return package not in ("simharness", "hypothesis", *stdlib_module_names)
