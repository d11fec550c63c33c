"""The files of one run: a private view of the user's project, with an empty checkpoint directory.

The view mirrors the whole file system, so that a path such as `../data` works. It has copies of the
directories on the way to the project, and of the project's first few hundred small entries. Everything
else is a symbolic link, so a large dataset costs nothing. Just before the script changes something
behind a link, `admit` replaces the link with a copy. It refuses any change that would still reach a real file.
"""

import os
import shutil
from collections import deque
from collections.abc import Sequence
from pathlib import Path, PurePath
from typing import Final

from simharness.processes.containment.confinement import LIBC, NUMBERS
from simharness.processes.containment.write_access import Change, WriteAccess
from simharness.support.errors import OutsideError
from simharness.systems.training.pytorch.runner.file_calls import FileCall

_CACHE_VARIABLES: Final = ("XDG_CACHE_HOME", "HF_HOME", "TORCH_HOME", "TORCHINDUCTOR_CACHE_DIR")
_ALWAYS_WRITABLE: Final = ("~/.cache", "/dev/shm", "/dev/tty", "/proc")  # noqa: S108  # loader workers share memory there
_MAX_EAGER_COPIES: Final = 300
_MAX_EAGER_BYTES: Final = 1 << 18
_AT_FDCWD: Final = -100
_RENAME_EXCHANGE: Final = 2


class ForbiddenChangeError(Exception):
    """The script is about to change the real file in `args[0]`."""


class Workspace:
    """Lays out a run in the empty directory `root`.

    Args:
        root: Its path has no symbolic links.
        project: The job's real directory.
        checkpoints: As in `Job`.
        writable: Real paths that the script may change.
        env: The script's variables, which may name cache directories.
    """

    def __init__(
        self, root: Path, project: Path, checkpoints: str | None, writable: Sequence[str], env: dict[str, str]
    ) -> None:
        self._root = root
        self._files = root / "files"
        self._view = self._files / "view"
        self.project = self._view / project.relative_to("/")
        self.temporary = root / "tmp"
        """The script's TMPDIR."""
        self._files.mkdir()
        self.temporary.mkdir()
        _link_entries(Path("/"), self._view)
        self.copy(project)

        self.working_directory = self.project
        self.checkpoints = self._files / "checkpoints"
        self._own_checkpoints: Path | None = None
        if checkpoints is not None and PurePath(checkpoints).parts:
            self._own_checkpoints = project.joinpath(checkpoints).resolve()
            self.checkpoints = self.project / checkpoints
            self.copy(project.joinpath(checkpoints).parent)
            self.checkpoints.unlink(missing_ok=True)  # the link to the user's own checkpoints
        elif checkpoints is not None:
            self.working_directory = self.checkpoints
        self.checkpoints.mkdir(parents=True)
        self._copy_nearest_entries(project)

        def real(path: str) -> Path:
            return project.joinpath(Path(path).expanduser()).resolve()

        caches = [
            real(path) for path in (*_ALWAYS_WRITABLE, *(env[name] for name in _CACHE_VARIABLES if env.get(name)))
        ]
        allowed = [*map(real, writable), *(cache for cache in caches if not project.is_relative_to(cache))]
        self._writable = tuple(map(str, allowed))

    def copy(self, real_path: Path) -> None:
        """Replace the links on the way to a real file with copies. The entries of a copied directory are links again.

        Raises:
            OutsideError: If the file system of the temporary directory cannot do that.
        """
        for real in (*reversed(real_path.parents), real_path):
            link = self._view / real.relative_to("/")
            if not (link.is_symlink() and link.readlink() == real and (real.is_dir() or real.is_file())):
                continue
            copy = self._root / "copy"
            if real.is_dir():
                _link_entries(real, copy)
            else:
                shutil.copy2(real, copy)
            # Another rank may be reading there, so the name must never be missing.
            paths = (_AT_FDCWD, bytes(copy), _AT_FDCWD, bytes(link))
            if LIBC.syscall(NUMBERS["renameat2"], *paths, _RENAME_EXCHANGE) != 0:
                raise OutsideError(f"cannot exchange two names in {self._root}. Set TMPDIR to a local file system")
            copy.unlink()

    def _copy_nearest_entries(self, project: Path) -> None:
        """Copy the top of the project, since code such as `Path.resolve`, `rglob` and `rmtree` treats links differently."""
        pending = deque([project])
        copied = 0
        while pending and copied < _MAX_EAGER_COPIES:
            real = pending.popleft()
            entries = sorted(self._view.joinpath(real.relative_to("/")).iterdir())
            # The checkpoint directory is no link.
            for entry in [real / link.name for link in entries if link.is_symlink()][: _MAX_EAGER_COPIES - copied]:
                if _is_worth_copying(entry) and not self._root.is_relative_to(entry):
                    self.copy(entry)
                    copied += 1
            pending += [real / entry.name for entry in entries if entry.is_dir() and not entry.is_symlink()]

    def admit(self, call: FileCall) -> Path | None:
        """Prepare for a call. Return the file of the run that it changes, or None for others, such as a temporary file.

        Raises:
            ForbiddenChangeError: If the call must not run.
        """
        targets = [self._admit_path(call.thread, path, change) for path, change in call.paths]
        changed = str(targets[-1]) if targets else call.open_file  # a rename is named after its new path
        # Most calls are writes of gloo to its sockets, and one of its threads spins until we answer.
        return Path(changed) if changed.startswith(f"{self._files}/") else None

    def _admit_path(self, thread: int, path: str, change: Change) -> Path:
        access = WriteAccess(thread, (str(self._root), *self._writable))
        follow = change is Change.CONTENT

        def is_forbidden(target: Path) -> bool:
            own = self._own_checkpoints
            if own and (target.is_relative_to(own) or (change is Change.ENTRY and own.is_relative_to(target))):
                return True
            if change is Change.NEW_DIRECTORY and any(Path(real).is_relative_to(target) for real in self._writable):
                return False  # a new machine has no `~/.cache` yet
            return bool(access.objection_to_resolved(str(target), change))

        target = Path(access.resolve(path, follow=follow))
        # An absolute path does not lead through the view, so a copy would not help.
        is_in_view = path.startswith(("/proc/", f"{self._view}/"))
        if is_in_view and is_forbidden(target):
            self.copy(target)
            target = Path(access.resolve(path, follow=follow))
        if is_forbidden(target):
            raise ForbiddenChangeError(target)
        return target

    def shown(self, path: Path) -> str:
        """Return a path of the run as the script would name it."""
        return os.path.relpath(path, self.working_directory)

    def with_short_paths(self, text: str) -> str:
        """Remove the temporary directory from the paths in a text, since it is gone when the user reads that."""
        return text.replace(f"{self.project}/", "").replace(f"{self.working_directory}/", "")


def _is_worth_copying(path: Path) -> bool:
    if path.name.startswith((".", "__pycache__")) or path.is_symlink() or not os.access(path, os.R_OK):
        return False
    if path.is_dir():
        return not path.joinpath("pyvenv.cfg").exists() and len(os.listdir(path)) <= _MAX_EAGER_COPIES  # noqa: PTH208  # only counts
    return path.stat().st_size <= _MAX_EAGER_BYTES


def _link_entries(real: Path, view: Path) -> None:
    view.mkdir()
    for entry in sorted(real.iterdir()):
        view.joinpath(entry.name).symlink_to(entry)
