"""Basic statistics for calibration: percentiles, medians, and symmetric distances between measurements."""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Final

import msgspec

PERCENTILES: Final = (50, 90, 99)
"""The percentiles by which distributions are compared (specification §11.3)."""


class Distribution(msgspec.Struct, frozen=True):
    """A weighted sample, stored as its percentiles 0 to 100.

    The p-th percentile is the smallest value whose cumulative weight is at least p % of the total
    (the nearest-rank method).
    """

    count: int
    percentiles: tuple[float, ...]

    def at(self, percent: int) -> float:
        """Return a percentile, from 0 (least) to 100 (greatest)."""
        return self.percentiles[percent]


def distribution(values: Sequence[float], weights: Sequence[float] | None = None) -> Distribution:
    """Summarise a sample that is not empty. Without weights, all values have the same weight."""
    if weights is None:
        weights = [1.0] * len(values)
    pairs = sorted(zip(values, weights, strict=True))
    sorted_values = [value for value, _ in pairs]
    sorted_weights = [weight for _, weight in pairs]
    total_weight = sum(sorted_weights)

    percentiles: list[float] = []
    index = 0
    cumulative_weight = sorted_weights[0]
    for percent in range(100):
        while cumulative_weight < total_weight * percent / 100 and index < len(pairs) - 1:
            index += 1
            cumulative_weight += sorted_weights[index]
        percentiles.append(sorted_values[index])
    percentiles.append(sorted_values[-1])
    return Distribution(len(pairs), tuple(percentiles))


def median(values: Sequence[float]) -> float:
    """Return the median of a sample that is not empty: the mean of the two middle values if their number is even."""
    ordered = sorted(values)
    middle = len(values) // 2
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
    total_a = sum(a.values())
    total_b = sum(b.values())
    if not total_a or not total_b:
        return float(total_a != total_b)
    names = sorted({**a, **b})
    return sum(abs(a.get(name, 0) / total_a - b.get(name, 0) / total_b) for name in names) / 2
