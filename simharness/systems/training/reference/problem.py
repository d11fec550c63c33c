"""Rebuild a scenario's training problem (model, samples, initial parameters) for the checkers.

The simulated workers generate the same data from the same seed. This module deliberately shares no
code with them, and follows only docs/specification/training.md, sections 3 and 4. The order of the
random draws must therefore not change. A test compares the two implementations.

Values are fixed-point integers: "over 2**10" means that the real value is the integer / 2**10.
"""

from collections.abc import Mapping, Sequence
from itertools import accumulate
from typing import Any, Final, Literal, NamedTuple

from simharness.simulator.rng.streams import Root, Stream

ModelName = Literal["linear", "sqhinge", "mlp"]

FEATURE_BITS: Final = 10
TARGET_BITS: Final = 16
_FEATURE_ONE: Final = 1 << FEATURE_BITS
_TARGET_ONE: Final = 1 << TARGET_BITS
_MAX_NOISE: Final = 3000
"""The largest noise that is added to a target, over 2**16."""
SYSTEM: Final = "training"
"""The name under which the random streams are derived from the seed."""


class TrainingProblem(NamedTuple):
    """Model, optimiser and data. Rates are (numerator, denominator)."""

    model: ModelName
    features: int
    hidden: int
    """The number of hidden units. Only the `mlp` model uses it."""
    learning_rate: tuple[int, int]
    momentum: tuple[int, int]
    track_stats: bool
    """Whether the parameters end with running means of each feature and of its square."""
    micro_batch_size: int
    """The maximum size of a micro-batch, or 0 if batches are not split."""
    rows: tuple[tuple[int, ...], ...]
    """Features of each sample, over 2**10."""
    targets: tuple[int, ...]
    """Target of each sample, over 2**16."""
    start: tuple[int, ...]
    """The initial parameters, including any running statistics, over 2**16."""

    @property
    def trained(self) -> int:
        """How many entries of the parameter vector have a gradient: all but the running statistics."""
        return trained(self.model, self.features, self.hidden)


def trained(model: str, features: int, hidden: int) -> int:
    """Return the number of trained parameters of a model."""
    if model == "mlp":
        # Each hidden unit has input weights, a bias and an output weight. The output has a bias too.
        return hidden * (features + 2) + 1
    return features + 1


def problem_of(config: Mapping[str, Any], seed: int) -> TrainingProblem:
    """Build the problem from a worker's resolved `kind_config` and the scenario's seed."""
    model = config["model"]
    features = config["features"]
    hidden = config.get("hidden", 0)
    root = Root(seed)
    data = config.get("data")
    if data:
        rows = tuple(map(tuple, data["features"]))
        targets = tuple(data["targets"])
    else:
        rows, targets = _draw_samples(root.system(SYSTEM, "data"), model, features, config["samples"])
    track_stats = bool(config.get("track_stats", False))
    start = _initial_parameters(config, root, model, trained(model, features, hidden))
    if track_stats:
        start += (0,) * (2 * features)
    return TrainingProblem(
        model=model,
        features=features,
        hidden=hidden,
        learning_rate=tuple(config["learning_rate"]),
        momentum=tuple(config["momentum"]),
        track_stats=track_stats,
        micro_batch_size=config.get("micro_batch_size", 0),
        rows=rows,
        targets=targets,
        start=start,
    )


def _draw_grid_value(stream: Stream) -> int:
    """Draw a uniform value from -1 to 1 inclusive, over 2**10."""
    return stream.below(2 * _FEATURE_ONE + 1) - _FEATURE_ONE


def _draw_samples(
    stream: Stream, model: str, features: int, samples: int
) -> tuple[tuple[tuple[int, ...], ...], tuple[int, ...]]:
    """Draw the features and targets. The targets come from a random linear "teacher", plus noise."""
    teacher = [_draw_grid_value(stream) for _ in range(features + 1)]
    rows = []
    targets = []
    for _ in range(samples):
        row = tuple([_draw_grid_value(stream) for _ in range(features)])
        prediction = sum(weight * feature for weight, feature in zip(teacher, (*row, _FEATURE_ONE), strict=True))
        noise = stream.below(2 * _MAX_NOISE + 1) - _MAX_NOISE
        target = (prediction >> (2 * FEATURE_BITS - TARGET_BITS)) + noise
        if model == "sqhinge":
            # A classifier's labels are 1 and -1.
            target = _TARGET_ONE if target >= 0 else -_TARGET_ONE
        rows.append(row)
        targets.append(target)
    return tuple(rows), tuple(targets)


def _initial_parameters(config: Mapping[str, Any], root: Root, model: str, count: int) -> tuple[int, ...]:
    initial_weights: Sequence[int] | None = config.get("initial_weights")
    if initial_weights:
        return tuple(initial_weights)
    default_init = "grid" if model == "mlp" else "zeros"
    if config.get("init", default_init) == "zeros":
        return (0,) * count
    stream = root.system(SYSTEM, "init")
    return tuple(_draw_grid_value(stream) << (TARGET_BITS - FEATURE_BITS) for _ in range(count))


def shards(sizes: Sequence[int]) -> tuple[range, ...]:
    """Split the sample indices into consecutive ranges of the given sizes, one per worker."""
    ends = list(accumulate(sizes))
    return tuple(range(end - size, end) for size, end in zip(sizes, ends, strict=True))
