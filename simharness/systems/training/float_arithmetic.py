"""All floating-point arithmetic of training: gradients, and SGD with momentum.

The rest of the protocol treats a vector as opaque bytes (little-endian float64).

Every machine must compute the same bits, so do not reorder or further vectorise this code. It uses
only elementwise + - * /, abs and max. Dot products are Python loops over columns, because a matrix
product may add its terms in any order.

In the formulas, `x` has a row of `d` features per sample, `y` has the targets, `h` is the number of
hidden units, and `w` is the parameter vector, laid out as follows:

- `linear` and `sqhinge`: d weights, then the bias.
- `mlp`: h rows of d input weights, h hidden biases, h output weights, then the output bias.
- With `track_stats`, d running means of x and d running means of x * x follow.

The model `payload` only generates traffic: its gradient is always zero.
"""

import operator
import struct
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

import numpy as np
from numpy.typing import NDArray

from simharness.systems.training.config import FEATURE_BITS, TARGET_BITS, TrainConfig
from simharness.systems.training.data import Data

Vector = NDArray[np.float64]

FLOAT: Final = np.dtype("<f8")
FLOAT_BYTES: Final = 8
_SHORT_VECTOR_BYTES: Final = 16 * FLOAT_BYTES
_SMALL_TABLE: Final = 2_048
"""Up to this table size, computing all samples' gradients costs little more than one batch."""

_IGNORE_FLOAT_ERRORS: Final = np.errstate(all="ignore")
"""A diverging training ends in infinities and NaN. The invariants report that, so numpy's warnings are off."""


def vector(values: Sequence[int], bits: int) -> bytes:
    """Return the numbers `values[j] / 2**bits`; exact for integers of at most 53 bits."""
    return (np.array(values, dtype=FLOAT) / float(1 << bits)).tobytes()


def zeros(count: int) -> bytes:
    """Return `count` zeros."""
    return bytes(FLOAT_BYTES * count)


def add(left: bytes, right: bytes) -> bytes:
    """Add two vectors. Short vectors bypass numpy, which gives the same sums faster."""
    if len(left) > _SHORT_VECTOR_BYTES:
        return _add_with_numpy(left, right)
    layout = f"<{len(left) // FLOAT_BYTES}d"
    return struct.pack(layout, *map(operator.add, struct.unpack(layout, left), struct.unpack(layout, right)))


@_IGNORE_FLOAT_ERRORS
def _add_with_numpy(left: bytes, right: bytes) -> bytes:
    return (np.frombuffer(left, FLOAT) + np.frombuffer(right, FLOAT)).tobytes()


def divide(values: bytes, count: int) -> bytes:
    """Return values / count."""
    return (np.frombuffer(values, FLOAT) / float(count)).tobytes()


@_IGNORE_FLOAT_ERRORS
def times_reciprocal(values: bytes, count: int) -> bytes:
    """Return values * (1 / count), which rounds twice. Used by a planted bug."""
    return (np.frombuffer(values, FLOAT) * (1.0 / float(count))).tobytes()


@_IGNORE_FLOAT_ERRORS
def rounded(values: bytes) -> bytes:
    """Round the values to float32 precision. Used by a planted bug."""
    return np.frombuffer(values, FLOAT).astype(np.float32).astype(FLOAT).tobytes()


def add_rows(rows: Vector) -> Vector:
    """Add the rows from first to last. A single column is refused: numpy would sum it in another order."""
    assert rows.shape[1] > 1
    total: Vector = np.add.reduce(rows, axis=0)
    return total


