"""Generate a job's synthetic data set and initial parameters from seeded random streams.

All values are fixed-point integers, so they convert to float64 exactly. The targets come from a
random linear model, the teacher, plus noise.

`reference/problem.py` generates the same data independently, so the order of draws must not change:
the teacher's weights, its bias, and then the features and the noise of each sample.
"""

from itertools import accumulate
from typing import Final, NamedTuple, Protocol

from simharness.systems.training.config import FEATURE_BITS, TARGET_BITS, TARGET_ONE, TrainConfig

_ONE: Final = 1 << FEATURE_BITS
_MAX_NOISE: Final = 3_000


class Draws(Protocol):
    """A stream of random integers."""

    def below(self, bound: int) -> int:
        """Draw an unbiased integer in [0, bound)."""


class Data(NamedTuple):
    """A row of features and a target per sample, scaled by 2**FEATURE_BITS and 2**TARGET_BITS."""

    features: tuple[tuple[int, ...], ...]
    targets: tuple[int, ...]


def _draw_fixed_point(draws: Draws) -> int:
    """Draw a number in [-1, 1], scaled by 2**FEATURE_BITS."""
    return draws.below(2 * _ONE + 1) - _ONE


def draw_data(draws: Draws, config: TrainConfig) -> Data:
    """Return the job's samples. For the classifier `sqhinge`, the targets are reduced to their signs."""
    if config.data is not None:
        return Data(*config.data)
    if config.model == "payload":
        return Data(((),) * config.samples, (0,) * config.samples)
    *teacher_weights, bias = [_draw_fixed_point(draws) for _ in range(config.features + 1)]
    features = []
    targets = []
    for _ in range(config.samples):
        row = tuple([_draw_fixed_point(draws) for _ in range(config.features)])
        prediction = bias * _ONE + sum([weight * feature for weight, feature in zip(teacher_weights, row, strict=True)])
        noise = draws.below(2 * _MAX_NOISE + 1) - _MAX_NOISE
        # A product of two fixed-point numbers has twice the fractional bits.
        target = (prediction >> (2 * FEATURE_BITS - TARGET_BITS)) + noise
        if config.model == "sqhinge":
            target = TARGET_ONE if target >= 0 else -TARGET_ONE
        features.append(row)
        targets.append(target)
    return Data(tuple(features), tuple(targets))


def draw_start(draws: Draws, config: TrainConfig) -> tuple[int, ...]:
    """Return the initial parameters, scaled by 2**TARGET_BITS. Running statistics start at zero."""
    statistics = (0,) * (config.entries - config.trained)
    if config.initial_weights is not None:
        return config.initial_weights + statistics
    if config.init == "zeros":
        return (0,) * config.entries
    return tuple([_draw_fixed_point(draws) << TARGET_BITS - FEATURE_BITS for _ in range(config.trained)]) + statistics


def shards(sizes: tuple[int, ...]) -> tuple[range, ...]:
    """Assign each worker a consecutive range of sample ids, with the given sizes."""
    return tuple([range(end - size, end) for size, end in zip(sizes, accumulate(sizes), strict=True)])


def shuffled(samples: range, draws: Draws) -> tuple[int, ...]:
    """Return a permutation (Fisher-Yates, from the end)."""
    order = list(samples)
    for last in range(len(order) - 1, 0, -1):
        chosen = draws.below(last + 1)
        order[last], order[chosen] = order[chosen], order[last]
    return tuple(order)
