"""The files of environment variables that a peer names. Their values are often secrets, so no scenario holds them.

A scenario has the path of each file and a fingerprint, with which a replay notices a change. Scenarios are committed, and a plain
hash would let a reader try billions of passwords. So the hash is scrypt, which makes each guess expensive, and the fingerprint
keeps only 16 bits of it, so that a long list of guesses has many false matches. A random salt would make equal runs differ.
"""

import hashlib
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

from simharness.support.env_file import file_candidates, read_text, read_variables
from simharness.support.errors import InputError
from simharness.support.safe_repr import printable
from simharness.support.secret_sources import remember

_FINGERPRINT_DIGITS: Final = 4


def variables_of(config: Mapping[str, Any]) -> dict[str, str]:
    """Return the variables of a peer's `kind_config`. A later file wins over an earlier one, and `env` wins over all."""
    variables: dict[str, str] = {}
    for file in config.get("env_files", ()):
        variables |= read_variables(file["path"])
        remember(file_candidates(file["path"]))
    return {**variables, **config.get("env", {})}


def slow_digest(path: str) -> str:
    """Return a digest of a file that is expensive to test guesses against."""
    return _scrypt(read_text(path), " ".join(["simharness", *read_variables(path)]))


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
