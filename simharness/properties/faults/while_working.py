"""Faults for a single program, at the instants at which it works.

Such a program has no messages that a fault could follow, and often ends in a small part of the run. Most drawn times miss it.
"""

from typing import Final

from hypothesis import strategies as st

from simharness.properties._hypothesis import Draws

_MAX_FAULTS: Final = 3
_FIRST: Final = st.sampled_from((1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 64, 128))
_GROWTH_PERCENT: Final = st.sampled_from((200, 150, 300, 500, 1_000, 3_000))


class WorkSchedule:
    """Chooses the instants of work that faults follow.

    The length of the work is unknown in advance. So the gaps grow by a factor: ten instants and ten thousand both get faults.
    """

    def __init__(self, draws: Draws) -> None:
        self._draws, self._instants, self._left = draws, 0, _MAX_FAULTS
        self._next = draws(_FIRST)

    def is_due(self) -> bool:
        """Count an instant of work, and tell whether a fault follows it."""
        self._instants += 1
        if self._instants < self._next or not self._left:
            return False
        self._left -= 1
        self._next = self._instants * self._draws(_GROWTH_PERCENT) // 100 + 1
        return True
