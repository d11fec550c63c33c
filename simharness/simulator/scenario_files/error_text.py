"""Formats values, types and suggestions for error messages, in one short line."""

import re
from collections.abc import Sequence
from typing import Any, Final

from simharness.support.safe_repr import printable

_MAX_CHARS: Final = 60
_MIN_SIMILARITY: Final = 0.75
"""How similar a known name must be, from 0 to 1, to be suggested as the fix for a typo."""
_BARE_KEY: Final = re.compile(r"[A-Za-z0-9_-]{1,60}")
_CAMEL_CASE_BOUNDARY: Final = r"(?<=[a-z0-9])(?=[A-Z])"
_TIME_UNIT_SUFFIX: Final = r"_(?:ms|us|s|secs?|seconds|millis|micros)$"
_TYPE_WORDS: Final = {
    "bool": "a boolean",
    "int": "an integer",
    "float": "a float",
    "str": "a string",
    "list": "an array",
    "dict": "a table",
}


def type_word(value: Any) -> str:
    """Return the TOML name of the value's type, with an article. A table that Python code builds may have other types."""
    name = type(value).__name__
    if name in ("date", "time", "datetime"):
        return "a date or time"
    return _TYPE_WORDS.get(name, f"a {name}")


def quote_text(text: str) -> str:
    """Return a string from the file, quoted, printable and shortened to one line."""
    return repr(text if len(text) <= _MAX_CHARS else text[:_MAX_CHARS] + "...")


def key_shown(key: str) -> str:
    """Return a key in TOML syntax: bare if possible, else quoted."""
    return key if _BARE_KEY.fullmatch(key) else quote_text(key)


def first_line(text: str) -> str:
    """Return the first line of a text from other software."""
    return printable(text.split("\n", 1)[0])


def suggestion(name: str, known: Sequence[str]) -> str | None:
    """Return the known name that was probably meant: it differs in unit, case, number or suffix, or by a typing error."""
    if len(name) > _MAX_CHARS:
        return None
    snake = re.sub(_CAMEL_CASE_BOUNDARY, "_", name).replace("-", "_").lower()
    bare = re.sub(_TIME_UNIT_SUFFIX, "", snake)
    for guess in (snake, f"{bare}_ns", f"{snake}s", snake.removesuffix("s")):
        if guess in known:
            return guess
    longer = [guess for guess in known if guess.startswith(f"{snake}_")]
    if len(longer) == 1:
        return longer[0]
    from difflib import get_close_matches  # noqa: PLC0415  # slow to import, and needed only for a wrong name

    return next(iter(get_close_matches(snake, known, n=1, cutoff=_MIN_SIMILARITY)), None)


def unknown(what: str, name: str, known: Sequence[str]) -> str:
    """Return the error message for a name that is not in `known`, with the best suggestion or all choices."""
    guess = suggestion(name, known)
    if guess is not None:
        return f"unknown {what}; write {guess}"
    return f"unknown {what}; known: {', '.join(known)}" if known else f"unknown {what}"
