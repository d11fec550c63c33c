"""Guess which of a peer's files are logs, and read their ends for the report of a failed start."""

import re
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

_LOG_PATH: Final = re.compile(r"\.(log|err|out)$|/(logs?|logfile)(/|$)")
_TIME_OF_DAY: Final = re.compile(r"\d\d:\d\d:\d\d")
_TAIL_BYTES: Final = 4_096
_MAX_FILES: Final = 2
_MAX_LINES: Final = 8


def log_ends(files: Iterable[tuple[str, Path]]) -> dict[str, list[str]]:
    """Return the last lines of the first few logs. Each file has the path that the peer sees, and its real path.

    A text file counts if it is named like a log, or else if its last line has a time of day.
    """
    ends = {path: lines for path, real in files if (lines := _last_lines(real))}
    logs = [path for path in ends if _LOG_PATH.search(path)]
    logs += [path for path, lines in ends.items() if path not in logs and _TIME_OF_DAY.search(lines[-1])]
    return {path: ends[path] for path in logs[:_MAX_FILES]}


def _last_lines(file: Path) -> list[str]:
    """Return nothing for a binary file, such as a write-ahead log."""
    status = file.lstat()
    if stat.S_ISREG(status.st_mode):
        with suppress(PermissionError), file.open("rb") as stream:
            stream.seek(max(0, status.st_size - _TAIL_BYTES))
            tail = stream.read()
            if b"\0" not in tail:
                return [line for line in tail.decode(errors="replace").splitlines() if line.strip()][-_MAX_LINES:]
    return []
