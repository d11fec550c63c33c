"""Tell from the source whether a failed `assert` in the running code could be caught.

Python has no hook for an exception that is caught, so `checker_results.py` asks this when code reads a violation.
"""

import ast
import inspect
import sys
import traceback
from collections.abc import Iterable
from itertools import takewhile
from types import FrameType
from typing import Final

from simharness.support.own_package import is_harness_file
from simharness.support.project import is_library_file
from simharness.support.syntax import spans, statements_in

_CATCHING_NAMES: Final = ("AssertionError", "Exception", "BaseException", "ExceptionGroup", "BaseExceptionGroup")


def may_be_caught(*, is_truth_test: bool) -> bool:
    """Tell whether the user's code that is reading a violation could raise an `AssertionError` and still go on."""
    stack = [frame for frame, _ in traceback.walk_stack(inspect.currentframe())]
    example = takewhile(lambda frame: _package_of(frame) != "hypothesis", stack)
    user_frames = [frame for frame in example if _is_of_user(frame)]
    if not user_frames:
        return False
    # The error of a thread or a task can be caught by code that is not on this stack.
    is_asserted = is_truth_test and _asserts_truth(user_frames[0])
    return is_asserted or any(map(_catches_assertions, user_frames))


def _package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _is_of_user(frame: FrameType) -> bool:
    file = frame.f_code.co_filename
    return not (_package_of(frame) in sys.stdlib_module_names or is_harness_file(file) or is_library_file(file))


def _catches_assertions(frame: FrameType) -> bool:
    """Tell whether a frame is in a `try`, or in a `with` such as `suppress(Exception)`, that takes an `AssertionError`."""
    for block in statements_in(frame.f_code.co_filename, ast.Try, ast.TryStar, ast.With):
        # A block around the definition of the function is not running.
        is_in_function = block.lineno >= frame.f_code.co_firstlineno
        if not (is_in_function and any(spans(statement, frame.f_lineno) for statement in block.body)):
            continue
        if isinstance(block, ast.With):
            if _name_assertions(item.context_expr for item in block.items):
                return True
        elif _name_assertions(handler.type or ast.Name("BaseException") for handler in block.handlers):
            return True
    return False


def _asserts_truth(frame: FrameType) -> bool:
    """Tell whether a frame runs a plain `assert VALUE`, which fails for a false value."""
    statements = [each for each in statements_in(frame.f_code.co_filename, ast.Assert) if spans(each, frame.f_lineno)]
    return any(isinstance(each.test, ast.Name | ast.Attribute | ast.Subscript | ast.Call) for each in statements)


def _name_assertions(expressions: Iterable[ast.expr]) -> bool:
    nodes = [node for expression in expressions for node in ast.walk(expression)]
    return any(isinstance(node, ast.Name) and node.id in _CATCHING_NAMES for node in nodes)
