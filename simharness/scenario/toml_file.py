"""Reads one TOML file. Every error becomes one structured `Problem` (§8.2, rulings L12, L18).

The format is the TOML version that Python's standard library supports, at least TOML 1.0.
"""

import os
import re
import stat
import tomllib
from typing import Any, Final, NamedTuple

from simharness.model.errors import Problem, ScenarioError
from simharness.scenario.error_text import first_line

MAX_FILE_BYTES: Final = 64 * 2**20
"""Largest scenario file that is read (ruling L18)."""

_DEEPEST: Final = 64
"""The most levels of nested tables and arrays. The code that reads and writes them is recursive."""

_LONG_KEY: Final = re.compile(  # 64 names, each with a dot after it
    r"""(?<![A-Za-z0-9_-])(?:(?:[A-Za-z0-9_-]++|"[^"\n]*+"|'[^'\n]*+')[ \t]*+\.[ \t]*+){64}"""
)

_BOM_UTF16: Final = (b"\xff\xfe", b"\xfe\xff")


class SourceFile(NamedTuple):
    """One parsed file of an `extends` chain, not yet validated."""

    shown: str
    """The name that messages use."""
    real: str
    """Absolute path with symbolic links resolved."""
    content: bytes
    table: dict[str, Any]


def refuse(file: str, field: str, rule: str) -> ScenarioError:
    """Return the error for one mistake in a file."""
    return ScenarioError([Problem(file, field, rule)])


def read_file(real: str, shown: str) -> SourceFile:
    """Read and parse one file.

    Raises:
        ScenarioError: Field `(io)` if it is not a readable regular file of at most 64 MiB, `(root)` if it is not TOML.
    """
    raw = _read_bytes(real, shown)
    return SourceFile(shown, real, raw, parse(_decode(raw, shown), shown))


def _read_bytes(real: str, shown: str) -> bytes:
    try:
        about = os.stat(real)  # noqa: PTH116  # before opening: opening a FIFO would block (ruling L16)
        if stat.S_ISDIR(about.st_mode):
            raise refuse(shown, "(io)", "is a directory; name a scenario file, such as the scenario.toml of a bundle")
        if not stat.S_ISREG(about.st_mode):
            raise refuse(shown, "(io)", "not a regular file")
        if about.st_size > MAX_FILE_BYTES:
            raise refuse(shown, "(io)", f"{about.st_size} bytes; a scenario file has at most {MAX_FILE_BYTES}")
        with open(real, "rb") as file:  # noqa: PTH123
            return file.read(MAX_FILE_BYTES)
    except OSError as error:
        raise refuse(shown, "(io)", f"cannot be read: {first_line(error.strerror or str(error))}") from None


def _decode(raw: bytes, shown: str) -> str:
    if raw.startswith(_BOM_UTF16):
        raise refuse(shown, "(root)", "is UTF-16 text (byte order mark); save the file as UTF-8")
    try:
        return raw.decode()
    except UnicodeDecodeError as error:
        byte, place = raw[error.start], error.start
        raise refuse(shown, "(root)", f"is not UTF-8 text: byte 0x{byte:02x} at offset {place}") from None


def parse(text: str, shown: str) -> dict[str, Any]:
    """Parse TOML text.

    Raises:
        ScenarioError: Field `(root)`, with the first line of the parser's message. Also for text without any key.
    """
    if text.startswith("\ufeff"):
        raise refuse(shown, "(root)", "starts with a UTF-8 byte order mark (BOM); save the file without one")
    if _LONG_KEY.search(text):  # the time of the parser grows with the square of the number of parts of a key
        raise refuse(shown, "(root)", "nested too deeply: a key has more than 64 parts")
    try:
        table = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise refuse(shown, "(root)", f"not TOML: {first_line(str(error))}") from None
    except RecursionError:
        raise refuse(shown, "(root)", "nested too deeply") from None
    except ValueError:  # Python's own limit on the length of a decimal number
        raise refuse(shown, "(root)", "an integer is too long; seeds, times and sizes are 0 to 2**64-1 (u64)") from None
    if _is_deep(table):
        raise refuse(shown, "(root)", f"nested too deeply: more than {_DEEPEST} levels")
    if not table:
        raise refuse(shown, "(root)", "holds no key; a scenario needs at least name, seed, duration_ns and peers")
    return table


def _is_deep(table: dict[str, Any]) -> bool:
    """Tell whether a value in a table is nested too deeply."""
    level: list[Any] = [table]
    for _ in range(_DEEPEST):
        level = [
            item
            for value in level
            for item in (value.values() if isinstance(value, dict) else value)
            if isinstance(item, dict | list)
        ]
    return bool(level)
