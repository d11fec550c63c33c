"""Read an `env_file`: lines of `NAME=value`, in the syntax of python-dotenv. No error quotes anything from the file."""

import os
from functools import lru_cache
from io import StringIO
from pathlib import Path

from simharness.support.errors import InputError
from simharness.support.run_context.source_watch import note_sources
from simharness.support.safe_repr import printable
from simharness.support.secret_sources import Candidate, candidates_of


def read_variables(path: str) -> dict[str, str]:
    """Return the variables of a file. `${NAME}` is not expanded, because a peer sees nothing of the shell.

    Raises:
        InputError: If it is missing or malformed.
    """
    return dict(_parse(read_text(path), path))


@lru_cache(maxsize=64)
def _parse(text: str, path: str) -> tuple[tuple[str, str], ...]:
    # `dotenv_values` would skip a malformed line with a warning.
    from dotenv.parser import parse_stream  # noqa: PLC0415  # slow to import

    pairs = []
    for name, value, (source, first_line), is_malformed in parse_stream(StringIO(text)):
        if name is not None and value is not None and "\0" not in source:
            pairs.append((name, value))
        elif is_malformed or name is not None:
            blank_lines = source.removesuffix(source.lstrip()).count("\n")
            raise _refusal(path, f"line {first_line + blank_lines} has another form")
    return tuple(pairs)


def read_text(path: str) -> str:
    """Return the text of a file.

    Raises:
        InputError: If it is missing or not UTF-8.
    """
    note_sources([str(Path(path).absolute())])
    try:
        return Path(path).read_text("utf-8-sig")
    except FileNotFoundError:
        raise _refusal(path, "it is missing. Create it, or run from the directory in which the test ran") from None
    except (OSError, ValueError) as error:
        raise _refusal(path, getattr(error, "strerror", "it is not UTF-8 text")) from None


def file_candidates(path: str) -> list[Candidate]:
    """Return the candidates in an `env_file`. There are none if it cannot be read, which a run reports."""
    try:
        variables = read_variables(path) if os.path.isfile(path) else {}  # noqa: PTH113  # it never raises
    except InputError:
        return []
    return [candidate for name, value in variables.items() for candidate in candidates_of(name, value, path)]


def _refusal(path: str, reason: str) -> InputError:
    return InputError(file=printable(path), field="env_file", rule=f"must be a file of NAME=value lines: {reason}")
