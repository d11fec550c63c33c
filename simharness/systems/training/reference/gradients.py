"""Exact gradient sums over a batch, with a bound on what float64 may make of them (training design, 12.5).

Parameters come as integers over 2**B, sums are integers over 2**(B + 20). Every bound is rounded away from zero, so that whatever
the bound allows, the integer bound allows.
"""

from collections.abc import Sequence
from operator import mul
from typing import Final, NamedTuple

from simharness.systems.training.reference.problem import FEATURE_BITS, TARGET_BITS, TrainingProblem

FINER: Final = 2 * FEATURE_BITS
"""A sum has so many more fractional bits than the parameters."""
ROUNDING_BITS: Final = 53
"""The unit round-off u of float64 is 2**-53."""
_FRACTION_BITS: Final = 256
_ONE: Final = 1 << FEATURE_BITS
_TARGET_SHIFT: Final = TARGET_BITS - FEATURE_BITS


class Sums(NamedTuple):
    """Sums over a batch, one entry a trained parameter."""

    gradient: list[int]
    magnitude: list[int]
    """The base of the relative summing errors: the sum of absolute values, with the errors of the summands."""
    error: list[int]
    """How far the summands may be off before they are summed."""


def gamma(operations: int, magnitude: int) -> int:
    """Return an upper bound of gamma_k x magnitude, gamma_k = k u / (1 - k u), for k roundings in a row."""
    return -(-operations * magnitude // ((1 << ROUNDING_BITS) - operations))


class LinearGradients:
    """Of 1/2 (x w + b - y)**2, or with `sqhinge` of 1/2 max(0, 1 - y (x w + b))**2.

        A_j = sum over i of |x_ij| (sum over l of |x_il| |w_l| + |y_i|)

    bounds every intermediate value of coordinate j, and the mean is reached from the samples in at most d + n + N + 5 roundings:
    d + 2 for the residual, one for the product with x_ij, n - 1 for the sums of rows, N - 1 over ring or server, one for the
    division, and room to spare. The hinge's max(0, .) moves no two values further apart, so the same bound holds with 1 for |y|.
    """

    least_bits = _TARGET_SHIFT
    """The fewest fractional bits that the parameters may come with."""

    def __init__(self, problem: TrainingProblem) -> None:
        self.operations = problem.features + 5
        """How many roundings from sample to mean a model adds to n + N."""
        self._hinge = problem.model == "sqhinge"
        self._targets = problem.targets
        self._rows = [(*row, _ONE) for row in problem.rows]
        self._sizes = [tuple(map(abs, row)) for row in self._rows]

    def sums(self, parameters: Sequence[int], bits: int, batch: Sequence[int]) -> Sums:
        """Add up sample by sample."""
        weights = [*map(abs, parameters)]
        gradient, magnitude = [0] * len(parameters), [0] * len(parameters)
        for sample in batch:
            row, sizes = self._rows[sample], self._sizes[sample]
            goal = self._targets[sample] << bits - _TARGET_SHIFT
            residual = sum(map(mul, row, parameters)) - goal
            if self._hinge and residual * goal > 0:
                residual = 0  # the label is 1 or -1, and the margin is kept
            reach = sum(map(mul, sizes, weights)) + abs(goal)
            for at, feature in enumerate(row):
                gradient[at] += residual * feature
                magnitude[at] += reach * sizes[at]
        return Sums(gradient, magnitude, [0] * len(parameters))


class LayeredGradients:
    """Of 1/2 (w2 s(W x + b) + b2 - y)**2; parameters in the order W (unit by unit), b, w2, b2.

    The model has one hidden layer of softsign units, s(z) = z / (1 + |z|). It is computed in fixed point of at least 256 fractional
    bits. The derivative is taken as (1 - |s|)**2, not as 1 / (1 + |z|)**2 like production's. Bounds are running errors: each value
    carries how far float64 may be off. With upper bounds of the magnitudes, u = 2**-53 and gamma_k for k roundings,

        e_z = gamma_{d+2} a_z              a_z = sum |W| |x| + |b|
        e_s = 2 e_z + 3 u                  softsign is 1-Lipschitz, its denominator is at least 1
        e_D = e_z + u D                    D = 1 + |z|
        e_r = gamma_{h+2} (a_o + |y|) + sum e_s |w2|     a_o = sum |w2| (|s| + e_s) + |b2|
        e_c = e_r q + c (2 e_D / D + 4 u)  q = |w2| / D**2, c = (|r| + e_r) q

    then products with x and with s, and at most n + N + 2 roundings from those factors to the mean. Products and quotients are cut
    down to whole units, errors are rounded up; what cutting costs the gradient itself is `_cut`, counted in units and added to the
    error.
    """

    least_bits = _FRACTION_BITS - FINER
    operations = 2

    def __init__(self, problem: TrainingProblem) -> None:
        self._problem = problem

    def sums(self, parameters: Sequence[int], bits: int, batch: Sequence[int]) -> Sums:
        """Add up sample by sample."""
        size = len(parameters)
        gradient, magnitude, error = [0] * size, [0] * size, [0] * size
        network = _Network(self._problem, parameters, bits)
        for sample in batch:
            network.add(self._problem.rows[sample], self._problem.targets[sample], gradient, magnitude, error)
        cut = len(batch) * self._cut(parameters, bits)
        return Sums(gradient, magnitude, [entry + cut for entry in error])

    def _cut(self, parameters: Sequence[int], bits: int) -> int:
        """Return how many units one sample's entries may be off by cutting, if no parameter and no target exceeds `most`.

        s: 1 unit. s': 3. Output and residual: hidden x (most + 1). Their product with w2 and s': residual x most + 3 x |r| most
        + 3, where |r| <= (hidden + 2) most. The last product: 1 more, or |r| + residual + 1 for the one with s.
        """
        hidden = self._problem.hidden
        largest = max(map(abs, parameters))
        most = max(largest >> bits, max(map(abs, self._problem.targets)) >> TARGET_BITS) + 1
        residual, reach = hidden * (most + 1), (hidden + 2) * most
        return residual * most + 3 * reach * most + 3 + residual + reach + 1


class _Network:
    """The parameters of one step, and what a sample adds to the sums."""

    def __init__(self, problem: TrainingProblem, parameters: Sequence[int], bits: int) -> None:
        d, h = problem.features, problem.hidden
        self._d, self._h, self._bits = d, h, bits + FINER
        self._units = [(*parameters[at * d : at * d + d], parameters[d * h + at]) for at in range(h)]
        self._out = [value << FINER for value in parameters[d * h + h : d * h + 2 * h]]
        self._bias = parameters[-1] << FINER

    def add(
        self, features: Sequence[int], target: int, gradient: list[int], magnitude: list[int], error: list[int]
    ) -> None:
        """Add one sample's gradient row, its magnitudes and its errors."""
        bits, h, d = self._bits, self._h, self._d
        one = 1 << bits
        u = 1 << bits - ROUNDING_BITS
        row = (*features, _ONE)
        shift = FINER - FEATURE_BITS  # a product of parameter and feature has 10 bits more than the parameter
        out, out_reach, out_error = self._bias, abs(self._bias), 0
        units: list[tuple[int, int, int, int, int]] = []
        for weights, w2 in zip(self._units, self._out, strict=True):
            products = [*map(mul, weights, row)]
            z = sum(products) << shift
            z_error = gamma(d + 2, sum(map(abs, products)) << shift)
            size = abs(z)
            s = (size << bits) // (one + size)
            near = one - s  # 1 / D, rounded up
            s_error = 2 * z_error + 3 * u
            slope_error = (2 * (z_error + (one + size >> ROUNDING_BITS) + 1) * near >> bits) + 4 * u + 1
            out += (w2 * s if z >= 0 else -w2 * s) >> bits
            w2_size = abs(w2)
            out_reach += (w2_size * (s + 1 + s_error) >> bits) + 1
            out_error += (w2_size * s_error >> bits) + 1
            units.append((s if z >= 0 else -s, s_error, near * near >> bits, slope_error, w2))
        goal = target << bits - TARGET_BITS
        r = out - goal
        r_error = out_error + gamma(h + 2, out_reach + abs(goal))
        r_reach = abs(r) + r_error + 1
        at, bias_at, out_at = 0, d * h, d * h + h
        for s, s_error, slope, slope_error, w2 in units:
            c = (r * w2 >> bits) * slope >> bits
            q = (abs(w2) * (slope + 3) >> bits) + 1
            c_error = (r_error * q >> bits) + (((r_reach * q >> bits) + 1) * slope_error >> bits) + 2
            for feature in features:
                _put(
                    at,
                    c * feature >> FEATURE_BITS,
                    (c_error * abs(feature) >> FEATURE_BITS) + 1,
                    gradient,
                    magnitude,
                    error,
                )
                at += 1
            _put(bias_at, c, c_error, gradient, magnitude, error)
            s_reach = abs(s) + s_error + 1
            product_error = (r_error * s_reach >> bits) + (r_reach * s_error >> bits) + 2
            _put(out_at, r * s >> bits, product_error, gradient, magnitude, error)
            bias_at += 1
            out_at += 1
        _put(out_at, r, r_error, gradient, magnitude, error)


def _put(at: int, value: int, off: int, gradient: list[int], magnitude: list[int], error: list[int]) -> None:
    gradient[at] += value
    error[at] += off
    magnitude[at] += abs(value) + off + 1
