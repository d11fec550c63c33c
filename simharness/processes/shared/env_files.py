"""The files of environment variables that a peer names. Their values are often secrets, so no scenario holds them.

A scenario has the path of each file and a fingerprint; see `support/fingerprints.py`.
"""

from collections.abc import Mapping
from typing import Any

from simharness.support.env_file import file_candidates, read_text, read_variables
from simharness.support.errors import InputError
from simharness.support.fingerprints import FINGERPRINT_DIGITS, change_note, slow_hash
from simharness.support.secret_sources import remember


def variables_of(config: Mapping[str, Any]) -> dict[str, str]:
    """Return the variables of a peer's `kind_config`. A later file wins over an earlier one, and `env` wins over all."""
    variables: dict[str, str] = {}
    for file in config.get("env_files", ()):
        variables |= read_variables(file["path"])
        remember(file_candidates(file["path"]))
    return {**variables, **config.get("env", {})}


def slow_digest(path: str) -> str:
    """Return a digest of a file that is expensive to test guesses against."""
    return slow_hash(read_text(path), " ".join(["simharness", *read_variables(path)]))


def public_digest(digest: str, config: Mapping[str, Any]) -> str:
    """Return the digest of a peer's disk as an event may show it. `setup` may have written a secret to the disk."""
    return slow_hash(digest, "simharness") if config.get("env_files") else digest


def fingerprint(path: str) -> str:
    """Return what a scenario records of the content of a file."""
    return slow_digest(path)[:FINGERPRINT_DIGITS]


def changed_file_notes(config: Mapping[str, Any]) -> list[str]:
    """Return a note for each file of a peer that has changed since its `kind_config` was saved."""
    return [change_note(f"the env_file {file['path']}") for file in config.get("env_files", ()) if _has_changed(file)]


def _has_changed(file: Mapping[str, str]) -> bool:
    try:
        return file["fingerprint"] not in ("", fingerprint(file["path"]))
    except InputError:  # a run that needs the file raises this too
        return False
