"""Read a scenario file and the chain of base files that it names in `[base] extends` (§8.1, §8.2).

This is the first step of `loader.py`. A file may be untrusted, so its size and nesting are limited,
and its bases must stay inside its *scenario tree* (see `tree_of`).

Every error becomes a structured `Problem`. The format is the TOML version of Python's standard library, at least TOML 1.0.
"""

import os
import re
import stat
import tomllib
from typing import Any, Final, NamedTuple

from simharness.simulator.scenario_files.error_text import first_line, key_shown, quote_text, type_word, unknown
from simharness.support.errors import Problem, ScenarioError
from simharness.support.safe_repr import printable
from simharness.support.secret_lookup import revealed
from simharness.support.secret_masks import OPENING

MAX_FILE_BYTES: Final = 64 * 2**20
"""Largest scenario file that is read."""

_MAX_DEPTH: Final = 64
"""The maximum nesting of tables and arrays, because the code that reads and writes them is recursive."""

_LONG_KEY: Final = re.compile(  # 64 names, each with a dot after it
    r"""(?<![A-Za-z0-9_-])(?:(?:[A-Za-z0-9_-]++|"[^"\n]*+"|'[^'\n]*+')[ \t]*+\.[ \t]*+){64}"""
)

_BOM_UTF16: Final = (b"\xff\xfe", b"\xfe\xff")


class SourceFile(NamedTuple):
    """One parsed file of an `extends` chain, not yet validated."""

    name: str
    """The name that messages use."""
    real: str
    """Absolute path with symbolic links resolved."""
    content: bytes
    table: dict[str, Any]


def refuse(file: str, field: str, rule: str) -> ScenarioError:
    """Return the error for one mistake in a file."""
    return ScenarioError([Problem(file, field, rule)])


def read_file(real: str, name: str) -> SourceFile:
    """Read and parse one file.

    Raises:
        ScenarioError: Field `(io)` if it is not a readable regular file of at most 64 MiB, `(root)` if it is not TOML.
    """
    raw = _read_bytes(real, name)
    return SourceFile(name, real, raw, parse(_decode(raw, name), name))


def _read_bytes(real: str, name: str) -> bytes:
    try:
        status = os.stat(real)  # before opening: opening a FIFO would block
        if stat.S_ISDIR(status.st_mode):
            raise refuse(name, "(io)", "is a directory; name a scenario file, such as the scenario.toml of a bundle")
        if not stat.S_ISREG(status.st_mode):
            raise refuse(name, "(io)", "not a regular file")
        if status.st_size > MAX_FILE_BYTES:
            raise refuse(name, "(io)", f"{status.st_size} bytes; a scenario file has at most {MAX_FILE_BYTES}")
        with open(real, "rb") as file:
            return file.read(MAX_FILE_BYTES)
    except OSError as error:
        raise refuse(name, "(io)", f"cannot be read: {first_line(error.strerror or str(error))}") from None


def _decode(raw: bytes, name: str) -> str:
    if raw.startswith(_BOM_UTF16):
        raise refuse(name, "(root)", "is UTF-16 text (byte order mark); save the file as UTF-8")
    try:
        return raw.decode()
    except UnicodeDecodeError as error:
        byte = raw[error.start]
        offset = error.start
        raise refuse(name, "(root)", f"is not UTF-8 text: byte 0x{byte:02x} at offset {offset}") from None


def parse(text: str, name: str) -> dict[str, Any]:
    """Parse TOML text.

    Raises:
        ScenarioError: Field `(root)`, with the first line of the parser's message. Also for text without any key.
            Field `(secret)`, if it refers to a variable that is missing.
    """
    if text.startswith("\ufeff"):
        raise refuse(name, "(root)", "starts with a UTF-8 byte order mark (BOM); save the file without one")
    if _LONG_KEY.search(text):  # parsing a dotted key takes quadratic time
        raise refuse(name, "(root)", "nested too deeply: a key has more than 64 parts")
    try:
        table = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise refuse(name, "(root)", f"not TOML: {first_line(str(error))}") from None
    except RecursionError:
        raise refuse(name, "(root)", "nested too deeply") from None
    except ValueError:  # Python's own limit on the length of a decimal number
        raise refuse(name, "(root)", "an integer is too long; seeds, times and sizes are 0 to 2**64-1 (u64)") from None
    if _is_too_deep(table):
        raise refuse(name, "(root)", f"nested too deeply: more than {_MAX_DEPTH} levels")
    if not table:
        raise refuse(name, "(root)", "has no keys; a scenario needs at least name, seed, duration_ns and peers")
    return _with_secrets(table, name) if OPENING in text else table


