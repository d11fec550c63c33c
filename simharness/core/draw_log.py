"""The random draws that make one example of a sweep, by name. A guided sweep keeps some of them for a later example."""

from collections import Counter
from collections.abc import Mapping
from typing import Final

LARGEST: Final = -1
"""A kept value that stands for the largest one, whatever the bound."""


class DrawLog:
    """Notes each draw, and replaces those that are `kept`.

    A draw is an integer below a bound. A kept value stays below it, so each example is one that chance alone could give.
    """

    def __init__(self, kept: Mapping[str, int] | None = None) -> None:
        self._kept = kept or {}
        self.values: dict[str, int] = {}
        """The draws so far, in order."""
        self.sizes: list[str] = []
        """The names of those that are sizes."""
        self._counts: Counter[str] = Counter()
        self._bound = self._bound_before = 0

    def named(self, name: str, bound: int, drawn: int) -> int:
        """Return the kept value of this name, or else the one that was drawn."""
        value = self.values[name] = self._kept.get(name, drawn) % bound
        return value

    def size(self, name: str, bound: int, drawn: int) -> int:
        """Do the same for a size: a larger value lets more happen in a run, as more steps or more processes do."""
        self.sizes.append(name)
        return self.named(name, bound, drawn)

    def unnamed(self, bound: int, drawn: int) -> int:
        """Do the same for a draw without a name. It is known by its bound, the bound before it, and how often that pair occurred.

        So the duration of the second pause, say, has the same name in most examples, whatever came before it.
        """
        if bound != self._bound:
            self._bound_before, self._bound = self._bound, bound
        place = f"{self._bound_before} {bound}"
        self._counts[place] += 1
        return self.named(f"{place} #{self._counts[place]}", bound, drawn)

    def begin_step(self) -> None:
        """Make the name of the next draw independent of the draw before it."""
        self._bound = 0

    def restart(self) -> None:
        """Begin again without any kept value, because the example was rejected."""
        self._kept, self.values, self.sizes, self._counts = {}, {}, [], Counter()
        self.begin_step()
