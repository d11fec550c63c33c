"""Find the statements around a line of running code."""

import ast
import functools
import linecache
from typing import Any


@functools.cache
def statements_in(file: str, *kinds: type[ast.stmt]) -> list[Any]:
    """Return the AST statements of the given types in a source file, at any depth."""
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except (SyntaxError, ValueError):  # generated code may name another file, such as its template
        return []
    return [node for node in ast.walk(tree) if isinstance(node, kinds)]


def spans(node: ast.stmt | ast.ExceptHandler, line: int) -> bool:
    """Tell whether a line belongs to a statement or an `except` block."""
    return node.lineno <= line <= (node.end_lineno or node.lineno)
