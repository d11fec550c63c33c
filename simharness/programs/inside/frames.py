"""Finds the line of a program that matters in a stack, and the signature of an error."""

import os
import traceback
from collections.abc import Sequence
from pathlib import Path
from typing import Final

_STANDARD: Final = (f"{Path(os.__file__).parent}/", "<")
_SIMULATOR: Final = f"{Path(__file__).parents[1]}/"

Line = tuple[str, int]
"""A file and a line number."""


def _distance(file: str) -> int:
    """Return 0 for the program's own code, 1 for an installed package, 2 for the standard library, 3 for the simulator."""
    if file.startswith(_SIMULATOR):
        return 3
    if "/site-packages/" in file or "/dist-packages/" in file:
        return 1
    return 2 if file.startswith(_STANDARD) else 0


def nearest(stack: Sequence[Line]) -> Line:
    """Return the innermost line of the program's own code; without one, of a package, and then of the standard library.

    The stack is not empty, and its outermost line comes first.
    """
    return min(reversed(stack), key=lambda line: _distance(line[0]))


def signature(error: BaseException) -> str:
    """Return the type of an error and where it was raised. A group has the signature of its first error."""
    if isinstance(error, BaseExceptionGroup):
        return signature(error.exceptions[0])
    stack = [(frame.f_code.co_filename, number) for frame, number in traceback.walk_tb(error.__traceback__)]
    return type(error).__name__ + (" at {}:{}".format(*nearest(stack)) if stack else "")
