"""Tells the program's own code from that of libraries, and finds the line of a stack that a report names."""

import ast
import functools
import linecache
import os
import sys
import traceback
from collections.abc import Sequence
from enum import IntEnum
from pathlib import Path
from types import FrameType
from typing import Any, Final, NamedTuple

from simharness.support import own_package
from simharness.support.project import installed_module, is_in_packages

_STANDARD: Final = (f"{Path(os.__file__).parent}/", "<")
"""Starts of the file names of the standard library. Code made at run time, as by `dataclasses`, counts as part of it."""
COMMAND_CODE: Final = "<command>"
"""The file name of the code of `python -c`. Python's own name for it, `<string>`, is also that of generated code."""
_SCRIPTS: Final = f"{sys.prefix}/bin/"
_SQL_LIBRARIES: Final = (
    *("sqlalchemy", "django.db", "peewee", "tortoise"),
    *("psycopg", "psycopg2", "asyncpg", "pg8000", "pymysql", "MySQLdb", "aiomysql", "aiosqlite"),
)
_entry_package = [""]
_project_packages: list[str] = []


class CodeOrigin(IntEnum):
    """Where code comes from. A lower value is nearer to the program."""

    PROJECT = 0
    ENTRY_PACKAGE = 1
    """The installed package that has the program's entry."""
    PACKAGE = 2
    STANDARD_LIBRARY = 3
    SIMULATOR = 4


def set_project(packages: Sequence[str]) -> None:
    """Count these installed packages as the project's code. The engine finds them with `project_packages`."""
    _project_packages[:] = packages


def set_entry(entry: str) -> None:
    """Count the package of the entry as the program's own code, also if it is installed."""
    _entry_package[0] = entry.partition(":")[0].partition(".")[0]


class SourceLine(NamedTuple):
    """A line of code."""

    file: str
    number: int
    function: str

    @classmethod
    def of(cls, frame: FrameType) -> "SourceLine":
        """Return the line that a frame runs."""
        return cls(frame.f_code.co_filename, frame.f_lineno or 0, frame.f_code.co_qualname)

    @property
    def origin(self) -> CodeOrigin:
        """Where the code comes from."""
        if own_package.is_harness_file(self.file):
            return CodeOrigin.SIMULATOR
        if self.file == COMMAND_CODE:
            return CodeOrigin.PROJECT
        if (module := installed_module(self.file)) is not None:
            if is_in_packages(module, _project_packages):
                return CodeOrigin.PROJECT
            return CodeOrigin.ENTRY_PACKAGE if is_in_packages(module, _entry_package) else CodeOrigin.PACKAGE
        return CodeOrigin.STANDARD_LIBRARY if self.file.startswith(_STANDARD) else CodeOrigin.PROJECT

    @property
    def is_own(self) -> bool:
        """Whether the line belongs to the program, and not to a library."""
        return self.origin <= CodeOrigin.ENTRY_PACKAGE

    def __str__(self) -> str:
        """Return `file:line`. The text is the same for every search path, so pytest and `run` give one signature."""
        if self.origin is CodeOrigin.SIMULATOR:
            return "simharness:0"  # a signature must not change when we edit our code
        path = Path(self.file)
        is_short = self.origin in {CodeOrigin.PROJECT, CodeOrigin.STANDARD_LIBRARY} and not path.name.startswith("__")
        return f"{path.name if is_short else '/'.join(path.parts[-2:])}:{self.number}"

    def quoted(self) -> str:
        """Return the line with its function and its text. In the standard library, whose lines vary, return only the function."""
        if self.origin >= CodeOrigin.STANDARD_LIBRARY:
            return f"in {self.function}"
        source = linecache.getline(self.file, self.number).strip()
        return f"at {self} in {self.function.rpartition('<locals>.')[2]}: {source}"


def nearest(stack: Sequence[SourceLine]) -> SourceLine:
    """Return the innermost line among those that are nearest to the program. The outermost line of `stack` comes first."""
    return min(reversed(stack), key=lambda line: line.origin)


def failing_line(stack: Sequence[SourceLine]) -> SourceLine:
    """Return the line that identifies an error in its signature. The outermost line of `stack` comes first.

    Unrelated errors of an installed application share its console script, and the line at which an SQL library raises.
    Those lines are a last resort, because errors with one signature are reported, tolerated and excused as one.
    """
    specific = [
        line
        for line in stack
        if line.origin < CodeOrigin.STANDARD_LIBRARY
        and not line.file.startswith(_SCRIPTS)
        and not _is_in_sql_library(line)
    ]
    return nearest(specific or stack)


def _is_in_sql_library(line: SourceLine) -> bool:
    if (module := installed_module(line.file)) is not None:
        return not line.is_own and is_in_packages(module, _SQL_LIBRARIES)
    # Cython records paths relative to its build directory, such as `asyncpg/protocol/protocol.pyx`.
    return not line.file.startswith("/") and any(part in _SQL_LIBRARIES for part in line.file.split("/"))


def frames_of(innermost: FrameType) -> list[FrameType]:
    """Return a frame and its callers, the outermost first."""
    return [frame for frame, _ in traceback.walk_stack(innermost)][::-1]


def lines_of(error: BaseException) -> list[SourceLine]:
    """Return the traceback of an error, from where it was caught to where it was raised; then that of a group's first error."""
    lines = [
        SourceLine(frame.f_code.co_filename, number or 0, frame.f_code.co_qualname)
        for frame, number in traceback.walk_tb(error.__traceback__)
    ]
    return lines + lines_of(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else lines


@functools.cache
def statements_in(file: str, *kinds: type[ast.stmt]) -> list[Any]:
    """Return the statements of some kinds in a source file."""
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except (SyntaxError, ValueError):  # generated code may name another file, such as its template
        return []
    return [node for node in ast.walk(tree) if isinstance(node, kinds)]


def spans(node: ast.stmt | ast.ExceptHandler, line: int) -> bool:
    """Tell whether a line belongs to a statement or an `except` block."""
    return node.lineno <= line <= (node.end_lineno or node.lineno)


def caller(*skipped_modules: str) -> SourceLine:
    """Return the innermost line of the running stack outside the simulator and the given modules or packages."""
    frame, prefixes = sys._getframe(), tuple(f"{module}." for module in skipped_modules)
    while frame.f_back is not None and (
        own_package.is_harness_file(frame.f_code.co_filename)
        or f"{frame.f_globals.get('__name__')}.".startswith(prefixes)
    ):
        frame = frame.f_back
    return SourceLine.of(frame)
