"""Compute the gradient sum of a batch, and bound how far a float64 implementation may be from it.

`update.Oracle` turns these sums into the expected optimiser step and its tolerance. The bounds are
specified in docs/specification/training.md, section 12.5.

All numbers are fixed-point integers. A parameter with `bits` fractional bits stands for
`value / 2**bits`, and the sums have `bits + FINER` fractional bits. Error bounds are always rounded
up, so that they never reject a correct result.

In the formulas, x are a sample's d features and y is its target. A step has n samples from N
workers, and u = 2**-53 is the unit roundoff of float64.
"""

from collections.abc import Sequence
from operator import mul
from typing import Final, NamedTuple

from simharness.systems.training.reference.problem import FEATURE_BITS, TARGET_BITS, TrainingProblem

FINER: Final = 2 * FEATURE_BITS
"""The extra fractional bits of a gradient, which multiplies a parameter by two features."""
ROUNDING_BITS: Final = 53
"""The unit round-off u of float64 is 2**-53."""
_FRACTION_BITS: Final = 256
_BIAS_FEATURE: Final = 1 << FEATURE_BITS
"""The feature value 1.0. Appending it to a sample lets the bias be treated as one more weight."""
_TARGET_SHIFT: Final = TARGET_BITS - FEATURE_BITS


class Sums(NamedTuple):
    """Sums over a batch. Each list has one entry per trained parameter."""

    gradient: list[int]
    magnitude: list[int]
    """An upper bound on the sum of the absolute summands. Rounding errors are proportional to it."""
    error: list[int]
    """An upper bound on the error that the summands already have before they are added."""


def _zero_sums(length: int) -> Sums:
    return Sums(gradient=[0] * length, magnitude=[0] * length, error=[0] * length)


def _accumulate(sums: Sums, index: int, value: int, error: int) -> None:
    sums.gradient[index] += value
    sums.error[index] += error
    sums.magnitude[index] += abs(value) + error + 1


