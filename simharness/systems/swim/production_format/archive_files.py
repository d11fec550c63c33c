"""The files of an archive of production's collector. A packed archive is never extracted to disk.

A packed archive holds at most 1 GiB of unpacked data. It is kept in memory, with each file compressed. A file has at most 64 MiB.
Paths that lead out of the archive, links and special files are refused.
"""

import gzip
import tarfile
import zlib
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn, Self, TypeVar

import msgspec

from simharness.simulator.bundle.files import MAX_FILE_BYTES, fault_of, read_regular, structured_io
from simharness.support import canonical_json
from simharness.support.errors import InputError

MANIFEST: Final = "MANIFEST.json"
BOOT: Final = "boot.json"
FINALIZE: Final = "finalize.json"
EVENTS: Final = "events"
SNAPSHOTS: Final = "snapshots"
EXACT: Final = "exact"
"""Directory for data that production's format has no field for. Production ignores it.

It has one file for each file in `events/`, and one for all snapshots.
"""
EXACT_SNAPSHOTS: Final = "snapshots.json"

LONGEST_ARCHIVE: Final = 2**30
"""Maximum size of an unpacked archive, in bytes."""
MAX_FILES: Final = 1_000_000

_T = TypeVar("_T")
_Top = TypeVar("_Top", str, Path)
_WRONG_TYPE: Final = "neither a directory nor a regular file"
_LONGEST_HEADERS: Final = 2**20
"""Maximum number of header bytes before the content of a file: its names, its attributes, the map of a sparse file."""
_FASTEST: Final = 1
_BROKEN: Final = (tarfile.TarError, EOFError, zlib.error, gzip.BadGzipFile, ValueError, OverflowError)


class ArchiveFiles:
    """The files below the top directory of a run.

    Args:
        top: The start of every path, as errors show it.
        files: How to read each file, by sorted path.
    """

    def __init__(self, top: str, files: Mapping[str, Callable[[], bytes]]) -> None:
        self._top, self._files = top, files
        self.paths: Collection[str] = files.keys()

    def read_json(self, path: str) -> Any:
        """Return the JSON value of a file.

        Raises:
            InputError: If the file is missing or not JSON.
        """
        if path not in self._files:
            self.refuse(path, "(root)", "missing")
        try:
            return canonical_json.parse(self._files[path]())
        except ValueError as error:
            self.refuse(path, "(root)", f"not JSON: {error}")

    def read_typed(self, path: str, form: type[_T]) -> _T:
        """Read a file as a value of the type `form`.

        Raises:
            InputError: If the file is missing or not JSON, or does not match the type.
        """
        return self.typed(path, self.read_json(path), form)

    def typed(self, path: str, value: Any, form: type[_T]) -> _T:
        """Convert plain data of a file to the type `form`.

        Raises:
            InputError: If it does not match.
        """
        try:
            return msgspec.convert(value, form)
        except msgspec.ValidationError as error:
            self.refuse(path, *fault_of(error))

    def refuse(self, path: str, field: str, rule: str) -> NoReturn:
        """Report an error in one of the files.

        Raises:
            InputError: Always.
        """
        raise InputError(file=f"{self._top}{path}", field=field, rule=rule)


def unpacked(directory: Path) -> ArchiveFiles:
    """Return the files of an unpacked archive: a directory with a run's manifest, or whose only subdirectory has it."""
    with structured_io(directory):
        subdirectories = [path for path in sorted(directory.iterdir()) if path.is_dir() and not path.is_symlink()]
        # Compare the exact spelling, also on systems that ignore case.
        tops = [
            top for top in (directory, *subdirectories) if MANIFEST in [path.name for path in sorted(top.iterdir())]
        ]
        root = _the_only_top(tops, directory)
        files = {}
        for path in sorted(root.rglob("*")):
            if path.is_symlink() or not (path.is_dir() or path.is_file()):
                raise InputError(file=str(path), field="(type)", rule=_WRONG_TYPE)
            if path.is_file():
                files[path.relative_to(root).as_posix()] = partial(_read, path)
    return ArchiveFiles(f"{root}/", files)


def _read(file: Path) -> bytes:
    with structured_io(file):
        return read_regular(file)


def packed(archive: Path) -> ArchiveFiles:
    """Return the files of a gzip tar archive with one top directory."""
    files = _compressed_files(archive)
    tops = [
        path.removesuffix(MANIFEST) for path in files if path.count("/") <= 1 and path.rpartition("/")[2] == MANIFEST
    ]
    top = _the_only_top(tops, archive)
    inside = sorted(path for path in files if path.startswith(top))
    return ArchiveFiles(
        f"{archive}:", {path.removeprefix(top): partial(zlib.decompress, files[path]) for path in inside}
    )


