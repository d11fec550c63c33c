"""A real directory with the interface of a simulated disk, so that the same code runs on both.

Only live runs use it. It needs POSIX, for hard links and for `fsync` on a directory.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from simharness.simulator.disk.interface import NameTakenError, NoSuchNameError, check_name


class RealDisk:
    """A `Disk` backed by a directory. `epoch` is always 0, because this object cannot outlive a power loss.

    Args:
        directory: The directory of the files. It is created if it is missing, and must hold no other
            files.
    """

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory

    @property
    def epoch(self) -> int:
        """Always 0."""
        return 0

    def list(self) -> tuple[str, ...]:
        """Return every name, sorted."""
        return tuple(sorted(path.name for path in self._directory.iterdir()))

    def read(self, name: str) -> bytes:
        """Return the content of a file."""
        with _translate_errors():
            return self._path(name).read_bytes()

    def write(self, name: str, data: bytes, *, append: bool = False) -> None:
        """Replace the content of a file in place, or add to its end."""
        with self._path(name).open("ab" if append else "wb") as file:
            file.write(data)

    def sync(self, name: str) -> None:
        """Flush a file's contents to the device."""
        with _translate_errors(), self._path(name).open("rb") as file:
            os.fsync(file.fileno())

    def sync_dir(self) -> None:
        """Flush the directory entries to the device."""
        descriptor = os.open(self._directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def link(self, name: str, new: str) -> None:
        """Give a file a second name, unless it is taken."""
        old_path = self._path(name)
        new_path = self._path(new)
        with _translate_errors():
            new_path.hardlink_to(old_path)

    def rename(self, name: str, new: str) -> None:
        """Rename a file and replace any file with the new name.

        Nothing happens if both names mean the same file.
        """
        old_path = self._path(name)
        new_path = self._path(new)
        with _translate_errors():
            old_path.replace(new_path)

    def unlink(self, name: str) -> None:
        """Remove a name."""
        with _translate_errors():
            self._path(name).unlink()

    def _path(self, name: str) -> Path:
        check_name(name)
        return self._directory.joinpath(name)


@contextmanager
def _translate_errors() -> Iterator[None]:
    """Raise the same errors as a simulated disk for a file that is missing or already exists."""
    try:
        yield
    except FileNotFoundError as error:
        raise NoSuchNameError(f"{error.filename} does not exist") from error
    except FileExistsError as error:
        raise NameTakenError(f"{error.filename2 or error.filename} exists") from error
