"""Result files from which a stopped command can resume. Each row is one line of JSON. A killed command leaves a valid file.

Each line ends with a checksum over itself and the checksum before it, so changed, moved and removed lines are detected.
"""

import fcntl
import os
from collections.abc import Iterator
from hashlib import blake2b
from pathlib import Path
from typing import Any, Final, Self

import msgspec

from simharness.bundle.files import check_writable, read_named, structured_io
from simharness.model import canonical_json
from simharness.model.errors import InputError
from simharness.model.safe_repr import printable, text_of
from simharness.sweep.code_digest import code_digest

Row = dict[str, Any]

_CHECK: Final = b',"check":"'
_DIGITS: Final = 16
_END: Final = b'"}'
_CODE: Final = "code"
"""The field of the first row that holds `code_digest`."""


class RowFile:
    """Rows on disk. An incomplete last line, which a killed command left, is removed before rows are added.

    Args:
        path: The file. Its directory is created.
        of: The command of its rows, for error messages: `sweep`, `batch`.
        begins: The first key of the first line. It identifies files of this type.
        header: The first line; a file with another one is refused.
        form: The type of each row; a file with other rows is refused.

    Raises:
        InputError: If the file cannot be written, is not a regular file, or another command is writing it.
    """

    def __init__(
        self,
        path: Path,
        *,
        of: str = "sweep",
        begins: str = "space",
        header: Row | None = None,
        form: type[msgspec.Struct] | None = None,
    ) -> None:
        self._path, self._of, self._begins = path, of, f'{{"{begins}":'.encode()
        self._header, self._form, self._last, self._whole = header, form, b"", 0
        self.rows_read = 0
        with structured_io(path):
            if path.exists() and not path.is_file():
                raise InputError(file=str(path), field="--out", rule="is no regular file")
        check_writable(path)
        with structured_io(path):
            path.parent.mkdir(parents=True, exist_ok=True)
            self._new = not path.exists()
            self._file = path.open("ab+", buffering=0)  # with a buffer, Python would repeat a failed write at exit
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self._file.close()
            rule = f"another {of} is writing this file; name another one, or wait"
            raise InputError(file=str(path), field="--out", rule=rule) from None
        self._code = code_digest(outputs=(1, 2, self._file.fileno()))
        self._code_of_rows: object = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Release the lock on the file. Remove the file if it is new and has no rows."""
        if self._new and os.fstat(self._file.fileno()).st_size == 0:
            self._path.unlink(missing_ok=True)
        self._file.close()

    def read(self) -> Iterator[Row]:
        """Yield the complete rows. The file does not change until a row is added.

        Raises:
            InputError: If the file cannot be read or belongs to another command, or if a line was changed.
        """
        with structured_io(self._path):
            self._file.seek(0)
            data = self._file.read()
        head = data[: len(self._begins)]
        self._whole = data.rfind(b"\n") + 1
        is_other_json = not self._whole and _CHECK not in data and _is_json(data)  # so it is no row that was cut off
        if is_other_json or not self._begins.startswith(head):
            raise self.foreign(0, f"it is no row of a {self._of}")
        for place, line in enumerate(data[: self._whole].split(b"\n")[:-1]):
            row = self._opened(place, line)
            if self._header is not None and place == 0:
                if row != canonical_json.parse(canonical_json.compact(self._header)):
                    raise self.foreign(0, "it is of another one, or of other sources")
                continue
            self._code_of_rows = row.pop(_CODE, self._code_of_rows)
            if self._form is not None:
                try:
                    msgspec.convert(row, self._form)
                except msgspec.ValidationError as error:
                    raise self.foreign(place, text_of(error)) from None
            self.rows_read += 1
            yield row

    def refuse_if_of_other_code(self) -> None:
        """Refuse the rows that were read if other code wrote them.

        Raises:
            InputError: If it did.
        """
        if self._code_of_rows != self._code:
            rule = (
                "its rows are of other code: a source file, a file of settings or an installed package has changed. "
                "Name another file, or remove this one"
            )
            raise InputError(file=str(self._path), field="--out", rule=rule)

    def _opened(self, place: int, line: bytes) -> Row:
        try:
            row, self._last = opened(line, self._last)
        except ValueError as error:
            raise self.foreign(place, str(error)) from None
        return row

    def append(self, row: Row) -> None:
        """Add one row; a reader of the file sees it at once.

        Raises:
            InputError: If the write fails, for example on a full disk. Earlier rows are not damaged.
        """
        if self._header is not None and not self._whole:
            self._put(self._header)
        self._put(row if self._code_of_rows else row | {_CODE: self._code})
        self._code_of_rows = self._code

    def _put(self, row: Row) -> None:
        line, self._last = sealed(row, self._last)
        with structured_io(self._path):
            self._file.truncate(self._whole)
            rest = line + b"\n"
            try:
                while rest:
                    rest = rest[self._file.write(rest) :]
            except OSError:
                self._file.truncate(self._whole)
                raise
        self._whole += len(line) + 1

    def foreign(self, place: int, why: str) -> InputError:
        """Return the error of a line that this command did not write."""
        rule = f"line {place + 1} is not this {self._of}'s: {why}; name another file, or remove this one"
        return InputError(file=str(self._path), field="--out", rule=rule)


def _is_json(data: bytes) -> bool:
    try:
        canonical_json.parse(data)
    except ValueError:
        return False
    return True


def read_rows(path: Path) -> Iterator[tuple[str, Row]]:
    """Yield the rows of a finished file, each with the name of its line.

    Raises:
        InputError: If the file cannot be read, or a line is cut off or was changed.
    """
    with structured_io(path):
        lines = read_named(path).splitlines(keepends=True)
    last = b""
    for number, line in enumerate(lines, 1):
        try:
            if not line.endswith(b"\n"):
                raise ValueError("it is cut off; the same sweep goes on from it and makes it whole")  # noqa: TRY301  # as below
            row, last = opened(line[:-1], last)
        except ValueError as error:
            raise InputError(file=printable(str(path)), field=f"line {number}", rule=str(error)) from None
        row.pop(_CODE, None)
        yield f"line {number}", row


def sealed(row: Row, last: bytes) -> tuple[bytes, bytes]:
    """Return a row as a line without its end, and its checksum; `last` is the checksum of the line before, empty for the first."""
    body = canonical_json.compact(row)
    check = _checksum(body, last)
    return body[:-1] + _CHECK + check + _END, check


def opened(line: bytes, last: bytes) -> tuple[Row, bytes]:
    """Return the row of a line, and its checksum.

    Raises:
        ValueError: If it is not a row, or was changed.
    """
    cut = len(line) - len(_CHECK) - _DIGITS - len(_END)
    body, check = line[: max(0, cut)] + b"}", line[-_DIGITS - len(_END) : -len(_END)]
    if not line.startswith(b"{") or not line.endswith(_END) or line[max(0, cut) :][: len(_CHECK)] != _CHECK:
        raise ValueError("it has no checksum, as another version or another program writes it")
    if check != _checksum(body, last):
        raise ValueError("its checksum does not fit: it was changed, or a line before it was taken out")
    row: Row = canonical_json.parse(body)
    return row, check


def _checksum(body: bytes, last: bytes) -> bytes:
    return blake2b(last + body, digest_size=_DIGITS // 2).hexdigest().encode()