def _the_only_top(tops: list[_Top], where: Path) -> _Top:
    if len(tops) != 1:
        amount = "no" if not tops else "more than one"
        raise InputError(file=str(where), field=MANIFEST, rule=f"{amount} top directory holds {MANIFEST}")
    return tops[0]


class _Header(tarfile.TarInfo):
    """A tar header. A broken or missing header is an error here, whereas `tarfile` treats it as the end of the archive."""

    @classmethod
    def fromtarfile(cls, archive: tarfile.TarFile) -> Self:
        """Read one header.

        Raises:
            ReadError: If it is not a header.
            EOFHeaderError: If the archive ends here with a regular end marker.
        """
        try:
            return super().fromtarfile(archive)
        except tarfile.EOFHeaderError:  # type: ignore[attr-defined]  # a block of zeros; the stubs leave it out
            raise
        except tarfile.HeaderError as error:
            raise tarfile.ReadError(str(error)) from None


class _Bounded:
    """Limits reads from a stream: to the maximum size of an archive in total, and to `allowance` bytes until that is set again."""

    def __init__(self, stream: gzip.GzipFile, archive: Path) -> None:
        self._stream, self._archive, self._left = stream, archive, LONGEST_ARCHIVE
        self.allowance = _LONGEST_HEADERS

    def read(self, size: int) -> bytes:
        """Read up to `size` bytes."""
        data = self._stream.read(size)
        self._left -= len(data)
        self.allowance -= len(data)
        if self._left < 0:
            raise _too_large(self._archive)
        if self.allowance < 0:
            raise InputError(file=str(self._archive), field="(headers)", rule=f"longer than {_LONGEST_HEADERS} bytes")
        return data


def _compressed_files(archive: Path) -> dict[str, bytes]:
    """Return the regular files of an archive by path. Each one is compressed, to save memory.

    Raises:
        InputError: If it is not a gzip tar, if it is cut short, or if it contains an entry that no archive of a run contains.
    """
    files: dict[str, bytes] = {}
    size = 0
    with _structured(archive), gzip.open(archive) as zipped:
        assert isinstance(zipped, gzip.GzipFile)
        bounded = _Bounded(zipped, archive)
        with tarfile.open(fileobj=bounded, mode="r|", tarinfo=_Header) as tar:  # type: ignore[call-overload]  # only read() is used
            while (member := tar.next()) is not None:
                tar.members.clear()  # `tarfile` would keep all headers in memory
                path = _checked_name(member, archive)
                size += member.size
                if size > LONGEST_ARCHIVE:
                    raise _too_large(archive)
                if not member.isdir():
                    if path in files:
                        raise _refused(archive, member.name, "(name)", "stands in the archive twice")
                    if len(files) == MAX_FILES:
                        rule = f"more than {MAX_FILES} files in one archive"
                        raise InputError(file=str(archive), field="(files)", rule=rule)
                    bounded.allowance = LONGEST_ARCHIVE
                    content = tar.extractfile(member)
                    assert content is not None, "a regular file has content"
                    files[path] = zlib.compress(content.read(), _FASTEST)
                bounded.allowance = _LONGEST_HEADERS
        bounded.allowance = LONGEST_ARCHIVE
        while bounded.read(1 << 20):  # read to the end, because the checksum is there
            pass
    return files


def _checked_name(member: tarfile.TarInfo, archive: Path) -> str:
    parts = member.name.split("/")
    if not all(map(str.isprintable, parts)):
        raise _refused(archive, repr(member.name), "(name)", "a name is printable text")
    if member.name.startswith("/") or "\\" in member.name or ".." in parts:
        raise _refused(archive, member.name, "(name)", "leads out of the archive")
    if not (member.isdir() or member.isreg()):
        raise _refused(archive, member.name, "(type)", _WRONG_TYPE)
    if member.size > MAX_FILE_BYTES:
        raise _refused(archive, member.name, "(size)", f"longer than {MAX_FILE_BYTES} bytes")
    return "/".join(part for part in parts if part not in ("", "."))


@contextmanager
def _structured(archive: Path) -> Iterator[None]:
    with structured_io(archive):
        try:
            yield
        except _BROKEN as error:
            text = f"{error}" if f"{error}".isprintable() and f"{error}" else type(error).__name__
            raise InputError(file=str(archive), field="(root)", rule=f"not a whole gzip tar: {text}") from None


def _refused(archive: Path, member: str, field: str, rule: str) -> InputError:
    return InputError(file=f"{archive}:{member}", field=field, rule=rule)


def _too_large(archive: Path) -> InputError:
    rule = f"longer than {LONGEST_ARCHIVE} bytes; unpack it and name the directory"
    return InputError(file=str(archive), field="(size)", rule=rule)
