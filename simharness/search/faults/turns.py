"""Give the fault kinds that have had no effect yet a turn, so that even a short search of a property tries each kind."""

from collections.abc import Collection, Iterable
from typing import Final

_TURNS: Final = (2, 3, 5, 9, 17)
"""The examples that take the untried kinds. Some kinds never have an effect, so the gaps grow."""


class KindTurns:
    """The state of one search loop. Call `begin_example` and `add` in turn. A rejected example needs no `add`."""

    def __init__(self) -> None:
        self._examples = 0
        self._tried: set[str] = set()

    def begin_example(self) -> Collection[str] | None:
        """Return the kinds that have had an effect, if this example is to try all others. Otherwise return None."""
        self._examples += 1
        return frozenset(self._tried) if self._examples in _TURNS else None

    def add(self, kinds: Iterable[str]) -> None:
        """Note the kinds that have had an effect in an example."""
        self._tried.update(kinds)
