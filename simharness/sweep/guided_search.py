"""Chooses the examples of a guided sweep: variants of those that reached rare event patterns.

A variant repeats the steps of an example until its rare pattern, and continues with other faults. Or it draws one earlier step
anew, such as a fault or the time before it. The preference for rare patterns follows FairFuzz (Lemieux and Sen 2018).
"""

from collections import deque
from typing import Final, Self

import msgspec

from simharness.core.rng import Root, Stream
from simharness.properties.example_id import TO_THE_END, ExampleId, Redraw
from simharness.sweep.row_file import Row

_LEAST_LAG: Final = 4
_LAG_SHARE: Final = 16
"""A choice ignores the latest runs: a sixteenth of all, and at least four. So many can run at the same time."""
_BLIND_EVERY: Final = 2
"""Every second run is the plain example of its seed, because the patterns may say nothing about the bug."""
_MOST_PATTERNS: Final = 20_000
"""Limits the memory if events contain random words."""


class _Pattern(msgspec.Struct):
    """The latest example that reached a pattern in the fewest steps."""

    example: ExampleId
    step: int
    uses: int = 0
    """The runs that reached the pattern, and the variants that were made for it."""


class Guide:
    """An iterator over the seeds from `first` to `last` (excluded), each with the example to run for it.

    It is exhausted for a while if it waits for rows, and continues after `learn`. Each choice depends on a fixed range of rows, so
    the number of workers does not change it.
    """

    def __init__(self, first: int, last: int) -> None:
        self._first, self._runs = first, last - first
        self._chosen = self._used = 0
        self._examples: deque[ExampleId] = deque()
        self._rows: deque[Row] = deque()
        self._patterns: dict[str, _Pattern] = {}

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> tuple[int, ExampleId]:
        needed = self._chosen + 1 - max(_LEAST_LAG, self._chosen // _LAG_SHARE)
        if self._chosen == self._runs or self._used + len(self._rows) < needed:
            raise StopIteration
        while self._used < needed:
            self._use(self._examples.popleft(), self._rows.popleft())
        seed = self._first + self._chosen
        is_blind = self._chosen % _BLIND_EVERY == 0 or not self._patterns
        self._examples.append(ExampleId(seed) if is_blind else self._variant(seed))
        self._chosen += 1
        return seed, self._examples[-1]

    def learn(self, row: Row) -> None:
        """Take the row of the next seed."""
        self._rows.append(row)

    def _use(self, example: ExampleId, row: Row) -> None:
        self._used += 1
        for name, step in row.get("patterns", {}).items():
            if name in self._patterns or len(self._patterns) < _MOST_PATTERNS:
                pattern = self._patterns.setdefault(name, _Pattern(example, step))
                pattern.uses += 1
                if step <= pattern.step:
                    pattern.example, pattern.step = example, step

    def _variant(self, seed: int) -> ExampleId:
        random = Root(seed).system("sweep", "guide")
        pattern = self._rarest(random)
        pattern.uses += 1
        if random.below(2):
            back = random.below(1 << random.below(4))  # the last steps may have injected faults that prevent more
            return pattern.example.redrawn(Redraw(max(0, pattern.step + 1 - back), TO_THE_END, seed))
        step = random.below(pattern.step + 1)
        return pattern.example.redrawn(Redraw(step, step + 1, seed))

    def _rarest(self, random: Stream) -> _Pattern:
        fewest = min(pattern.uses for pattern in self._patterns.values())
        rarest = [pattern for pattern in self._patterns.values() if pattern.uses == fewest]
        return rarest[random.below(len(rarest))]
