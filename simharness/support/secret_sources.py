"""Decide which values of the user's environment and of `env_file`s are secrets.

We cannot see where a string came from, so secrets are recognised by their values. A *plain* value,
such as `production` or `10.0.0.1`, may also occur by chance. `scenario_files/scenario_secrets.py`
decides about those, because that depends on the scenario.

Scenarios and bundles are masked with the secrets of their own scenario, so that they do not depend
on earlier tests. All other output is masked with `known_secrets`.
"""

import json
import os
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from simharness.support.secret_masks import (
    MIN_CHARS,
    OPENING,
    Secrets,
    label_of,
    parts_of,
)

_MIN_CHARS_WITH_ANY_NAME: Final = 8
_CREDENTIAL_NAME: Final = re.compile(
    r"SECRET|TOKEN|PASSW|PASSPHRASE|CREDENTIAL|(KEYS?|PASS)($|_)|(^|_)(PW|AUTH|PIN|SALT)($|_)|_PWD$", re.IGNORECASE
)
_CREDENTIAL_PARAMETER: Final = re.compile(rf"{_CREDENTIAL_NAME.pattern}|^(PWD|SIG|SIGNATURE)$", re.IGNORECASE)
_STANDARD_NAME: Final = re.compile(
    r"_|(\w+_|MAN|INFO|CLASS)?PATH|HOME|(OLD)?PWD|TMPDIR|SHELL|USER(NAME)?|LOGNAME|HOSTNAME|LANG(UAGE)?|TZ|TERM"
    r"|DJANGO_SETTINGS_MODULE|(LC_|XDG_|PYTHON|PYTEST_|VIRTUAL_ENV|CONDA_|SIMHARNESS_)\w*"
)
"""Variables of the system and of Python's tools. Their values occur in paths and commands."""
_CI_NAME: Final = re.compile(r"(GITHUB|GITLAB|RUNNER|CI|CIRCLE|BUILDKITE)_\w+")
"""A CI service sets dozens of these, to the names of the project, the branch and the job."""
_PLAIN: Final = re.compile(r"[A-Za-z][a-z]*([ _-][a-z]+)*|[\d.:]+")
_VARIABLE_READ: Final = re.compile(
    r"""(?:environ(?P<subscript>\[)|environ\.get\(|getenv\()\s*["'](?P<name>\w+)["'](?!\] = )"""
)
_COMMON_VALUES: Final = ("localhost", "127.0.0.1", "postgres", "password", "simharness")


class Candidate(NamedTuple):
    """A value that may be a secret."""

    label: str
    value: str
    is_plain: bool
    """Whether it is an ordinary word or number, and not a credential."""
    is_credential: bool
    """Whether the name or the form of its variable says that it is a secret."""


def candidates_of(name: str, value: str, file: str = "") -> list[Candidate]:
    """Return the value of a variable, and the credentials in it, as far as they can be secrets."""
    label = label_of(name, file)
    parts = {step: text for step, text in parts_of(value).items() if _is_credential_part(step, text, name)}
    is_credential = bool(parts or _CREDENTIAL_NAME.search(name))
    is_plain = not is_credential and _PLAIN.fullmatch(value) is not None
    if not (file or is_credential):
        if _STANDARD_NAME.fullmatch(name) or (is_plain and _CI_NAME.fullmatch(name)):
            return []
        is_plain = is_plain or _CI_NAME.fullmatch(name) is not None
    min_chars = MIN_CHARS if is_credential or (file and not is_plain) else _MIN_CHARS_WITH_ANY_NAME
    candidates = [Candidate(label, value, is_plain, is_credential)]
    candidates += [
        Candidate(f"{label}|{step}", text, is_plain=False, is_credential=True) for step, text in parts.items()
    ]
    return [candidate for candidate in candidates if _can_be_secret(candidate.value, min_chars)]


def _is_credential_part(step: str, text: str, variable: str) -> bool:
    if step == "token":  # not in a phrase such as "Basic settings"
        return bool(_CREDENTIAL_NAME.search(variable)) or not _PLAIN.fullmatch(text)
    return step == "password" or bool(_CREDENTIAL_PARAMETER.search(step.partition("-")[2]))


