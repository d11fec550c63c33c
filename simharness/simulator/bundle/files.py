"""Safe file access for all commands.

- Input: only regular files are read, because reading a FIFO or a device might never end.
- Output: a command checks its path before it does any work, and replaces only what it has written itself.
- Writing is atomic: write into a temporary directory beside the target, then rename. An interrupted write leaves the old content.
"""

import errno
import os
import re
import shutil
import stat
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from io import BufferedReader
from itertools import count
from pathlib import Path
from typing import Any, Final, TypeVar

import msgspec

from simharness.support.errors import InputError
from simharness.support.output_directory import ignore_in_git

MAX_FILE_BYTES: Final = 64 * 2**20
"""The largest file of a bundle that is read into memory. Also the longest line of a larger file."""
_TEMPORARY: Final = re.compile(r"\.[0-9]+\.partial(/|$)")


@contextmanager
def structured_io(path: Path) -> Iterator[None]:
    """Turn each `OSError` of the block into an `InputError` about `path`."""
    try:
        yield
    except OSError as error:
        reason = (error.strerror or str(error)).partition("\n")[0]
        file = str(error.filename or path)
        if file != str(path) and not is_temporary(file):
            reason += f": {file}"
        raise InputError(file=str(path), field="(io)", rule=reason) from None


def read_named(path: Path) -> bytes:
    """Return the bytes of a file that the user has named. It may be a symbolic link.

    Raises:
        OSError: If it cannot be read, or is not a regular file.
    """
    _require_regular(path, path.stat())
    return path.read_bytes()


def open_regular(path: Path) -> BufferedReader:
    """Open a file inside a bundle. A symbolic link is refused: it could point to any file of this machine.

    Raises:
        OSError: If it cannot be opened, or is not a regular file.
    """
    _require_regular(path, path.lstat())
    return path.open("rb")


def read_regular(path: Path) -> bytes:
    """Return the bytes of a file inside a bundle.

    Raises:
        OSError: As `open_regular`; also if it is longer than `MAX_FILE_BYTES`.
    """
    with open_regular(path) as file:
        if os.fstat(file.fileno()).st_size > MAX_FILE_BYTES:
            raise OSError(errno.EFBIG, f"longer than {MAX_FILE_BYTES} bytes", str(path))
        return file.read()


def _require_regular(path: Path, status: os.stat_result) -> None:
    if not stat.S_ISREG(status.st_mode):
        raise OSError(errno.EINVAL, "not a regular file", str(path))


def check_writable(target: Path) -> None:
    """Check that `target` can be created. The check leaves nothing behind.

    Raises:
        InputError: If the path has no name (such as `/`), leads through a file, or cannot be written.
    """
    if not target.name:
        raise InputError(file=str(target), field="out", rule="has no file name; name a new file or directory")
    with structured_io(target):
        ancestor = next(parent for parent in target.parents if os.path.lexists(parent))
        if not ancestor.is_dir():
            raise InputError(file=str(target), field="(io)", rule=f"{ancestor} is not a directory")
        with temporary_directory(ancestor.joinpath(target.name)):
            pass


def check_output_file(target: Path, is_ours: Callable[[bytes], bool], *, by: str, field: str = "out") -> None:
    """Check that `target` is free, or is a file that the command `by` wrote: `is_ours` recognises its content.

    Raises:
        InputError: If another file or a symbolic link would be overwritten, or the path cannot be written.
    """
    check_writable(target)
    with structured_io(target):
        if not os.path.lexists(target):
            return
        if target.is_symlink() or not target.is_file() or not is_ours(target.read_bytes()):
            rule = f"exists and was not written by {by}; name a new file, or remove it"
            raise InputError(file=str(target), field=field, rule=rule)


def check_output_directory(target: Path, is_ours: Callable[[Path], bool], what: str) -> None:
    """Check that `target` is free, an empty directory, or a directory that `is_ours` recognises as `what`.

    Raises:
        InputError: If anything else would be overwritten, or the path cannot be written.
    """
    check_writable(target)
    with structured_io(target):
        if target.is_symlink() or (target.exists() and not target.is_dir()):
            raise InputError(file=str(target), field="out", rule="exists and is not a directory")
        if target.exists() and any(target.iterdir()) and not is_ours(target):
            rule = f"holds something other than {what}; name a new or an empty directory"
            raise InputError(file=str(target), field="out", rule=rule)


