"""The files of one run: a private view of the user's project, with an empty checkpoint directory.

The view begins as a directory of symbolic links to the project's entries, so its cost does not grow
with the project. Just before the script changes something behind a link, `admit` replaces the link
with a copy. It refuses any change that would still reach a real file of the user.
"""

import os
import shutil
from collections.abc import Sequence
from pathlib import Path, PurePath
from typing import Final

from simharness.processes.containment.confinement import LIBC, NUMBERS
from simharness.processes.containment.write_access import Change, WriteAccess
from simharness.systems.training.pytorch.runner.file_calls import FileCall

_CACHE_VARIABLES: Final = ("XDG_CACHE_HOME", "HF_HOME", "TORCH_HOME", "TORCHINDUCTOR_CACHE_DIR")
_ALWAYS_WRITABLE: Final = ("~/.cache", "/dev/shm", "/dev/tty", "/proc")  # noqa: S108  # loader workers share memory there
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
        self._real_project = project
        self._files = root / "files"
        self.project = self._files / "project"
        self.temporary = root / "tmp"
        """The script's TMPDIR."""
        self._files.mkdir()
        self.temporary.mkdir()
        _link_entries(project, self.project)

        self.working_directory = self.project
        self.checkpoints = self._files / "checkpoints"
        if checkpoints is not None and PurePath(checkpoints).parts:
            self.checkpoints = self.project / checkpoints
            self.copy(PurePath(checkpoints).parent)
            self.checkpoints.unlink(missing_ok=True)  # the link to the user's own checkpoints
        elif checkpoints is not None:
            self.working_directory = self.checkpoints
        self.checkpoints.mkdir(parents=True)

        caches = [env[name] for name in _CACHE_VARIABLES if env.get(name)]
        self._writable = tuple(
            str(project.joinpath(Path(path).expanduser()).resolve()) for path in (*writable, *caches, *_ALWAYS_WRITABLE)
        )
        self._own_checkpoints = None if checkpoints is None else project.joinpath(checkpoints).resolve()

    def copy(self, relative: PurePath) -> None:
        """Replace the links on a path in the project with copies. The entries of a copied directory are links again."""
        link = self.project
        real = self._real_project
        for name in relative.parts:
            link /= name
            real /= name
            if not (link.is_symlink() and link.readlink() == real and real.exists()):
                continue
            copy = self._root / "copy"
            if real.is_dir():
                _link_entries(real, copy)
            else:
                shutil.copy2(real, copy)
            # Another rank may be reading there, so the name must never be missing.
            paths = (_AT_FDCWD, bytes(copy), _AT_FDCWD, bytes(link))
            if LIBC.syscall(NUMBERS["renameat2"], *paths, _RENAME_EXCHANGE) != 0:
                raise ForbiddenChangeError(real)
            copy.unlink()

    def admit(self, call: FileCall) -> Path | None:
        """Prepare for a call. Return the file of the run that it changes, or None for others, such as a temporary file.

        Raises:
            ForbiddenChangeError: If the call must not run.
        """
        targets = [self._admit_path(call.thread, path, change) for path, change in call.paths]
        changed = targets[-1] if targets else Path(call.open_file)  # a rename is named after its new path
        return changed if changed.is_relative_to(self._files) else None

    def _admit_path(self, thread: int, path: str, change: Change) -> Path:
        access = WriteAccess(thread, (str(self._root), *self._writable))
        follow = change is Change.CONTENT
        target = Path(access.resolve(path, follow=follow))
        if target.is_relative_to(self._real_project) and access.objection_to_resolved(str(target), change):
            self.copy(target.relative_to(self._real_project))
            target = Path(access.resolve(path, follow=follow))
        is_users_checkpoint = self._own_checkpoints is not None and target.is_relative_to(self._own_checkpoints)
        if (is_users_checkpoint and not target.is_relative_to(self._root)) or access.objection_to_resolved(
            str(target), change
        ):
            raise ForbiddenChangeError(target)
        return target

    def shown(self, path: Path) -> str:
        """Return a path of the run as the script would name it."""
        return os.path.relpath(path, self.working_directory)

    def with_short_paths(self, text: str) -> str:
        """Remove the temporary directory from the paths in a text, since it is gone when the user reads that."""
        return text.replace(f"{self.project}/", "").replace(f"{self.working_directory}/", "")


def _link_entries(real: Path, view: Path) -> None:
    view.mkdir()
    for entry in sorted(real.iterdir()):
        view.joinpath(entry.name).symlink_to(entry)
