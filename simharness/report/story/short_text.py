"""Shortens the parts of a report, so that it fits one screen. The size is fixed, so a log has the same text as a terminal."""

import os
import re
import sys
from collections.abc import Iterable, Sequence
from itertools import groupby, pairwise
from pathlib import Path
from typing import Final

from simharness.support.project import installed_module, is_library_file

COLUMNS: Final = 100
_MAX_CALLERS: Final = 3
_FRAME_OR_LINE: Final = re.compile(
    r'(?P<indent>[ |]*)File "(?P<file>.+)", line (?P<line>\d+), in .*\n(?:(?P=indent)  .*\n)*|.*\n'
)
_LIBRARY_CAUSE: Final = re.compile(
    r"(?m)^( *)Traceback .*\n\1  \.\.\. .*\n(?:\1\S.*\n)+\s*The above exception was the direct cause .*\n *\n"
)
_MARKERS: Final = re.compile(r"^[ |]*[~^]+\n", re.MULTILINE)


def height(lines: Iterable[str]) -> int:
    """Return how many rows of the screen these lines take once they wrap."""
    return sum(max(1, -(-len(line) // COLUMNS)) for line in lines)


def cut(text: str, width: int, head: int = 0) -> str:
    """Leave out the middle of a long text. The end has the condition of a statement, or the outcome of a request.

    The first `head` characters stay, as far as they fit.
    """
    half = max(width - 3, 2) // 2
    head = max(half, min(head, width - 3))
    return text if len(text) <= width else f"{text[:head]}...{text[len(text) + head - 2 * half :]}"


def clipped(lines: Sequence[str], rows: int) -> list[str]:
    """Fit lines into so many rows: cut the very long ones, then leave out those in the middle."""
    if height(lines) <= rows:
        return [*lines]
    kept = [cut(line, 2 * COLUMNS) for line in lines]
    if height(kept) <= rows:
        return kept
    kept[rows:-rows] = []
    while kept and height(kept) >= rows:
        del kept[(len(kept) - 1) // 2]
    kept.insert(len(kept) // 2, f"    ... {len(lines) - len(kept)} more lines")
    return kept


def short_tracebacks(lines: Sequence[str], rows: int) -> list[str]:
    """Fit tracebacks into so many rows. A cause that has only library frames goes first: the error that wraps it says more."""
    kept = without_library_frames(lines)
    if height(kept) > rows:
        kept = _LIBRARY_CAUSE.sub("", "\n".join(kept)).split("\n")
    return clipped(kept, rows)


def without_library_frames(lines: Iterable[str]) -> list[str]:
    """Replace consecutive frames of libraries with one line, in all the tracebacks among these lines."""
    parts = [*_FRAME_OR_LINE.finditer("".join(f"{line}\n" for line in lines))]
    innermost = [part for part, following in pairwise(parts) if part["file"] and not following["file"]]
    text = ""
    for is_library, group in groupby(parts, lambda part: bool(part["file"]) and _is_library(part["file"])):
        *others, last = found = [*group]
        if is_library:
            count = f"{len(found)} library frames, the last" if others else "1 library frame"
            callers = ", ".join(_callers(found)) if last in innermost else ""
            text += f"{last['indent']}... {count} at {last['file']}:{last['line']}{callers and f', via {callers}'}\n"
        else:
            text += "".join(_MARKERS.sub("", part[0]) if part["file"] else part[0] for part in found)
    return text.split("\n")[:-1]


def _callers(frames: Sequence[re.Match[str]]) -> list[str]:
    """Return the innermost line of each package that led to the last frame. The application may be one of them."""
    places: dict[str, str] = {}
    for frame in reversed(frames):
        package = re.split(r"[/.]", installed_module(frame["file"]) or frame["file"])[0]
        if not places or (package.isidentifier() and package not in sys.stdlib_module_names):
            places.setdefault(package, f"{frame['file']}:{frame['line']}")
    return [*places.values()][1 : 1 + _MAX_CALLERS]


def _is_library(file: str) -> bool:
    """Tell whether a frame is known to be a library's. Events have paths relative to the module search path."""
    for folder in (".", *sys.path):
        if os.path.isfile(path := Path(folder, file)):  # noqa: PTH113  # `Path.is_file` raises for a very long name
            is_standard = installed_module(str(path)) is None and path.is_relative_to(Path(os.__file__).parent)
            return is_standard or is_library_file(str(path))
    return file.startswith("<frozen ")
