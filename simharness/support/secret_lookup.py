"""Read the secrets again that a stored file holds as references; see `secret_masks.py`."""

import os
import re
from collections.abc import Mapping  # noqa: TC003  # already loaded
from typing import Any
from urllib.parse import unquote

from simharness.support.env_file import read_variables
from simharness.support.errors import InputError
from simharness.support.fingerprints import FINGERPRINT_DIGITS, change_note, slow_hash
from simharness.support.secret_masks import OPENING, REFERENCE, map_strings, text_of_reference
from simharness.support.secret_sources import candidates_of, remember


def revealed(value: Any, missing: list[str] | None = None) -> Any:
    """Return plain data with the current values in place of its references.

    A reference without a value stays, and `missing` gets a sentence about it.
    """
    problems = [] if missing is None else missing

    def reveal(text: str) -> str:
        return REFERENCE.sub(lambda reference: _read_again(reference, problems), text) if OPENING in text else text

    return map_strings(value, reveal)


def with_fingerprints(text: str) -> str:
    """Add a fingerprint to each reference to a shell variable. An `env_file` has one for the whole file."""

    def add(reference: re.Match[str]) -> str:
        fingerprint = None if reference["fingerprint"] else _current_fingerprint(reference)
        return f"{reference[0][:-2]}#{fingerprint}}}}}" if fingerprint else reference[0]

    return REFERENCE.sub(add, text)


def changed_variable_notes(text: str) -> list[str]:
    """Return a note for each reference in a saved scenario whose shell variable has another value now."""
    return [
        change_note(f"the variable {unquote(reference['name'])}")
        for reference in REFERENCE.finditer(text)
        if reference["fingerprint"] and _current_fingerprint(reference) not in (None, reference["fingerprint"])
    ]


def _current_fingerprint(reference: re.Match[str]) -> str | None:
    name = unquote(reference["name"])
    value = None if reference["file"] else os.environ.get(name)
    return slow_hash(value, f"simharness {name}")[:FINGERPRINT_DIGITS] if value else None


def _read_again(reference: re.Match[str], missing: list[str]) -> str:
    name = unquote(reference["name"])
    file = unquote(reference["file"] or "")
    variables: Mapping[str, str] = os.environ
    if file:
        try:
            variables = read_variables(file) if os.path.isfile(file) else {}  # noqa: PTH113  # it never raises
        except InputError as error:
            missing.append(str(error))
            return reference[0]
    value = variables.get(name, "")
    text = text_of_reference(reference, value)
    if text is None:
        missing.append(f"the reference {reference[0]} is damaged")
    elif not text:
        source = f"the env_file {file}" if file else "the environment"
        missing.append(f"needs the secret {name} from {source}, but it is missing. Give it the value that the test had")
    else:
        remember(candidates_of(name, value, file))
    return text or reference[0]
