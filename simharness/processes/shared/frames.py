"""Classify source lines by origin, and pick the line of a stack that a report should name.

Failure detection treats the user's code differently from libraries, and reports point at the user's
code where possible. `CodeOrigin` defines that ranking. A peer calls `set_project` and `set_entry`
when it starts; until then, all installed packages count as libraries.

Stacks are ordered from the outermost frame to the innermost. A *signature*, such as
`KeyError at shop.py:12`, identifies a failure across runs.
"""

import linecache
import os
import sys
import traceback
from collections.abc import Sequence
from enum import IntEnum
from pathlib import Path
from types import FrameType
from typing import Final, NamedTuple

from simharness.support import own_package
from simharness.support.project import installed_module, is_in_packages

_STDLIB_PREFIXES: Final = (f"{Path(os.__file__).parent}/", "<")
"""File name prefixes of the standard library. Generated code, such as that from `dataclasses`, counts too."""
COMMAND_CODE: Final = "<command>"
"""Our file name for `python -c` code. Python's name, `<string>`, would be mistaken for generated code."""
SCRIPTS_DIRECTORY: Final = f"{sys.prefix}/bin/"
SQL_LIBRARIES: Final = (
    *("sqlalchemy", "django.db", "peewee", "tortoise"),
    *("psycopg", "psycopg2", "asyncpg", "pg8000", "pymysql", "MySQLdb", "aiomysql", "aiosqlite"),
)
_entry_package = [""]
_project_packages: list[str] = []


class CodeOrigin(IntEnum):
    """Where code comes from. Callers compare these values: lower means closer to the user's code."""

    PROJECT = 0
    ENTRY_PACKAGE = 1
    """The installed package that contains the program's entry point."""
    PACKAGE = 2
    """Any other installed package."""
    STANDARD_LIBRARY = 3
    SIMULATOR = 4


def set_project(packages: Sequence[str]) -> None:
    """Count these installed packages as the project's code. The engine finds them with `project_packages`."""
    _project_packages[:] = packages


def set_entry(entry: str) -> None:
    """Count the package of an entry point (`module:function`) as the program's own code, even if it is installed."""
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
        return CodeOrigin.STANDARD_LIBRARY if self.file.startswith(_STDLIB_PREFIXES) else CodeOrigin.PROJECT

    @property
    def is_own(self) -> bool:
        """Whether the line belongs to the program, and not to a library."""
        return self.origin <= CodeOrigin.ENTRY_PACKAGE

    def __str__(self) -> str:
        """Return `file:line`, independent of the search path, so that pytest and `run` give the same signature."""
        if self.origin is CodeOrigin.SIMULATOR:
            return "simharness:0"  # a signature must not change when we edit our code
        path = Path(self.file)
        is_short = self.origin in {CodeOrigin.PROJECT, CodeOrigin.STANDARD_LIBRARY} and not path.name.startswith("__")
        file = path.name if is_short else "/".join(path.parts[-2:])
        return f"{file}:{self.number}"

    def quoted(self) -> str:
        """Return the line with its function and its text. In the standard library, whose lines vary, return only the function."""
        if self.origin >= CodeOrigin.STANDARD_LIBRARY:
            return f"in {self.function}"
        source = linecache.getline(self.file, self.number).strip()
        return f"at {self} in {self.function.rpartition('<locals>.')[2]}: {source}"


def nearest(stack: Sequence[SourceLine]) -> SourceLine:
    """Return the innermost of the lines whose origin is closest to the user's code."""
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
        and not line.file.startswith(SCRIPTS_DIRECTORY)
        and not _is_in_sql_library(line)
    ]
    return nearest(specific or stack)


def _is_in_sql_library(line: SourceLine) -> bool:
    if (module := installed_module(line.file)) is not None:
        return not line.is_own and is_in_packages(module, SQL_LIBRARIES)
    # Cython records paths relative to its build directory, such as `asyncpg/protocol/protocol.pyx`.
    return not line.file.startswith("/") and any(part in SQL_LIBRARIES for part in line.file.split("/"))


def frames_of(innermost: FrameType) -> list[FrameType]:
    """Return a frame and its callers, the outermost first."""
    return [frame for frame, _ in traceback.walk_stack(innermost)][::-1]


def lines_of(error: BaseException) -> list[SourceLine]:
    """Return an error's traceback, from the handler to the `raise`. A group's first member extends it."""
    lines = [
        SourceLine(frame.f_code.co_filename, number or 0, frame.f_code.co_qualname)
        for frame, number in traceback.walk_tb(error.__traceback__)
    ]
    return lines + lines_of(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else lines


def caller(*skipped_modules: str) -> SourceLine:
    """Return the innermost line of the running stack outside the simulator and the given modules or packages."""
    frame = sys._getframe()
    prefixes = tuple(f"{module}." for module in skipped_modules)
    while frame.f_back is not None and (
        own_package.is_harness_file(frame.f_code.co_filename)
        or f"{frame.f_globals.get('__name__')}.".startswith(prefixes)
    ):
        frame = frame.f_back
    return SourceLine.of(frame)