def _can_be_secret(value: str, min_chars: int) -> bool:
    significant = value.rstrip("0") if value.isdigit() else value.strip()
    if len(significant) < min_chars or value in _COMMON_VALUES:
        return False
    is_path = value.startswith(("/", "./")) and any(map(os.path.lexists, value.split(os.pathsep)))
    return not is_path


def shell_candidates() -> tuple[Candidate, ...]:
    """Return the candidates in the environment of this process."""
    # pytest changes this variable in each phase of a test, which would defeat the cache.
    return _shell_candidates(tuple([item for item in os.environ.items() if item[0] != "PYTEST_CURRENT_TEST"]))


@lru_cache(maxsize=1)
def _shell_candidates(variables: tuple[tuple[str, str], ...]) -> tuple[Candidate, ...]:
    return tuple([candidate for name, value in sorted(variables) for candidate in candidates_of(name, value)])


@lru_cache(maxsize=16)
def _secrets(values: tuple[tuple[str, str], ...]) -> Secrets:
    return Secrets(values)


def secrets_from(candidates: Iterable[Candidate]) -> Secrets:
    """Return the masks of some candidates."""
    return _secrets(tuple([(candidate.label, candidate.value) for candidate in candidates]))


class _Known:
    """The secrets that this process has met, except for values that have turned out to be public."""

    def __init__(self) -> None:
        self.labels: dict[str, str] = {}
        """The label of each value."""
        self.public_values: set[str] = set()
        self.literals: set[str] = set()
        """The values for which `is_literal` was true."""
        self.secrets: Secrets | None = None
        """None after a change."""


_KNOWN: Final = _Known()


def remember(candidates: Iterable[Candidate], public_values: Iterable[str] = ()) -> None:
    """Add to `known_secrets`, and exempt some values from it."""
    sizes = len(_KNOWN.labels), len(_KNOWN.public_values)
    for candidate in candidates:
        _KNOWN.labels.setdefault(candidate.value, candidate.label)
    _KNOWN.public_values.update(public_values)
    if sizes != (len(_KNOWN.labels), len(_KNOWN.public_values)):
        _KNOWN.secrets = None


def is_literal(candidate: Candidate, file_text: str = "") -> bool:
    """Tell whether the user wrote a value in the project's source or in a scenario file, so that its variable matches by chance.

    A credential never counts, because a reference is the safer mistake.
    """
    from simharness.support.project_source import imported_source  # noqa: PLC0415  # slow to import, and seldom needed

    if candidate.is_credential:
        return False
    value = candidate.value
    is_referenced = re.search(re.escape(OPENING + candidate.label) + "[|#}]", file_text)
    is_in_file = not is_referenced and (value in file_text or json.dumps(value, ensure_ascii=False)[1:-1] in file_text)
    if is_in_file or value in imported_source():
        _KNOWN.literals.add(value)
    return value in _KNOWN.literals


def variables_read_for(settings: str) -> dict[str, str]:
    """Return the shell variables that the project's source reads by name, and whose values are in `settings`."""
    from simharness.support.project_source import imported_source  # noqa: PLC0415  # slow to import, and seldom needed

    variables = {}
    for read in _VARIABLE_READ.finditer(imported_source()):
        name = read["name"]
        value = os.environ.get(name)
        if value is None or value not in settings or _STANDARD_NAME.fullmatch(name):
            continue
        # A short value may match by chance, so it counts only if the read would raise `KeyError` without it.
        if len(value) >= MIN_CHARS or (read["subscript"] and re.search(rf"(?<!\w){re.escape(value)}(?!\w)", settings)):
            variables[name] = value
    return variables


def known_secrets() -> Secrets:
    """Return the secrets of the environment, and of every scenario and `env_file` that this process has used."""
    if _KNOWN.secrets is None:
        remember(candidate for candidate in shell_candidates() if not candidate.is_plain)
        labels = _KNOWN.labels
        _KNOWN.secrets = _secrets(
            tuple([(labels[value], value) for value in labels if value not in _KNOWN.public_values])
        )
    return _KNOWN.secrets
