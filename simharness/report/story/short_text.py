"""Shortens strings, line lists and Python tracebacks, so that a failure report fits one screen.

The screen width is fixed, so a CI log shows the same text as a terminal. A "row" is a line on that
screen: a line of text that is longer than `COLUMNS` wraps and takes several rows.
"""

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
"""Matches a traceback frame with its source lines, or else any single line, for which `file` is None.

The `|` in the indentation occurs in exception groups.
"""
_LIBRARY_CAUSE: Final = re.compile(
    r"(?m)^( *)Traceback .*\n\1  \.\.\. .*\n(?:\1\S.*\n)+\s*The above exception was the direct cause .*\n *\n"
)
"""Matches a chained traceback that `without_library_frames` has collapsed to a single `...` line."""
_MARKERS: Final = re.compile(r"^[ |]*[~^]+\n", re.MULTILINE)
"""Matches the `~~~^^^` line with which Python underlines an expression."""


def height(lines: Iterable[str]) -> int:
    """Return how many rows of the screen these lines take once they wrap."""
    return sum(max(1, (len(line) + COLUMNS - 1) // COLUMNS) for line in lines)


def cut(text: str, width: int, head: int = 0) -> str:
    """Shorten a string to `width` by replacing its middle with `...`.

    The end is kept because it often holds a `WHERE` clause or the outcome of a request. The first
    `head` characters take precedence over the end, as far as they fit.
    """
    if len(text) <= width:
        return text
    available = width - len("...")
    half = max(available // 2, 1)
    head_length = max(half, min(head, available))
    tail_length = 2 * half - head_length
    return f"{text[:head_length]}...{text[len(text) - tail_length :]}"


def clipped(lines: Sequence[str], rows: int) -> list[str]:
    """Fit lines into `rows` rows, first by cutting very long lines and then by dropping the middle lines."""
    if height(lines) <= rows:
        return [*lines]
    kept = [cut(line, 2 * COLUMNS) for line in lines]
    if height(kept) <= rows:
        return kept
    del kept[rows:-rows]  # these can never fit, and the loop below takes quadratic time
    while kept and height(kept) >= rows:  # leave one row for the note
        del kept[(len(kept) - 1) // 2]
    head = kept[: len(kept) // 2]
    tail = kept[len(head) :]
    dropped = lines[len(head) : len(lines) - len(tail)]
    note = f"    ... {len(dropped)} more lines"
    if tail and (title := _title_of(tail[0], dropped)):
        note += f"; {title.strip()}"  # otherwise the lines after the gap seem to belong to the title before it
    return [*head, cut(note, COLUMNS), *tail]


def _title_of(line: str, earlier: Sequence[str]) -> str:
    """Return the nearest earlier line with less indentation if it ends with a colon, or else an empty string."""
    for other in reversed(earlier):
        if other.strip() and _indentation(other) < _indentation(line):
            return other if other.endswith(":") else ""
    return ""


def _indentation(line: str) -> int:
    return len(line) - len(line.lstrip())


def short_tracebacks(lines: Sequence[str], rows: int) -> list[str]:
    """Fit tracebacks into `rows` rows.

    A chained cause with only library frames is dropped first, since the error that wraps it says more.
    """
    kept = without_library_frames(lines)
    if height(kept) > rows:
        kept = _LIBRARY_CAUSE.sub("", "\n".join(kept)).split("\n")
    return clipped(kept, rows)


def without_library_frames(lines: Iterable[str]) -> list[str]:
    """Replace consecutive frames of libraries with one line, in all the tracebacks among these lines."""
    parts = [*_FRAME_OR_LINE.finditer("".join(f"{line}\n" for line in lines))]
    innermost_frames = [part for part, following in pairwise(parts) if part["file"] and not following["file"]]
    text = ""
    for is_library, group in groupby(parts, lambda part: bool(part["file"]) and _is_library(part["file"])):
        consecutive = list(group)
        if is_library:
            text += _summarise_frames(consecutive, ends_traceback=consecutive[-1] in innermost_frames)
        else:
            for part in consecutive:
                text += _MARKERS.sub("", part.group()) if part["file"] else part.group()
    return text.split("\n")[:-1]


def _summarise_frames(frames: Sequence[re.Match[str]], *, ends_traceback: bool) -> str:
    last = frames[-1]
    count = "1 library frame" if len(frames) == 1 else f"{len(frames)} library frames, the last"
    summary = f"{last['indent']}... {count} at {last['file']}:{last['line']}"
    if ends_traceback and (callers := _callers(frames)):
        summary += f", via {', '.join(callers)}"
    return summary + "\n"


def _callers(frames: Sequence[re.Match[str]]) -> list[str]:
    """Return the innermost `file:line` of each other third-party package that led to the last frame.

    The application under test may be one of these packages, if it is installed like a library.
    """
    seen_packages = {_package_of(frames[-1]["file"])}
    callers = []
    for frame in reversed(frames):
        package = _package_of(frame["file"])
        is_third_party = package.isidentifier() and package not in sys.stdlib_module_names
        if is_third_party and package not in seen_packages:
            seen_packages.add(package)
            callers.append(f"{frame['file']}:{frame['line']}")
    return callers[:_MAX_CALLERS]


def _package_of(file: str) -> str:
    return re.split(r"[/.]", installed_module(file) or file)[0]


def _is_library(file: str) -> bool:
    """Return whether a file is known to belong to a library. Recorded paths are relative to `sys.path`."""
    for folder in (".", *sys.path):
        path = Path(folder, file)
        if os.path.isfile(path):  # noqa: PTH113  # `Path.is_file` raises for a very long name
            is_standard = installed_module(str(path)) is None and path.is_relative_to(Path(os.__file__).parent)
            return is_standard or is_library_file(str(path))
    return file.startswith("<frozen ")