def write_file(target: Path, data: bytes) -> None:
    """Write a file atomically: readers see the old content or the new content, even with several writers.

    Raises:
        InputError: If it cannot be written.
    """
    write_files({target: data})


def write_files(files: Mapping[Path, bytes]) -> None:
    """Write each file atomically. None is renamed before all are written, so a full disk leaves all old files.

    Raises:
        InputError: If one cannot be written.
    """
    with ExitStack() as cleanup:
        new_files = {}
        for target, data in files.items():
            with structured_io(target):
                new_files[target] = cleanup.enter_context(temporary_directory(target)) / "new"
                new_files[target].write_bytes(data)
        for target, new in new_files.items():
            with structured_io(target):
                new.replace(target)


@contextmanager
def write_directory(target: Path, check: Callable[[Path], object]) -> Iterator[Path]:
    """Yield an empty directory, and rename it to `target` if the block ends without an exception.

    `check(target)` raises if `target` must not be replaced. It is called before the block, and again before the rename.

    Raises:
        InputError: If the directory cannot be written.
    """
    with structured_io(target):
        check(target)
        with temporary_directory(target) as temporary:
            new = temporary / "new"
            new.mkdir()
            yield new
            replace_directory(new, target, check)


def replace_directory(new: Path, target: Path, check: Callable[[Path], object]) -> None:
    """Rename `new`, which is inside a `temporary_directory`, to `target`, unless `check(target)` raises. The last writer wins."""
    old = new.with_name("old")  # a rename cannot replace a directory that has content, so that is moved away first
    try:
        while new.exists():
            check(target)
            shutil.rmtree(old, ignore_errors=True)
            with suppress(FileNotFoundError):
                target.rename(old)
            try:
                new.rename(target)
            except OSError as error:
                if error.errno not in (errno.EEXIST, errno.ENOTEMPTY):  # these mean that another writer was faster
                    raise
    finally:
        if new.exists() and old.exists() and not target.exists():  # an error or Ctrl-C between the two renames
            old.rename(target)


@contextmanager
def temporary_directory(target: Path) -> Iterator[Path]:
    """Yield a new directory `.<name>.<number>.partial` beside `target`, and remove it afterwards.

    A rename is atomic only within one file system, which is why the directory is not below /tmp. Missing parent directories are
    created, and removed again if they stay empty.
    """
    target = target.absolute()  # code under test may change the working directory
    new_parents = [parent for parent in target.parents if not parent.exists()]
    target.parent.mkdir(parents=True, exist_ok=True)
    for number in count():
        temporary = target.with_name(f".{target.name}.{number}.partial")
        with suppress(FileExistsError):  # it belongs to another writer, or to a process that was killed
            temporary.mkdir(parents=True)  # another writer may have removed the empty parent
            break
    try:
        yield temporary
    finally:
        shutil.rmtree(temporary, ignore_errors=True)
        with suppress(OSError):  # not empty
            for parent in new_parents:
                parent.rmdir()
        if target.exists():
            ignore_in_git(target)


def is_temporary(path: str) -> bool:
    """Tell whether a path is a `temporary_directory`, or lies inside one."""
    return _TEMPORARY.search(path) is not None


_T = TypeVar("_T")

_MSGSPEC_ERROR: Final = r"(?s)(?P<rule>.*?)(?: - at `(?:key in )?\$(?P<field>.*)`)?"
"""Matches a message such as "Expected `int`, got `str` - at `$.seed`". msgspec gives the field only in this text."""
_MSGSPEC_MISSING_FIELD: Final = r"Object missing required field `(.+)`"


def convert(value: Any, form: type[_T], file: str) -> _T:
    """Return plain data as a value of the type `form`.

    Raises:
        InputError: If it does not fit, with the field.
    """
    try:
        return msgspec.convert(value, form)
    except msgspec.ValidationError as error:
        field, rule = parse_validation_error(error)
        raise InputError(file=file, field=field, rule=rule) from None


def parse_validation_error(error: msgspec.ValidationError) -> tuple[str, str]:
    """Return the field that an error names, `(root)` for the whole value, and the rule that it breaks."""
    parts = re.fullmatch(_MSGSPEC_ERROR, str(error))
    assert parts is not None
    field = parts["field"] or ""
    rule = parts["rule"]
    missing = re.fullmatch(_MSGSPEC_MISSING_FIELD, rule)
    if missing is not None:
        field = f"{field}.{missing[1]}"
        rule = "missing"
    return field.removeprefix(".") or "(root)", rule
