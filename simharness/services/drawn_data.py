"""The value of `st.data()` in a service test. The function runs outside the process of the search, so it draws from a seed."""

import dataclasses
from contextlib import suppress
from typing import Final, TypeVar

from hypothesis import note, reject
from hypothesis.errors import InvalidArgument
from hypothesis.strategies import SearchStrategy

from simharness.search.draws._hypothesis import sampler

_T = TypeVar("_T")

_ATTEMPTS: Final = 100
"""A filter may reject the values of some attempts. After so many, the example is abandoned, as after a failed `assume`."""


@dataclasses.dataclass
class DrawnData:
    """Draws the values that a seed determines. They do not shrink one by one, as arguments do."""

    seed: int

    def __post_init__(self) -> None:
        self._count = 0

    def draw(self, strategy: SearchStrategy[_T], label: object = None) -> _T:
        """Return a value of a strategy. The report of a failure shows it, with its label."""
        self._count += 1
        count, sample = self._count, sampler(strategy)
        for attempt in range(_ATTEMPTS):
            for value in sample(f"{self.seed} {count} {attempt}"):
                with suppress(InvalidArgument):  # only the main thread of the test can have notes
                    note(f"Draw {count}{'' if label is None else f' ({label})'}: {value!r}")
                return value
        return reject()