def gamma(operations: int, magnitude: int) -> int:
    """Bound the error that `operations` successive roundings cause in a value of this magnitude.

    This is the standard factor gamma_k = k u / (1 - k u), times the magnitude.
    """
    return -(-operations * magnitude // ((1 << ROUNDING_BITS) - operations))  # ceiling division


class LinearGradients:
    """Exact gradients of the models without a hidden layer.

    The loss is 1/2 (x w + b - y)**2 for `linear`, and 1/2 max(0, 1 - y (x w + b))**2 for `sqhinge`.
    Every intermediate value of coordinate j is bounded by the magnitude

        A_j = sum over i of |x_ij| (sum over l of |x_il| |w_l| + |y_i|)

    Computing the mean takes at most d + n + N + 5 roundings: d + 2 for the residual, one for the
    product with x_ij, n - 1 to add the samples, N - 1 to combine the workers, one for the division,
    and a few to spare. The hinge's max(0, .) never enlarges an error, so it has the same bound.
    """

    least_bits = _TARGET_SHIFT
    """The minimum value of `bits` that `sums` accepts."""

    def __init__(self, problem: TrainingProblem) -> None:
        self.operations = problem.features + 5
        """The number of roundings between a sample and the mean, in addition to n + N."""
        self._is_hinge = problem.model == "sqhinge"
        self._targets = problem.targets
        self._rows = [(*row, _BIAS_FEATURE) for row in problem.rows]
        self._abs_rows = [tuple(map(abs, row)) for row in self._rows]

    def sums(self, parameters: Sequence[int], bits: int, batch: Sequence[int]) -> Sums:
        """Sum the gradients of the samples whose indices are in `batch`."""
        abs_parameters = list(map(abs, parameters))
        gradient, magnitude, error = _zero_sums(len(parameters))
        for sample in batch:
            row = self._rows[sample]
            abs_row = self._abs_rows[sample]
            scaled_target = self._targets[sample] << (bits - _TARGET_SHIFT)
            residual = sum(map(mul, row, parameters)) - scaled_target
            if self._is_hinge and residual * scaled_target > 0:
                residual = 0  # The prediction lies beyond its label (1 or -1), where the loss is flat.
            residual_bound = sum(map(mul, abs_row, abs_parameters)) + abs(scaled_target)
            for index, feature in enumerate(row):
                gradient[index] += residual * feature
                magnitude[index] += residual_bound * abs_row[index]
        # `error` stays zero, because `operations` already counts the roundings within a summand.
        return Sums(gradient, magnitude, error)


class LayeredGradients:
    """Gradients of the `mlp` model, with the same interface as `LinearGradients`.

    The model has one hidden layer of h softsign units, s(z) = z / (1 + |z|) with z = W x + b. Its
    loss is r**2 / 2, where r = w2 s + b2 - y is the residual. The parameters are stored in the order
    W (unit by unit), b, w2, b2. The slope of s is computed as (1 - |s|)**2, whereas the code under
    test uses 1 / (1 + |z|)**2.

    The bounds come from a running error analysis, in which each value v carries a bound e_v on its
    error in float64. With c for the derivative of the loss by z:

        e_z = gamma_{d+2} a_z              a_z = sum |W| |x| + |b|
        e_s = 2 e_z + 3 u                  softsign is 1-Lipschitz, its denominator is at least 1
        e_D = e_z + u D                    D = 1 + |z|
        e_r = gamma_{h+2} (a_o + |y|) + sum e_s |w2|     a_o = sum |w2| (|s| + e_s) + |b2|
        e_c = e_r q + c (2 e_D / D + 4 u)  q = |w2| / D**2, c = (|r| + e_r) q

    The gradient consists of the products c x and r s, which take at most n + N + 2 more roundings
    to reach the mean.

    Softsign divides, so this reference is not quite exact. It truncates to at least 256 fractional
    bits, and adds its own truncation error to the bound.
    """

    least_bits = _FRACTION_BITS - FINER
    operations = 2

    def __init__(self, problem: TrainingProblem) -> None:
        self._problem = problem

    def sums(self, parameters: Sequence[int], bits: int, batch: Sequence[int]) -> Sums:
        """Sum the gradients of the samples whose indices are in `batch`."""
        sums = _zero_sums(len(parameters))
        network = _Network(self._problem, parameters, bits)
        for sample in batch:
            network.add_gradient(self._problem.rows[sample], self._problem.targets[sample], sums)
        truncation_error = len(batch) * self._truncation_error(parameters, bits)
        return sums._replace(error=[error + truncation_error for error in sums.error])

    def _truncation_error(self, parameters: Sequence[int], bits: int) -> int:
        """Bound the truncation error of one sample's gradient entries, in units of the last place."""
        hidden = self._problem.hidden
        largest_parameter = max(map(abs, parameters)) >> bits
        largest_target = max(map(abs, self._problem.targets)) >> TARGET_BITS
        value_bound = max(largest_parameter, largest_target) + 1
        r_bound = (hidden + 2) * value_bound

        # Truncation changes s by at most 1 unit, and its slope by at most 3.
        r_error = hidden * (value_bound + 1)
        c_error = r_error * value_bound + 3 * r_bound * value_bound + 3
        # The last product adds 1 unit for c x. The error of r s is larger, and covers both cases.
        last_product_error = r_error + r_bound + 1
        return c_error + last_product_error


class _Activation(NamedTuple):
    """The output of one hidden unit for one sample."""

    s: int
    s_error: int
    slope: int
    slope_relative_error: int


class _Network:
    """The `mlp` model at fixed parameters. Names follow the formulas of `LayeredGradients`.

    `a * b >> bits` is a fixed-point product. It rounds down, so bounds add 1 for each such product.
    """

    def __init__(self, problem: TrainingProblem, parameters: Sequence[int], bits: int) -> None:
        d = problem.features
        h = problem.hidden
        self._bits = bits + FINER
        self._b_start = d * h
        self._w2_start = self._b_start + h
        self._b2_index = self._w2_start + h

        self._hidden_weights: list[tuple[int, ...]] = []
        """For each hidden unit, its row of W followed by its bias."""
        for unit in range(h):
            weights = parameters[unit * d : (unit + 1) * d]
            self._hidden_weights.append((*weights, parameters[self._b_start + unit]))
        self._w2 = [value << FINER for value in parameters[self._w2_start : self._b2_index]]
        self._b2 = parameters[-1] << FINER

    def add_gradient(self, features: Sequence[int], target: int, sums: Sums) -> None:
        """Run the forward and backward pass for one sample, and add the result to `sums`."""
        bits = self._bits
        activations = self._activate_hidden_layer(features)
        r, r_error = self._compute_residual(activations, target)
        r_bound = abs(r) + r_error + 1

        for unit, (s, s_error, slope, slope_relative_error) in enumerate(activations):
            w2 = self._w2[unit]
            c = (r * w2 >> bits) * slope >> bits
            q = (abs(w2) * (slope + 3) >> bits) + 1  # The truncated slope may be 3 units off.
            c_bound = (r_bound * q >> bits) + 1
            c_error = (r_error * q >> bits) + (c_bound * slope_relative_error >> bits) + 2
            for index, feature in enumerate(features, start=unit * len(features)):
                weight_error = (c_error * abs(feature) >> FEATURE_BITS) + 1
                _accumulate(sums, index, c * feature >> FEATURE_BITS, weight_error)
            _accumulate(sums, self._b_start + unit, c, c_error)

            s_bound = abs(s) + s_error + 1
            w2_error = (r_error * s_bound >> bits) + (r_bound * s_error >> bits) + 2
            _accumulate(sums, self._w2_start + unit, r * s >> bits, w2_error)
        _accumulate(sums, self._b2_index, r, r_error)

    def _activate_hidden_layer(self, features: Sequence[int]) -> list[_Activation]:
        bits = self._bits
        one = 1 << bits
        u = 1 << (bits - ROUNDING_BITS)
        row = (*features, _BIAS_FEATURE)
        shift = FINER - FEATURE_BITS  # A product with a feature already has FEATURE_BITS extra bits.

        activations = []
        for weights in self._hidden_weights:
            products = list(map(mul, weights, row))
            z = sum(products) << shift
            z_error = gamma(len(features) + 2, sum(map(abs, products)) << shift)
            denominator = one + abs(z)
            denominator_error = z_error + (denominator >> ROUNDING_BITS) + 1

            abs_s = (abs(z) << bits) // denominator
            s = abs_s if z >= 0 else -abs_s
            s_error = 2 * z_error + 3 * u
            reciprocal = one - abs_s  # 1 / D, rounded up
            slope = reciprocal * reciprocal >> bits
            slope_relative_error = (2 * denominator_error * reciprocal >> bits) + 4 * u + 1
            activations.append(_Activation(s, s_error, slope, slope_relative_error))
        return activations

    def _compute_residual(self, activations: Sequence[_Activation], target: int) -> tuple[int, int]:
        """Return r and its error bound e_r."""
        bits = self._bits
        output = self._b2
        output_bound = abs(self._b2)
        output_error = 0
        for activation, w2 in zip(activations, self._w2, strict=True):
            output += w2 * activation.s >> bits
            s_bound = abs(activation.s) + activation.s_error + 1
            output_bound += (abs(w2) * s_bound >> bits) + 1
            output_error += (abs(w2) * activation.s_error >> bits) + 1
        y = target << (bits - TARGET_BITS)
        return output - y, output_error + gamma(len(activations) + 2, output_bound + abs(y))
