"""Chooses the examples of a guided sweep: variants of those that reached rare event patterns.

A variant keeps some draws of its parent, and takes the others from its own seed. Most variants keep only the draws that are
unusually frequent in runs with the pattern, such as a kind of fault (directed swarm testing, Alipour et al. 2016). They also give
most sizes their largest value. The others repeat the parent until shortly before the pattern, and continue with other faults and
times.
"""

from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Mapping
from itertools import accumulate, islice
from math import isqrt
from typing import Annotated, Final, NamedTuple, Self

import msgspec

from simharness.core.draw_log import LARGEST, DrawLog
from simharness.core.rng import Root, Stream
from simharness.sweep.row_file import Row

_LEAST_LAG: Final = 4
_LAG_SHARE: Final = 16
"""A choice ignores the latest runs: a sixteenth of all, and at least four. So many can run at the same time."""
_FIRST_BLIND: Final = 16
_BLIND_EVERY: Final = 8
"""The first runs, and each eighth one, are the plain examples of their seeds: the patterns may say nothing about the bug."""
_REPEATS_EVERY: Final = 16
"""One variant in so many repeats the beginning of its parent. With more of them, a sweep sees too few new examples."""
_PARENTS: Final = 4
_BEST_SHARE: Final = 8
"""The parent is among the best eighth of the runs with the pattern, or the best four: those whose patterns are rarest in total."""
_KEPT_PERCENT: Final = 90
"""How often a draw is kept that seems to help."""
_LARGEST_PERCENT: Final = 85
"""How often a size gets its largest value."""
_MOST_RUNS: Final = 4_096
_MOST_PATTERNS: Final = 20_000
"""These limit the memory, also if events contain random words."""
_ONE: Final = 1 << 16
"""The rarity of a pattern that one run has reached."""


class ExampleId(NamedTuple):
    """One example of a sweep."""

    seed: int
    kept: dict[str, int] | None = None
    """The draws that a guide has chosen; None in a blind sweep."""

    def fields(self) -> Row:
        """Return the fields of a row that name the example."""
        return {"seed": self.seed} | ({} if self.kept is None else {"guided": True})

    def fields_for_guide(self, log: DrawLog, patterns: Mapping[str, int]) -> Row:
        """Return the fields of `GuidedRow` for the run of this example, and the draws that repeat it."""
        return {"kept": self.kept, "draws": log.values, "sizes": log.sizes, "patterns": patterns}


class GuidedRow(msgspec.Struct, kw_only=True):
    """The fields of a row that the guide reads."""

    draws: dict[str, int] = {}
    sizes: list[str] = []
    patterns: dict[str, Annotated[int, msgspec.Meta(ge=0)]] = {}
    """Each event pattern, and the number of draws before it first occurred."""


