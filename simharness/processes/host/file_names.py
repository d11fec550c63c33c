"""Reduce a file path to a pattern by replacing its numbers, ids and random parts with `*`.

`file_sites.py` treats each pattern as one place at which a service can crash. Grouping the paths
keeps the number of such places small, however many files the service writes.
"""

import re
from functools import lru_cache
from typing import Final

_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
_TEMPFILE_NAME: Final = re.compile(r"\btmp[a-z0-9_]{8}\b")
_RANDOM_PART: Final = re.compile(r"\w{6,}")
"""`mkstemp` generates six random characters in C and eight in Python. They may all be letters."""
_WORD: Final = re.compile(r"[^ -/:-@\[-`{-~]+")
"""A run of characters other than spaces and ASCII punctuation."""
_STEM: Final = re.compile(r"(?![0-9A-Fa-f]{6,}$)([A-Za-z]+)([0-9]*)")
"""Letters followed by an optional number. Long hexadecimal words are ids, and do not match."""
_ADJACENT_WILDCARDS: Final = re.compile(r"\*([-_.: ]*\*)+")
_MIN_STEM_LENGTH: Final = 3
"""A shorter prefix, as in `a17`, is treated as part of the number."""


@lru_cache(maxsize=4096)  # each example changes the same files again
def without_values(path: str, *, is_temporary: bool = False) -> str:
    """Return the pattern of a path, such as `pg_wal/*` or `segment*.log`.

    If the file is temporary, every long word in its name is assumed to be random.
    """
    if is_temporary:
        directory, slash, name = path.rpartition("/")
        path = directory + slash + _RANDOM_PART.sub("*", name)
    path = _UUID.sub("*", path)
    path = _TEMPFILE_NAME.sub("*", path)
    path = _WORD.sub(_mask_word, path)
    return _ADJACENT_WILDCARDS.sub("*", path)


def _mask_word(word: re.Match[str]) -> str:
    """Keep a plain word, turn `segment12` into `segment*`, and turn anything else into `*`."""
    if (match := _STEM.fullmatch(word[0])) is None:
        return "*"
    letters, number = match.groups()
    if not number:
        return letters
    return f"{letters}*" if len(letters) >= _MIN_STEM_LENGTH else "*"
