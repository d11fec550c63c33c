"""Give safe access to the files of a run archive from the real SWIM deployment ("production").

`packed` opens a `.tar.gz` file and `unpacked` opens a directory. Both return an `ArchiveFiles`, whose
paths are relative to the *top directory*, the one that contains the manifest:

    MANIFEST.json
    <node>/boot.json, finalize.json, events/, snapshots/, exact/

Archives are untrusted input. A packed archive is never extracted to disk, but is kept in memory with
each file compressed. Sizes are limited, and links, special files and escaping paths are refused.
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

from simharness.simulator.bundle.files import MAX_FILE_BYTES, parse_validation_error, read_regular, structured_io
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
_MAX_HEADER_BYTES: Final = 2**20
"""Maximum number of header bytes before the content of a file: its names, its attributes, the map of a sparse file."""
_FASTEST_COMPRESSION: Final = 1
_CHUNK_BYTES: Final = 2**20
_CORRUPTION_ERRORS: Final = (tarfile.TarError, EOFError, zlib.error, gzip.BadGzipFile, ValueError, OverflowError)


class ArchiveFiles:
    """The files below the top directory of a run.

    Args:
        error_prefix: Prepended to paths in error messages.
        files: A function that reads each file, keyed by path in sorted order.
    """

    def __init__(self, error_prefix: str, files: Mapping[str, Callable[[], bytes]]) -> None:
        self._error_prefix = error_prefix
        self._files = files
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

    def read_typed(self, path: str, schema: type[_T]) -> _T:
        """Read a JSON file as a value of the type `schema`.

        Raises:
            InputError: If the file is missing or not JSON, or does not match the type.
        """
        return self.typed(path, self.read_json(path), schema)

    def typed(self, path: str, value: Any, schema: type[_T]) -> _T:
        """Convert `value`, which was read from `path`, to the type `schema`.

        Raises:
            InputError: If it does not match.
        """
        try:
            return msgspec.convert(value, schema)
        except msgspec.ValidationError as error:
            self.refuse(path, *parse_validation_error(error))

    def refuse(self, path: str, field: str, rule: str) -> NoReturn:
        """Report an error in one of the files.

        Raises:
            InputError: Always.
        """
        raise InputError(file=f"{self._error_prefix}{path}", field=field, rule=rule)


def unpacked(directory: Path) -> ArchiveFiles:
    """Open an unpacked archive, given its top directory or the parent of that directory."""
    with structured_io(directory):
        subdirectories = [path for path in sorted(directory.iterdir()) if path.is_dir() and not path.is_symlink()]
        tops = [top for top in (directory, *subdirectories) if _has_manifest(top)]
        root = _require_single_top(tops, directory)
        files = {}
        for path in sorted(root.rglob("*")):
            if path.is_symlink() or not (path.is_dir() or path.is_file()):
                raise InputError(file=str(path), field="(type)", rule=_WRONG_TYPE)
            if path.is_file():
                files[path.relative_to(root).as_posix()] = partial(_read, path)
    return ArchiveFiles(f"{root}/", files)


def _has_manifest(directory: Path) -> bool:
    # On a case-insensitive file system, `exists` would also match a bundle's `manifest.json`.
    return MANIFEST in sorted(path.name for path in directory.iterdir())


def _read(file: Path) -> bytes:
    with structured_io(file):
        return read_regular(file)


def packed(archive: Path) -> ArchiveFiles:
    """Return the files of a gzip tar archive with one top directory."""
    files = _load_members(archive)
    tops = [
        path.removesuffix(MANIFEST) for path in files if path.count("/") <= 1 and path.rpartition("/")[2] == MANIFEST
    ]
    top = _require_single_top(tops, archive)
    inside = sorted(path for path in files if path.startswith(top))
    return ArchiveFiles(
        f"{archive}:", {path.removeprefix(top): partial(zlib.decompress, files[path]) for path in inside}
    )


def _require_single_top(tops: list[_Top], where: Path) -> _Top:
    if len(tops) != 1:
        amount = "no" if not tops else "more than one"
        raise InputError(file=str(where), field=MANIFEST, rule=f"{amount} top directory holds {MANIFEST}")
    return tops[0]


class _StrictHeader(tarfile.TarInfo):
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


class _BoundedReader:
    """Protects against decompression bombs by limiting how much can be read from a stream.

    The total is always limited. The caller also resets `allowance`, the limit for the next part of
    the stream. It is small before a tar header, which `tarfile` would load whatever its size.
    """

    def __init__(self, stream: gzip.GzipFile, archive: Path) -> None:
        self._stream = stream
        self._archive = archive
        self._remaining_bytes = LONGEST_ARCHIVE
        self.allowance = _MAX_HEADER_BYTES

    def read(self, size: int) -> bytes:
        """Read up to `size` bytes."""
        data = self._stream.read(size)
        self._remaining_bytes -= len(data)
        self.allowance -= len(data)
        if self._remaining_bytes < 0:
            raise _too_large_error(self._archive)
        if self.allowance < 0:
            raise InputError(file=str(self._archive), field="(headers)", rule=f"longer than {_MAX_HEADER_BYTES} bytes")
        return data


def _load_members(archive: Path) -> dict[str, bytes]:
    """Return the regular files of an archive by path. Each one is compressed, to save memory.

    Raises:
        InputError: If the archive is corrupt, truncated or too large, or has a forbidden entry.
    """
    files: dict[str, bytes] = {}
    size = 0
    with _convert_read_errors(archive), gzip.open(archive) as zipped:
        assert isinstance(zipped, gzip.GzipFile)
        bounded = _BoundedReader(zipped, archive)
        with tarfile.open(fileobj=bounded, mode="r|", tarinfo=_StrictHeader) as tar:  # type: ignore[call-overload]  # only read() is used
            while (member := tar.next()) is not None:
                tar.members.clear()  # `tarfile` would keep all headers in memory
                path = _checked_name(member, archive)
                size += member.size
                if size > LONGEST_ARCHIVE:
                    raise _too_large_error(archive)
                if not member.isdir():
                    _check_can_add(files, path, member, archive)
                    bounded.allowance = LONGEST_ARCHIVE
                    content = tar.extractfile(member)
                    assert content is not None, "a regular file has content"
                    files[path] = zlib.compress(content.read(), _FASTEST_COMPRESSION)
                bounded.allowance = _MAX_HEADER_BYTES
        bounded.allowance = LONGEST_ARCHIVE
        while bounded.read(_CHUNK_BYTES):  # gzip verifies its checksum only at the end
            pass
    return files


def _check_can_add(paths: Collection[str], path: str, member: tarfile.TarInfo, archive: Path) -> None:
    if path in paths:
        raise _member_error(archive, member.name, "(name)", "stands in the archive twice")
    if len(paths) == MAX_FILES:
        raise InputError(file=str(archive), field="(files)", rule=f"more than {MAX_FILES} files in one archive")


def _checked_name(member: tarfile.TarInfo, archive: Path) -> str:
    """Validate a member's name, type and size, and return its normalised path."""
    parts = member.name.split("/")
    if not all(map(str.isprintable, parts)):
        raise _member_error(archive, repr(member.name), "(name)", "a name is printable text")
    if member.name.startswith("/") or "\\" in member.name or ".." in parts:
        raise _member_error(archive, member.name, "(name)", "leads out of the archive")
    if not (member.isdir() or member.isreg()):
        raise _member_error(archive, member.name, "(type)", _WRONG_TYPE)
    if member.size > MAX_FILE_BYTES:
        raise _member_error(archive, member.name, "(size)", f"longer than {MAX_FILE_BYTES} bytes")
    return "/".join(part for part in parts if part not in ("", "."))


@contextmanager
def _convert_read_errors(archive: Path) -> Iterator[None]:
    with structured_io(archive):
        try:
            yield
        except _CORRUPTION_ERRORS as error:
            text = str(error)
            if not text or not text.isprintable():
                text = type(error).__name__
            raise InputError(file=str(archive), field="(root)", rule=f"not a whole gzip tar: {text}") from None


def _member_error(archive: Path, member: str, field: str, rule: str) -> InputError:
    return InputError(file=f"{archive}:{member}", field=field, rule=rule)


def _too_large_error(archive: Path) -> InputError:
    rule = f"longer than {LONGEST_ARCHIVE} bytes; unpack it and name the directory"
    return InputError(file=str(archive), field="(size)", rule=rule)
