"""Reads the files of environment variables that a peer names. Their values are often secrets, so no scenario holds them.

A scenario has the path of each file and a fingerprint, with which a replay notices a change. Scenarios are committed, and a plain
hash would let a reader try billions of passwords. So the hash is scrypt, which makes each guess expensive, and the fingerprint
keeps only 16 bits of it, so that a long list of guesses has many false matches. A random salt would make equal runs differ.
"""

import hashlib
import shlex
from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from simharness.support.errors import InputError
from simharness.support.run_context.source_watch import note_sources
from simharness.support.safe_repr import printable

_FINGERPRINT_DIGITS: Final = 4


def variables_of(config: Mapping[str, Any]) -> dict[str, str]:
    """Return the variables of a peer's `kind_config`. A later file wins over an earlier one, and `env` wins over all."""
    variables: dict[str, str] = {}
    for file in config.get("env_files", ()):
        variables |= read_variables(file["path"])
    return {**variables, **config.get("env", {})}


def read_variables(path: str) -> dict[str, str]:
    """Return the variables of a file.

    Raises:
        InputError: If it is missing or malformed. The error quotes nothing from the file.
    """
    variables = {}
    for number, line in enumerate(map(str.strip, _read(path).split("\n")), 1):
        if not line or line.startswith("#"):
            continue
        if (pair := _parse_line(line)) is None:
            raise _refusal(path, f"line {number} has another form")
        name, value = pair
        variables[name] = value
    return variables


def _parse_line(line: str) -> tuple[str, str] | None:
    """Return the name and value of a `NAME=value` line, or None if the line is malformed."""
    name, equals, value = line.removeprefix("export ").partition("=")
    name = name.strip()
    if not equals or not name or "\0" in line:
        return None
    is_quoted = value.lstrip().startswith(("'", '"'))
    if not is_quoted:
        without_comment, _, _ = value.partition(" #")
        return name, without_comment.strip()
    try:
        return name, shlex.split(value)[0]
    except ValueError:
        return None


def _read(path: str) -> str:
    note_sources([str(Path(path).absolute())])
    try:
        return Path(path).read_text("utf-8")
    except FileNotFoundError:
        raise _refusal(path, "it is missing. Create it, or run from the directory in which the test ran") from None
    except (OSError, ValueError) as error:
        raise _refusal(path, getattr(error, "strerror", "it is not UTF-8 text")) from None


def _refusal(path: str, reason: str) -> InputError:
    return InputError(file=printable(path), field="env_file", rule=f"must be a file of NAME=value lines: {reason}")


def slow_digest(path: str) -> str:
    """Return a digest of a file that is expensive to test guesses against."""
    return _scrypt(_read(path), " ".join(["simharness", *read_variables(path)]))


@lru_cache(maxsize=64)
def _scrypt(text: str, salt: str) -> str:
    return hashlib.scrypt(text.encode(), salt=salt.encode(), n=2**14, r=8, p=2, dklen=16).hex()


def public_digest(digest: str, config: Mapping[str, Any]) -> str:
    """Return the digest of a peer's disk as an event may show it. `setup` may have written a secret to the disk."""
    return _scrypt(digest, "simharness") if config.get("env_files") else digest


def fingerprint(path: str) -> str:
    """Return what a scenario records of the content of a file."""
    return slow_digest(path)[:_FINGERPRINT_DIGITS]


def changed_file_notes(config: Mapping[str, Any]) -> list[str]:
    """Return a note for each file of a peer that has changed since its `kind_config` was saved."""
    changed = [printable(file["path"]) for file in config.get("env_files", ()) if _has_changed(file)]
    return [f"the env_file {path} has changed since the scenario was saved, so the run may differ" for path in changed]


def _has_changed(file: Mapping[str, str]) -> bool:
    try:
        return file["fingerprint"] not in ("", fingerprint(file["path"]))
    except InputError:  # a run that needs the file raises this too
        return False
