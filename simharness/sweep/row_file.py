"""Reads and writes the result file of `simharness sweep --out`, from which a stopped sweep can resume.

The file is NDJSON: a header line, then one line (a "row") for each run. The header identifies the sweep
and holds digests of the code, so that a sweep does not resume after the code has changed. A sweep
may be split into shards, each of which runs a share of the seeds and writes its own file.
"""

import fcntl
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Final, Self

import msgspec
from msgspec.structs import replace

from simharness.simulator.bundle.files import check_writable, read_named, structured_io
from simharness.simulator.bundle.masking import masked_json
from simharness.support import canonical_json
from simharness.support.code_digests import code_digests
from simharness.support.errors import InputError
from simharness.support.output_directory import ignore_in_git
from simharness.support.safe_repr import printable, text_of
from simharness.support.secret_sources import known_secrets
from simharness.sweep.target import RowForm, SweepRow

_STDOUT_FD: Final = 1
_STDERR_FD: Final = 2


class RowFileHeader(msgspec.Struct, frozen=True, kw_only=True):
    """The first line of a row file: the sweep's arguments, except the seeds, and digests of its code."""

    sweep: str
    """The target."""
    bugs: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    twice: bool = False
    shard: tuple[Annotated[int, msgspec.Meta(ge=0)], int] = (0, 1)
    """The index of this shard, and the number of shards."""
    sources: str = ""
    """The digest of the source files; see `code_digests`."""
    installed: str = ""
    """The digest of the installed packages."""

    def without_code(self) -> "RowFileHeader":
        """Return the header without the digests of the code."""
        return replace(self, sources="", installed="")


class RowFile:
    """A row file that is open for writing, and locked against other sweeps.

    Iterate over `read` first, then `append` new rows, then `close`. Without `read`, the first `append`
    overwrites the file. A killed sweep may leave a partial last line, which the next `append` replaces.

    Args:
        path: The file. Its directory is created.
        header: Its first line, without the digests of the code.

    Raises:
        InputError: If the file cannot be written, is not a regular file, or another command is writing it.
    """

    def __init__(self, path: Path, header: RowFileHeader) -> None:
        self.path = path
        self._size = 0
        """The length in bytes of the complete lines, and so the offset of the next row."""
        self.rows_read = 0
        with structured_io(path):
            if path.exists() and not path.is_file():
                raise InputError(file=str(path), field="--out", rule="is not a regular file")
        check_writable(path)
        with structured_io(path):
            path.parent.mkdir(parents=True, exist_ok=True)
            ignore_in_git(path)
            self._is_new = not path.exists()
            self._file = path.open("ab+", buffering=0)  # with a buffer, Python would repeat a failed write at exit
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self._file.close()
            rule = "another sweep is writing this file; name another one, or wait"
            raise InputError(file=str(path), field="--out", rule=rule) from None
        sources, installed = code_digests(outputs=(_STDOUT_FD, _STDERR_FD, self._file.fileno()))
        self._header = replace(header, sources=sources, installed=installed)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Release the lock on the file. Remove the file if it is new and empty."""
        if self._is_new and os.fstat(self._file.fileno()).st_size == 0:
            self.path.unlink(missing_ok=True)
        self._file.close()

    def read(self) -> Iterator[tuple[int, SweepRow]]:
        """Yield the complete rows, each with its line number. The file does not change until a row is added.

        Raises:
            InputError: If the file cannot be read, belongs to another sweep, or other code wrote it.
        """
        with structured_io(self.path):
            self._file.seek(0)
            data = self._file.read()
        *lines, partial_line = data.split(b"\n")
        self._size = len(data) - len(partial_line)
        # Only overwrite a file without a complete line if it could be the start of our own header.
        if not lines and not _encode_header(self._header).startswith(partial_line):
            raise self.mismatch_error(1, "it is not this sweep's header")
        for number, line in enumerate(lines, 1):
            try:
                if number == 1:
                    self._check_header(_decode_header(line))
                    continue
                row = _decode_row(line)
            except ValueError as error:
                raise self.mismatch_error(number, text_of(error)) from None
            self.rows_read += 1
            yield number, row

    def _check_header(self, header: RowFileHeader) -> None:
        if header.without_code() != self._header.without_code():
            raise self.mismatch_error(1, "its target, options or shard differ")
        if header != self._header:
            rule = (
                "its rows come from different code: a source file, settings file or installed package changed. "
                "Name another file, or remove this one"
            )
            raise InputError(file=str(self.path), field="--out", rule=rule)

    def append(self, row: SweepRow) -> None:
        """Add one row; a reader of the file sees it at once.

        Raises:
            InputError: If the write fails, for example on a full disk. Earlier rows are not damaged.
        """
        data = masked_json(canonical_json.compact(row), known_secrets()) + b"\n"
        if self._size == 0:
            data = _encode_header(self._header) + data
        with structured_io(self.path):
            self._file.truncate(self._size)
            unwritten = data
            try:
                while unwritten:
                    count = self._file.write(unwritten)
                    unwritten = unwritten[count:]
            except OSError:
                self._file.truncate(self._size)
                raise
        self._size += len(data)

    def mismatch_error(self, line: int, reason: str) -> InputError:
        """Return the error for a line that this sweep did not write."""
        rule = f"line {line} does not belong to this sweep: {reason}; name another file, or remove this one"
        return InputError(file=str(self.path), field="--out", rule=rule)


def read_rows(path: Path) -> tuple[RowFileHeader, Iterator[tuple[int, SweepRow]]]:
    """Return the header of a finished file, and its rows with their line numbers.

    Raises:
        InputError: If the file cannot be read, or a line is cut off or malformed.
    """

    def refusal(line: int, rule: str) -> InputError:
        return InputError(file=printable(str(path)), field=f"line {line}", rule=rule)

    def decode_rows() -> Iterator[tuple[int, SweepRow]]:
        for number, line in enumerate(lines[1:], 2):
            try:
                yield number, _decode_row(line)
            except ValueError as error:
                raise refusal(number, text_of(error)) from None

    with structured_io(path):
        *lines, partial_line = read_named(path).split(b"\n")
    if partial_line:
        raise refusal(len(lines) + 1, "it is truncated; run the same sweep again to complete the file")
    try:
        return _decode_header(lines[0] if lines else b""), decode_rows()
    except ValueError as error:
        raise refusal(1, text_of(error)) from None


def _encode_header(header: RowFileHeader) -> bytes:
    return canonical_json.compact(msgspec.to_builtins(header)) + b"\n"


def _decode_header(line: bytes) -> RowFileHeader:
    try:
        return msgspec.convert(canonical_json.parse(line), RowFileHeader)
    except (ValueError, msgspec.ValidationError):
        raise ValueError("it is not a sweep header") from None


def _decode_row(line: bytes) -> SweepRow:
    try:
        row: SweepRow = canonical_json.parse(line)
    except ValueError:
        raise ValueError("it is not JSON") from None
    try:
        msgspec.convert(row, RowForm)
    except msgspec.ValidationError as error:
        raise ValueError(text_of(error)) from None
    return row
