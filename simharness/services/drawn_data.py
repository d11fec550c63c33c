"""The stand-in for `st.data()` in a service test.

The test function runs in another process than Hypothesis, so it cannot draw interactively. The
search draws a seed instead (see `arguments.py`), and the test derives its values from that seed.
"""

import dataclasses
from contextlib import suppress
from typing import Final, TypeVar

from hypothesis import note, reject
from hypothesis.errors import InvalidArgument
from hypothesis.strategies import SearchStrategy

from simharness.search.draws._hypothesis import sampler

_T = TypeVar("_T")

_ATTEMPTS: Final = 100
"""If a filter rejects this many attempts in a row, the example is abandoned as if `assume` had failed."""


@dataclasses.dataclass
class DrawnData:
    """Draws values deterministically from a seed. Unlike arguments, they do not shrink individually."""

    seed: int

    def __post_init__(self) -> None:
        self._count = 0

    def draw(self, strategy: SearchStrategy[_T], label: object = None) -> _T:
        """Return a value of a strategy. The report of a failure shows it, with its label."""
        self._count += 1
        draw_number = self._count
        sample = sampler(strategy)
        for attempt in range(_ATTEMPTS):
            values = sample(f"{self.seed} {draw_number} {attempt}")  # one value, or none if rejected
            if values:
                suffix = "" if label is None else f" ({label})"
                with suppress(InvalidArgument):  # only the test's main thread can add notes
                    note(f"Draw {draw_number}{suffix}: {values[0]!r}")
                return values[0]
        return reject()
