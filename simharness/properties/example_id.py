"""Identifies an example of a sweep: a seed, and the steps that take their random numbers from other seeds."""

from typing import Final, NamedTuple

TO_THE_END: Final = 1 << 31
"""More steps than any example has."""


class Redraw(NamedTuple):
    """The steps from `first` to `last` (excluded) draw from `seed`."""

    first: int
    last: int
    seed: int


class ExampleId(NamedTuple):
    """One example. Its steps are the rules of a property, or the numbers of a space.

    Only random numbers differ between examples. So each one is an example that the property itself could draw.
    """

    seed: int
    redraws: tuple[Redraw, ...] = ()

    def seed_of(self, step: int) -> int:
        """Return the seed from which a step draws. The latest redraw wins."""
        return next((seed for first, last, seed in reversed(self.redraws) if first <= step < last), self.seed)

    def redrawn(self, redraw: Redraw) -> "ExampleId":
        """Return a variant of this example."""
        visible = [old for old in self.redraws if old.first < redraw.first or old.last > redraw.last]
        return ExampleId(self.seed, (*visible, redraw))