def _with_secrets(table: dict[str, Any], name: str) -> dict[str, Any]:
    """Read the secrets again that a saved file refers to."""
    missing: list[str] = []
    complete: dict[str, Any] = revealed(table, missing)
    if missing:
        raise ScenarioError(Problem(name, "(secret)", printable(rule)) for rule in dict.fromkeys(missing))
    return complete


def _is_too_deep(table: dict[str, Any]) -> bool:
    """Tell whether a value in a table is nested too deeply."""
    level: list[Any] = [table]
    for _ in range(_MAX_DEPTH):
        next_level = []
        for container in level:
            children = container.values() if isinstance(container, dict) else container
            next_level += [child for child in children if isinstance(child, dict | list)]
        level = next_level
    return bool(level)


EXTENDS = "base.extends"


def tree_of(real: str) -> str:
    """Return the scenario tree of a file: the nearest ancestor directory named `scenarios`, else its own directory."""
    own_folder = folder = os.path.dirname(real)
    while os.path.basename(folder) != "scenarios":
        parent = os.path.dirname(folder)
        if parent == folder:
            return own_folder
        folder = parent
    return folder


def relative_to_tree(real: str, tree: str) -> str:
    """Return a path relative to the scenario tree, with forward slashes; bytes that are not UTF-8 are escaped.

    Decoding does not depend on the locale, because the path is written to the manifest.
    """
    return os.fsencode(os.path.relpath(real, tree).replace(os.sep, "/")).decode(errors="backslashreplace")


def read_chain(path: str) -> tuple[SourceFile, ...]:
    """Read a file and all files that it extends: the file first, its base next, and so on.

    Raises:
        ScenarioError: If a file cannot be read or parsed, leaves the tree, or the chain has a cycle.
    """
    chain = [read_file(os.path.realpath(path), printable(path))]
    tree = tree_of(chain[0].real)
    while (base_path := extends_of(chain[-1])) is not None:
        child = chain[-1]
        if "\0" in base_path or "://" in base_path or not base_path:
            raise refuse(child.name, EXTENDS, f"{quote_text(base_path)} is not the path of a file")
        folder = os.path.dirname(child.real)
        real = os.path.realpath(os.path.join(folder, base_path))
        _check_base(child, base_path, real, tree)
        visited = [file.real for file in chain]
        name = printable(os.path.normpath(os.path.join(os.path.dirname(child.name), base_path)))
        if real in visited:
            loop = [file.name for file in chain[visited.index(real) :]]
            raise refuse(child.name, EXTENDS, f"extends itself: {' -> '.join([*loop, loop[0]])}")
        chain.append(_read_base(real, name, child))
    return tuple(chain)


def extends_of(file: SourceFile) -> str | None:
    """Return what `[base] extends` of a file names, or None.

    Raises:
        ScenarioError: If `[base]` is not a table of that one string.
    """
    base = file.table.get("base", {})
    if not isinstance(base, dict):
        raise refuse(file.name, "base", f"must be a table, not {type_word(base)}")
    problems = [
        Problem(file.name, f"base.{key_shown(key)}", unknown("field", key, ("extends",)))
        for key in base
        if key != "extends"
    ]
    if problems:
        raise ScenarioError(problems)
    base_path = base.get("extends")
    if base_path is not None and not isinstance(base_path, str):
        raise refuse(file.name, EXTENDS, f"must be a string, not {type_word(base_path)}")
    return base_path


def _check_base(child: SourceFile, base_path: str, real: str, tree: str) -> None:
    """Refuse a base outside the tree before any access to it, and one that is not a regular file before opening it."""
    if os.path.commonpath([real, tree]) != tree:
        raise refuse(child.name, EXTENDS, f"{quote_text(base_path)} leaves the scenario tree {printable(tree)}")
    try:
        mode = os.stat(real).st_mode
    except OSError as error:
        raise refuse(child.name, EXTENDS, f"{quote_text(base_path)} cannot be read: {error.strerror}") from None
    if not stat.S_ISREG(mode):
        raise refuse(child.name, EXTENDS, f"{quote_text(base_path)} is not a regular file")


def _read_base(real: str, name: str, child: SourceFile) -> SourceFile:
    """Read a base. Its errors also name the file that extends it."""
    try:
        return read_file(real, name)
    except ScenarioError as error:
        raise ScenarioError(
            Problem(problem.file, problem.field, f"{problem.rule} (extended by {child.name})")
            for problem in error.problems
        ) from None
