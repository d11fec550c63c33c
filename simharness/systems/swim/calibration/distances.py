"""Distances between two measurements. Each one is symmetric. Equal measurements have the distance 0 or 1, as its docstring says."""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Final

import msgspec

PERCENTILES: Final = (50, 90, 99)
"""The percentiles that §11.3 names."""


class Distribution(msgspec.Struct, frozen=True):
    """A weighted sample, stored as its percentiles 0 to 100.

    Percentiles use the nearest rank: the least value for which the values up to it have at least that share of the weight.
    """

    count: int
    percentiles: tuple[float, ...]

    def at(self, percent: int) -> float:
        """Return a percentile, from 0 (least) to 100 (greatest)."""
        return self.percentiles[percent]


def distribution(values: Sequence[float], weights: Sequence[float] | None = None) -> Distribution:
    """Summarise a sample that is not empty. Without weights, all values have the same weight."""
    pairs = sorted(zip(values, [1.0] * len(values) if weights is None else weights, strict=True))
    total = sum(weight for _, weight in pairs)
    samples: list[float] = []
    reached, index = pairs[0][1], 0
    for percent in range(100):
        while reached < total * percent / 100 and index < len(pairs) - 1:
            index += 1
            reached += pairs[index][1]
        samples.append(pairs[index][0])
    samples.append(pairs[-1][0])
    return Distribution(len(pairs), tuple(samples))


def median(values: Sequence[float]) -> float:
    """Return the median of a sample that is not empty: the mean of the two middle values if their number is even."""
    ordered, middle = sorted(values), len(values) // 2
    return ordered[middle] if len(values) % 2 else (ordered[middle - 1] + ordered[middle]) / 2


def ratio(a: float, b: float) -> float:
    """Return the larger figure divided by the smaller: 1 if equal, infinite if only one is 0 or the signs differ."""
    if a == b:
        return 1.0
    if a == 0 or b == 0 or (a < 0) != (b < 0):
        return inf
    return max(abs(a), abs(b)) / min(abs(a), abs(b))


def total_variation(a: Mapping[str, int], b: Mapping[str, int]) -> float:
    """Return half the sum of |share in a - share in b| over all categories.

    It is 0 if the shares are equal, and 1 if no category is common or one side is empty.
    """
    total_a, total_b = sum(a.values()), sum(b.values())
    if not total_a or not total_b:
        return float(total_a != total_b)
    names = sorted({**a, **b})
    return sum(abs(a.get(name, 0) / total_a - b.get(name, 0) / total_b) for name in names) / 2
