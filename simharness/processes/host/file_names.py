"""Removes the values from the names of files, so that a service has few sites however many files it writes (ruling SV3)."""

import re
from functools import lru_cache
from typing import Final

_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
_DIRECTORY_OF_TEMPFILE: Final = re.compile(r"\btmp[a-z0-9_]{8}\b")
_RANDOM_PART: Final = re.compile(r"\w{6,}")
"""`mkstemp` of C draws six characters, and that of Python eight. They may all be letters."""
_WORD: Final = re.compile(r"[^ -/:-@\[-`{-~]+")
"""All between the punctuation marks of ASCII."""
_STEM: Final = re.compile(r"(?![0-9A-Fa-f]{6,}$)([A-Za-z]+)([0-9]*)")
"""Letters, and perhaps a number behind them. A long hexadecimal word is an id."""
_VALUES: Final = re.compile(r"\*([-_.: ]*\*)+")
_MIN_STEM: Final = 3


@lru_cache(maxsize=4096)  # each example changes the same files again
def without_values(path: str, *, is_temporary: bool = False) -> str:
    """Return a path with `*` for its numbers, ids and random parts, such as `pg_wal/*` or `segment*.log`."""
    directory, slash, name = path.rpartition("/")
    path = directory + slash + (_RANDOM_PART.sub("*", name) if is_temporary else name)
    path = _DIRECTORY_OF_TEMPFILE.sub("*", _UUID.sub("*", path))
    return _VALUES.sub("*", _WORD.sub(_without_number, path))


def _without_number(word: re.Match[str]) -> str:
    if (match := _STEM.fullmatch(word[0])) is None:
        return "*"
    letters, number = match.groups()
    if not number:
        return letters
    return f"{letters}*" if len(letters) >= _MIN_STEM else "*"
