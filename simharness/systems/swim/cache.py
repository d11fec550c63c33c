"""A cache for encodings that most messages repeat."""

from collections.abc import Callable
from typing import TypeVar

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")


class Cache(dict[_Key, _Value]):
    """`cache[key]` is `compute(key)`. A full cache is emptied. A hit is one lookup, several times faster than with `lru_cache`."""

    def __init__(self, compute: Callable[[_Key], _Value], size: int = 4_096) -> None:
        self._compute, self._size = compute, size

    def __missing__(self, key: _Key) -> _Value:
        if len(self) >= self._size:
            self.clear()
        value = self[key] = self._compute(key)
        return value
