"""A bounded memoisation table for `wire.py`, where most messages repeat the same ids and gossip."""

from collections.abc import Callable
from typing import TypeVar

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")


class Cache(dict[_Key, _Value]):
    """A dict that fills itself: `cache[key]` returns `compute(key)`.

    A hit is a plain dict lookup, which is several times faster than a call through `lru_cache`. In
    return there is no record of recent use, so a cache that has reached `size` entries is emptied.
    """

    def __init__(self, compute: Callable[[_Key], _Value], size: int = 4_096) -> None:
        self._compute = compute
        self._size = size

    def __missing__(self, key: _Key) -> _Value:
        if len(self) >= self._size:
            self.clear()
        value = self[key] = self._compute(key)
        return value