class Guide:
    """An iterator over the examples for the seeds from `first` to `last` (excluded).

    It is exhausted for a while if it waits for rows, and continues after `learn`. Each choice depends on a fixed range of rows, so
    the number of workers does not change it.
    """

    def __init__(self, first: int, last: int) -> None:
        self._first, self._runs = first, last - first
        self._chosen = self._used = 0
        self._rows: deque[GuidedRow] = deque()
        self._corpus = _Corpus()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> ExampleId:
        needed = self._chosen + 1 - min(_MOST_RUNS, max(_LEAST_LAG, self._chosen // _LAG_SHARE))
        if self._chosen == self._runs or self._used + len(self._rows) < needed:
            raise StopIteration
        while self._used < needed:
            self._used += 1
            self._corpus.add(self._rows.popleft())
        seed = self._first + self._chosen
        is_blind = self._chosen < _FIRST_BLIND or self._chosen % _BLIND_EVERY == 0
        self._chosen += 1
        return ExampleId(seed, {} if is_blind else self._corpus.variant(Root(seed).system("sweep", "guide")))

    def learn(self, row: Row) -> None:
        """Take the row of the next seed."""
        self._rows.append(msgspec.convert(row, GuidedRow))


class _Corpus:
    """Earlier runs. A set of runs is an integer with one bit for each."""

    def __init__(self) -> None:
        self._reached: Counter[str] = Counter()
        """How many runs of the whole sweep have reached each pattern."""
        self._hold([])

    def add(self, run: GuidedRow) -> None:
        """Add a run. A full corpus keeps its best and its latest runs."""
        has_room = len(self._reached) < _MOST_PATTERNS
        run.patterns = {name: place for name, place in run.patterns.items() if has_room or name in self._reached}
        self._reached.update(run.patterns.keys())
        self._index(run)
        size = len(self._runs)
        if size == _MOST_RUNS:
            staying = dict.fromkeys([*self._ranking[: size // 8], *range(size // 2, size)])
            self._hold([self._runs[number] for number in staying])
        elif size - len(self._ranking) > size // _LAG_SHARE:
            self._rank()

    def variant(self, random: Stream) -> dict[str, int]:
        """Choose a pattern, a rare one more often, and return the draws to keep for it."""
        if not self._targets:
            return {}
        pattern = self._targets[bisect_right(self._weights, random.u64() % self._weights[-1])]
        reaching = self._with_pattern[pattern]
        ranked = (number for number in self._ranking if reaching >> number & 1)
        parents = list(islice(ranked, max(_PARENTS, reaching.bit_count() // _BEST_SHARE)))
        best = sum(1 << number for number in parents)
        parent = self._runs[parents[random.below(len(parents))]]
        if random.below(_REPEATS_EVERY) == 0:
            back = random.below(1 << random.below(5))  # the last faults may prevent more
            return dict(list(parent.draws.items())[: max(0, parent.patterns[pattern] - back)])
        helping = [draw for draw in parent.draws.items() if self._helps(draw, reaching) or self._helps(draw, best)]
        kept = dict(draw for draw in helping if random.below(100) < _KEPT_PERCENT)
        return kept | {name: LARGEST for name in parent.sizes if random.below(100) < _LARGEST_PERCENT}

    def _helps(self, draw: tuple[str, int], runs: int) -> bool:
        """Tell whether these runs have a draw more often than chance would give, by over one standard deviation."""
        asking, having = self._with_name[draw[0]], self._with_draw[draw]
        asked, had, trials = asking.bit_count(), having.bit_count(), (runs & asking).bit_count()
        excess = (runs & having).bit_count() * asked - trials * had
        return excess > 0 and excess * excess > trials * had * (asked - had) + asked * asked // 4

    def _hold(self, runs: list[GuidedRow]) -> None:
        self._runs: list[GuidedRow] = []
        self._with_pattern: dict[str, int] = {}
        self._with_name: dict[str, int] = {}
        self._with_draw: dict[tuple[str, int], int] = {}
        for run in runs:
            self._index(run)
        self._rank()

    def _index(self, run: GuidedRow) -> None:
        bit = 1 << len(self._runs)
        self._runs.append(run)
        for pattern in run.patterns:
            self._with_pattern[pattern] = self._with_pattern.get(pattern, 0) | bit
        for draw in run.draws.items():
            self._with_name[draw[0]] = self._with_name.get(draw[0], 0) | bit
            self._with_draw[draw] = self._with_draw.get(draw, 0) | bit

    def _rank(self) -> None:
        """Order the runs by the total rarity of their patterns.

        A pattern is chosen by the square root of its rarity. By rarity itself, a few rich runs would get nearly all variants.
        """
        rarity = {pattern: 1 + _ONE // self._reached[pattern] for pattern in self._with_pattern}
        self._targets, self._weights = list(rarity), list(accumulate(map(isqrt, rarity.values())))
        totals = [sum(map(rarity.__getitem__, run.patterns)) for run in self._runs]
        self._ranking: list[int] = sorted(range(len(totals)), key=lambda number: (-totals[number], -number))
