"""Detects edits of source and settings files for `simharness watch`, using the `watchfiles` package.

The command iterates over `Edits` to wait for the next edit. While tests are running, it polls
`Edits.check`, which raises `EditedError` if their result would already be out of date.
"""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from simharness.support import own_package
from simharness.support.errors import UnavailableError

_SETTLE_MS: Final = 50
"""How long to wait for further changes: an editor writes a file in several steps."""
_IDLE_MS: Final = 50
"""How long the watcher waits before it says that nothing has changed."""
_SUFFIXES: Final = (".py", ".toml", ".env", ".sql", ".ini", ".cfg")
_ENV_FILE: Final = re.compile(r"\.env(\.(?!sw.$)[\w-]+)+")
"""Such as `.env.local`, but not the swap file of Vim."""
_OUTPUT_DIRECTORIES: Final = (".simharness", ".hypothesis", ".build", "build", "dist")
SCRATCH_PREFIX: Final = ".simharness-watch-"
"""The name prefix of temporary output directories. They are ignored, because they can lie inside a watched directory."""


def _is_source(path: str) -> bool:
    """Return whether a change to this file should trigger a run."""
    is_input = path.endswith(_SUFFIXES) or bool(_ENV_FILE.fullmatch(Path(path).name))
    return is_input and not any(part.startswith(SCRATCH_PREFIX) for part in Path(path).parts)


class EditedError(Exception):
    """The code has changed since the current run began."""


class Edits:
    """The stream of edits. Iteration yields once at the start, then the changed files of each edit.

    During a run, call `check` repeatedly. It reads from the same watcher, and keeps the changes
    that it sees in `_pending` for the next iteration, so that no edit is lost.
    """

    def __init__(self, file: str) -> None:
        self._target = Path(file).resolve()
        self._changes = _watch_files(_watched_directories(file))
        self._pending: set[Path] = set()

    def __iter__(self) -> Iterator[tuple[str, ...]]:
        # The watcher has started by its first result, so it sees an edit during the first run.
        for number, paths in enumerate(self._changes):
            changed = sorted({*self._pending, *paths})
            self._pending = set()
            if changed or number == 0:
                yield tuple(map(_short_path, changed))

    def check(self) -> None:
        """Wait briefly for an edit that should cancel the current run.

        Data files other than the target do not cancel it, because the run may have written them.

        Raises:
            EditedError: If Python code or the target has changed.
        """
        paths = next(self._changes, ())
        self._pending.update(paths)
        if any(path.suffix == ".py" or path == self._target for path in paths):
            raise EditedError


def _watch_files(directories: Sequence[Path]) -> Iterator[tuple[Path, ...]]:
    """Yield the source files that have changed, or an empty tuple after a short wait."""
    try:
        from watchfiles import DefaultFilter, watch  # noqa: PLC0415  # an extra
    except ImportError:
        raise UnavailableError(
            "watch needs watchfiles, which is not installed: pip install 'simharness[watch]' "
            "(in a clone: pip install -e '.[watch]')"
        ) from None
    is_kept = DefaultFilter(ignore_dirs=(*DefaultFilter.ignore_dirs, *_OUTPUT_DIRECTORIES))
    watcher = watch(
        *directories,
        watch_filter=None,  # with a filter, it would not yield while a run keeps writing other files
        debounce=_SETTLE_MS,
        step=_SETTLE_MS,
        rust_timeout=_IDLE_MS,
        yield_on_timeout=True,
    )
    for changed in watcher:
        yield tuple(sorted({Path(path) for change, path in changed if _is_source(path) and is_kept(change, path)}))


def _short_path(path: Path) -> str:
    """Return the path of a file below the working directory, else its name with its folder, since names can repeat."""
    cwd = Path.cwd()
    return str(path.relative_to(cwd)) if path.is_relative_to(cwd) else str(Path(path.parent.name, path.name))


def _watched_directories(file: str) -> tuple[Path, ...]:
    """Return the working directory, the target's directory and simharness's own, without nested ones."""
    target = Path(file).resolve()
    directories = {Path.cwd(), target if target.is_dir() else target.parent, Path(own_package.PACKAGE).resolve()}
    return tuple(
        sorted(directory for directory in directories if not any(other in directory.parents for other in directories))
    )
