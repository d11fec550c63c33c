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
    return is_asserted or any(
        _catches_assertions(frame, line) for frame in user_frames for line in _lines_using_value(frame)
    )


def _package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _is_of_user(frame: FrameType) -> bool:
    file = frame.f_code.co_filename
    return not (_package_of(frame) in sys.stdlib_module_names or is_harness_file(file) or is_library_file(file))


def _lines_using_value(frame: FrameType) -> list[int]:
    """Return the current line, and each later `assert` of the function about a variable that this line assigns."""
    file = frame.f_code.co_filename
    line = frame.f_lineno
    assigned = _names_in(
        target for each in statements_in(file, ast.Assign) if spans(each, line) for target in each.targets
    )
    later_lines = {number for _, _, number in frame.f_code.co_lines() if number and number > line}
    asserts = [each for each in statements_in(file, ast.Assert) if each.lineno in later_lines]
    return [line, *[each.lineno for each in asserts if assigned & _names_in([each.test])]]


def _catches_assertions(frame: FrameType, line: int) -> bool:
    """Tell whether a line is in a `try`, or in a `with` such as `suppress(Exception)`, that takes an `AssertionError`."""
    for block in statements_in(frame.f_code.co_filename, ast.Try, ast.TryStar, ast.With):
        # A block around the definition of the function is not running.
        is_in_function = block.lineno >= frame.f_code.co_firstlineno
        if not (is_in_function and any(spans(statement, line) for statement in block.body)):
            continue
        if isinstance(block, ast.With):
            if _name_assertions(item.context_expr for item in block.items):
                return True
        elif _name_assertions(
            each.type or ast.Name("BaseException") for each in block.handlers if not _raises_again(each)
        ):
            return True
    return False


def _raises_again(handler: ast.ExceptHandler) -> bool:
    last = handler.body[-1]
    can_leave = any(isinstance(node, ast.Return | ast.Break | ast.Continue) for node in ast.walk(handler))
    return isinstance(last, ast.Raise) and (last.exc is None or ast.unparse(last.exc) == handler.name) and not can_leave


def _asserts_truth(frame: FrameType) -> bool:
    """Tell whether a frame runs `assert VALUE` or `assert VALUE and OTHER`, which fails for a false value."""
    statements = [each for each in statements_in(frame.f_code.co_filename, ast.Assert) if spans(each, frame.f_lineno)]
    return any(_needs_truth(each.test) for each in statements)


def _needs_truth(test: ast.expr) -> bool:
    if isinstance(test, ast.BoolOp):
        return isinstance(test.op, ast.And) and not any(isinstance(value, ast.UnaryOp) for value in test.values)
    return isinstance(test, ast.Name | ast.Attribute | ast.Subscript | ast.Call | ast.NamedExpr | ast.Await)


def _name_assertions(expressions: Iterable[ast.expr]) -> bool:
    return not _names_in(expressions).isdisjoint(_CATCHING_NAMES)


def _names_in(expressions: Iterable[ast.expr]) -> set[str]:
    return {node.id for expression in expressions for node in ast.walk(expression) if isinstance(node, ast.Name)}