class GradientKernel:
    """Computes the gradient sums and updates of one job.

    All methods are pure. The simulated workers share one kernel and often ask for the same values in
    turn, so `mean` and `update` are cached versions of `_mean` and `_update`.
    """

    def __init__(self, config: TrainConfig, data: Data) -> None:
        self._model = config.model
        self._d = config.features
        self._h = config.hidden
        self._trained = config.trained
        self._entries = config.entries
        self._rate = float(config.learning_rate[0]) / float(config.learning_rate[1])
        self._momentum = float(config.momentum[0]) / float(config.momentum[1])
        self._x: Vector = np.array(data.features, dtype=FLOAT) / float(1 << FEATURE_BITS)
        self._y: Vector = np.array(data.targets, dtype=FLOAT) / float(1 << TARGET_BITS)
        self._is_small = config.samples * config.entries <= _SMALL_TABLE
        self._all_sample_gradients = lru_cache(maxsize=1)(
            lambda weights: self._sample_gradients(weights, self._x, self._y)
        )
        self.mean = lru_cache(maxsize=1)(self._mean)
        self.update = lru_cache(maxsize=1)(self._update)

    @_IGNORE_FLOAT_ERRORS
    def gradient_sum(self, weights: bytes, ids: Sequence[int], *, scale: int) -> bytes:
        """Return the samples' summed gradient, followed by any statistics, all times the loss scale."""
        if not ids or self._model == "payload":
            return zeros(self._entries)
        if self._is_small:
            rows = self._all_sample_gradients(weights).take(ids, axis=0)
        else:
            rows = self._sample_gradients(weights, self._x[list(ids)], self._y[list(ids)])
        # Adding 0.0 turns -0.0 into 0.0, so the result does not depend on how numpy starts its sums.
        return (add_rows(rows) * float(scale) + 0.0).tobytes()

    def _sample_gradients(self, weights: bytes, x: Vector, y: Vector) -> Vector:
        """Return the gradient of each sample. No row depends on another."""
        w = np.frombuffer(weights, FLOAT)
        rows = np.empty((len(y), self._entries))
        if self._model == "mlp":
            self._mlp_gradients(w, x, y, rows)
        else:
            self._linear_gradients(w, x, y, rows)
        if self._entries > self._trained:
            rows[:, self._trained : self._trained + self._d] = x
            rows[:, self._trained + self._d :] = x * x
        return rows

    def _linear_gradients(self, w: Vector, x: Vector, y: Vector, rows: Vector) -> None:
        """Fill `rows` for a linear model, with the squared error or the squared hinge as its loss."""
        d = self._d
        products = x * w[:d]
        prediction = np.zeros(len(y))
        for j in range(d):
            prediction = prediction + products[:, j]
        prediction = prediction + w[d]
        # The derivative of the loss with respect to the prediction.
        slope = prediction - y if self._model == "linear" else -(y * np.maximum(0.0, 1.0 - y * prediction))
        rows[:, :d] = slope[:, np.newaxis] * x
        rows[:, d] = slope

    def _mlp_gradients(self, w: Vector, x: Vector, y: Vector, rows: Vector) -> None:
        """Fill `rows` for a network with one softsign hidden layer and a squared-error loss."""
        d = self._d
        h = self._h
        biases_start = d * h
        output_start = biases_start + h
        output_bias_index = output_start + h
        input_weights = w[:biases_start].reshape(h, d)
        output_weights = w[output_start:output_bias_index]

        # Forward pass, with softsign(z) = z / (1 + |z|).
        z = np.zeros((len(y), h))
        for j in range(d):
            z = z + x[:, j, np.newaxis] * input_weights[:, j]
        z = z + w[biases_start:output_start]
        denominator = 1.0 + np.abs(z)
        activations = z / denominator
        output = np.zeros(len(y))
        for k in range(h):
            output = output + activations[:, k] * output_weights[k]
        residual = (output + w[output_bias_index]) - y

        # Backward pass, with softsign'(z) = 1 / (1 + |z|)**2.
        z_gradient = residual[:, np.newaxis] * (output_weights / (denominator * denominator))
        for k in range(h):
            rows[:, k * d : k * d + d] = z_gradient[:, k, np.newaxis] * x
        rows[:, biases_start:output_start] = z_gradient
        rows[:, output_start:output_bias_index] = residual[:, np.newaxis] * activations
        rows[:, output_bias_index] = residual

    @_IGNORE_FLOAT_ERRORS
    def _mean(self, sums: bytes, *, scale: int, divisor: int, stats_divisor: int) -> bytes:
        """Undo the loss scale, then divide the gradient by `divisor` and the statistics by `stats_divisor`."""
        unscaled = np.frombuffer(sums, FLOAT) / float(scale)
        mean = unscaled / float(divisor)
        if stats_divisor != divisor:
            mean[self._trained :] = unscaled[self._trained :] / float(stats_divisor)
        return mean.tobytes()

    @_IGNORE_FLOAT_ERRORS
    def _update(self, weights: bytes, momentum: bytes, mean: bytes) -> tuple[bytes, bytes]:
        """Take one step of SGD with momentum, and return the new weights and momentum."""
        if self._model == "payload":
            return weights, momentum
        w = np.frombuffer(weights, FLOAT)
        gradient = np.frombuffer(mean, FLOAT)
        if self._entries > self._trained:
            # Using w - mean as the gradient moves a running statistic towards the mean of the batch.
            gradient = gradient.copy()
            gradient[self._trained :] = w[self._trained :] - gradient[self._trained :]
        velocity = self._momentum * np.frombuffer(momentum, FLOAT) + gradient
        return (w - self._rate * velocity).tobytes(), velocity.tobytes()
