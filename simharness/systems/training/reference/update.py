"""Judge a training step by comparing it with the update that a single process would have made.

The training checkers pass the recorded states before and after a step to `Oracle.judge`. The oracle
repeats the step, SGD with momentum, over all n samples of the N contributing workers:

    v' = mu v + g       v is the momentum, and g the mean gradient
    w' = w - eta v'     w are the weights, and eta the learning rate

To avoid rounding, every number is an integer numerator over the common denominator
D = n * (denominator of mu) * (denominator of eta) * 2**T, for a sufficiently large T.

The workers use float64, with unit roundoff u, so each coordinate has a tolerance. It holds for any
order of additions, and is rounded up (docs/specification/training.md, section 12.5):

    E_g = (errors of the summands + gamma_k M) / n      for k roundings of a sum of magnitude M
    E_v = E_g (1 + 4u) + u |mu v| + u (|mu v| + |g| + E_g)
    E_w = eta E_v (1 + 4u) + u eta (|v'| + E_v) + u (|w| + eta (|v'| + E_v))

A passing step proves little if wrong code would give the same result, as with equal batch sizes.
A step *discriminates* if a known weighting mistake would have put it far outside the tolerance.

"Over X" means that an integer stands for itself divided by X. A step uses three such scales:

    2**bits   the decoded weights and momentum
    2**T      gradient sums and their errors, with T = bits + FINER for two products with features
    D         the new state and its tolerances

For example, with n = 3, mu = 1/2 and eta = 1/4, D is 24 * 2**T. A gradient sum s over 2**T gives the
mean s / 3, which is 8 s over D. Names such as `w_tolerance` and `e_v` follow the formulas above.
"""

from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from simharness.systems.training.reference.gradients import (
    FINER,
    ROUNDING_BITS,
    LayeredGradients,
    LinearGradients,
    Sums,
    gamma,
)
from simharness.systems.training.reference.ieee import Vector, encode
from simharness.systems.training.reference.problem import FEATURE_BITS, TARGET_BITS, TrainingProblem

DISCRIMINATION: Final = 1000
"""A wrong weighting must be off by more than this many tolerances for a step to discriminate."""
_MAX_PLAIN_DIGITS: Final = 3
_SMALLEST_BITS: Final = 1074
"""The smallest positive float64 is 2**-1074."""

VectorName = Literal["weights", "momentum"]


class DecodedState(NamedTuple):
    """The two vectors of a training state, decoded."""

    weights: Vector
    momentum: Vector


class Worst(NamedTuple):
    """The coordinate with the largest ratio of deviation to tolerance."""

    vector: VectorName
    coordinate: int
    deviation: int
    tolerance: int

    @property
    def within(self) -> bool:
        """Whether every coordinate is within its tolerance."""
        return self.deviation <= self.tolerance

    @property
    def ratio_ppm(self) -> int:
        """Deviation over tolerance in millionths, rounded up."""
        return _ceil_div(1_000_000 * self.deviation, self.tolerance)

    @property
    def shown(self) -> str:
        """The ratio for display, such as `0.125` or `3.1e9`."""
        digits = str(self.deviation // self.tolerance)
        if len(digits) > _MAX_PLAIN_DIGITS:
            return f"{digits[0]}.{digits[1]}e{len(digits) - 1}"
        thousandths = _ceil_div(1000 * self.deviation, self.tolerance)
        return f"{thousandths // 1000}.{thousandths % 1000:03}"


class ExactUpdate(NamedTuple):
    """An exact update; all numbers are integers over the common denominator D."""

    bits: int
    """The exponent T. The denominator D is `multiple * 2**bits`."""
    multiple: int
    weights: tuple[int, ...]
    momentum: tuple[int, ...]
    weights_tolerance: tuple[int, ...]
    momentum_tolerance: tuple[int, ...]
    discriminates: bool

    def judge(self, actual: DecodedState) -> Worst:
        """Compare with a recorded state, which must have the same length and at most T fractional bits."""
        return self.compare(
            [value * self.multiple for value in actual.weights.over(self.bits)],
            [value * self.multiple for value in actual.momentum.over(self.bits)],
        )

    def compare(self, weights: Sequence[int], momentum: Sequence[int]) -> Worst:
        """Compare with numbers over D; ties go to the first coordinate, weights before momentum."""
        worst = Worst("weights", coordinate=0, deviation=0, tolerance=1)
        sides: tuple[tuple[VectorName, Sequence[int], Sequence[int], Sequence[int]], ...] = (
            ("weights", weights, self.weights, self.weights_tolerance),
            ("momentum", momentum, self.momentum, self.momentum_tolerance),
        )
        for vector, actual, exact, tolerances in sides:
            for index, (value, expected, tolerance) in enumerate(zip(actual, exact, tolerances, strict=True)):
                deviation = abs(value - expected)
                # Compare the two ratios by cross-multiplying.
                if deviation * worst.tolerance > worst.deviation * tolerance:
                    worst = Worst(vector, index, deviation, tolerance)
        return worst


class StepJudgement(NamedTuple):
    """The result of one step."""

    worst: Worst
    discriminates: bool


class WeightedMean(NamedTuple):
    """A way to average gradient sums: micro-batch i has the weight `numerators[i] / denominator`."""

    denominator: int
    numerators: list[int]


class _CoordinateSum(NamedTuple):
    """The gradient sum of one coordinate, over 2**T."""

    gradient: int
    error: int
    """A bound on the rounding error of `gradient` in float64."""
    by_micro_batch: list[int]
    """The partial sums that the workers average, kept to try out wrong weightings."""


class Oracle:
    """Computes exact updates for one problem. It keeps no state between steps."""

    def __init__(self, problem: TrainingProblem) -> None:
        self.problem = problem
        self.length = len(problem.start)
        self._gradients: LayeredGradients | LinearGradients = (
            LayeredGradients(problem) if problem.model == "mlp" else LinearGradients(problem)
        )

    def start(self) -> tuple[bytes, bytes]:
        """Return the initial weights and momentum as float64 bytes."""
        return encode(self.problem.start, TARGET_BITS), bytes(8 * self.length)

    def fits(self, state: DecodedState) -> bool:
        """Return whether both vectors have the right length for this problem."""
        return len(state.weights.values) == len(state.momentum.values) == self.length

    def judge(
        self, before: DecodedState, after: DecodedState, batches: Sequence[Sequence[int]], divisors: Sequence[int] = ()
    ) -> StepJudgement:
        """Judge the step from `before` to `after`.

        Args:
            before: The recorded state before the step.
            after: The recorded state after the step.
            batches: Each contributing worker's sample indices. There must be at least one sample.
            divisors: Numbers that buggy code might divide the gradient sum by, instead of n.
        """
        bits = max(after.weights.bits, after.momentum.bits)
        reference = self.reference(before, batches, bits, divisors)
        return StepJudgement(reference.judge(after), reference.discriminates)

    def reach(self, before: DecodedState, batches: Sequence[Sequence[int]]) -> int:
        """Return roughly how many integer bits the largest number has, before or after the exact update."""
        exact = self.reference(before, batches)
        denominator_bits = exact.bits + exact.multiple.bit_length()
        integer_bits = [value.bit_length() - denominator_bits for value in (*exact.weights, *exact.momentum)]
        for vector in (before.weights, before.momentum):
            integer_bits += [value.bit_length() - vector.bits for value in vector.values]
        return max(integer_bits)

    def reference(
        self, before: DecodedState, batches: Sequence[Sequence[int]], fine: int = 0, divisors: Sequence[int] = ()
    ) -> ExactUpdate:
        """Compute the exact update with at least `fine` fractional bits. See `judge` for the rest."""
        bits = max(before.weights.bits, before.momentum.bits, self._gradients.least_bits, fine)
        weights = before.weights.over(bits)
        sample_count = sum(map(len, batches))
        split_batches = [self._split_batch(batch) for batch in batches if batch]
        micro_batches = [micro_batch for split_batch in split_batches for micro_batch in split_batch]

        roundings = sample_count + len(batches)
        sums = self._sum_gradients(weights[: self.problem.trained], bits, micro_batches, roundings)
        if self.problem.track_stats:
            sums += self._sum_statistics(weights[self.problem.trained :], bits, micro_batches, roundings)

        scale = _Scale(self.problem, bits + FINER, sample_count)
        updated = [
            scale.update(w << FINER, v << FINER, coordinate.gradient, coordinate.error)
            for w, v, coordinate in zip(weights, before.momentum.over(bits), sums, strict=True)
        ]
        new_weights, new_momentum, w_tolerance, v_tolerance = zip(*updated, strict=True)
        sizes = [list(map(len, split_batch)) for split_batch in split_batches]
        return ExactUpdate(
            bits=scale.bits,
            multiple=scale.multiple,
            weights=new_weights,
            momentum=new_momentum,
            weights_tolerance=w_tolerance,
            momentum_tolerance=v_tolerance,
            discriminates=scale.discriminates(sums, _wrong_weightings(sizes, divisors), w_tolerance, v_tolerance),
        )

    def _sum_gradients(
        self, weights: Sequence[int], bits: int, micro_batches: Sequence[Sequence[int]], roundings: int
    ) -> list[_CoordinateSum]:
        """Return the sum for each trained parameter. `roundings` counts those of adding up the samples."""
        parts = [self._gradients.sums(weights, bits, micro_batch) for micro_batch in micro_batches]
        total = _add_sums(parts)
        roundings += self._gradients.operations
        sums = []
        for index, gradient in enumerate(total.gradient):
            error = total.error[index] + gamma(roundings, total.magnitude[index])
            sums.append(_CoordinateSum(gradient, error, [part.gradient[index] for part in parts]))
        return sums

    def _sum_statistics(
        self, means: Sequence[int], bits: int, micro_batches: Sequence[Sequence[int]], roundings: int
    ) -> list[_CoordinateSum]:
        """Return the sums for the running means of x and x**2, which are updated like weights.

        The gradient sum of such a mean is n * mean - sum(x), and its magnitude is n * |mean| + sum(|x|).
        """
        samples = [sample for micro_batch in micro_batches for sample in micro_batch]
        moments = [self._sum_moments(bits, micro_batch) for micro_batch in micro_batches]
        magnitudes = self._sum_moments(bits, samples, absolute=True)
        roundings += self.problem.features + 5  # the same allowance as in `LinearGradients`
        sums = []
        for index, mean in enumerate(means):
            parts = [moment[index] for moment in moments]
            scaled_mean = (len(samples) * mean) << FINER
            error = gamma(roundings, abs(scaled_mean) + magnitudes[index])
            sums.append(_CoordinateSum(scaled_mean - sum(parts), error, parts))
        return sums

    def _split_batch(self, batch: Sequence[int]) -> list[Sequence[int]]:
        """Return the micro-batches of a batch."""
        size = self.problem.micro_batch_size or len(batch)
        return [batch[index : index + size] for index in range(0, len(batch), size)]

    def _sum_moments(self, bits: int, batch: Sequence[int], *, absolute: bool = False) -> list[int]:
        """Return each feature's sum of x (or |x|), then each sum of x**2, scaled like gradient sums."""
        columns = list(zip(*[self.problem.rows[sample] for sample in batch], strict=True))
        if absolute:
            columns = [tuple(map(abs, column)) for column in columns]
        moments: list[int] = []
        for power in (1, 2):
            shift = bits + FINER - power * FEATURE_BITS
            for column in columns:
                total = sum([value**power for value in column])
                moments.append(total << shift)
        return moments


class _Scale:
    """Evaluates the module's formulas over one step's denominator, D = `multiple * 2**bits`."""

    def __init__(self, problem: TrainingProblem, bits: int, samples: int) -> None:
        self._mu_numerator, self._mu_denominator = problem.momentum
        self._eta_numerator, self._eta_denominator = problem.learning_rate
        self._samples = samples
        self.bits = bits
        self.multiple = samples * self._mu_denominator * self._eta_denominator
        # Below the normal range of float64, errors are absolute rather than relative. Allow the
        # smallest float64 for each of the roughly this many operations that produce a coordinate.
        operations = len(problem.start) + samples + 16
        self._underflow_error = ((operations * self.multiple << bits) >> _SMALLEST_BITS) + 1

    def update(self, w: int, v: int, gradient_sum: int, error: int) -> tuple[int, int, int, int]:
        """Return (w', v', E_w, E_v) of one coordinate, over D. The arguments are over 2**T."""
        # Converting a sum to the denominator D and dividing it by n leaves this factor.
        sum_to_mean = self._mu_denominator * self._eta_denominator
        g = gradient_sum * sum_to_mean
        mu_v = v * self._mu_numerator * self._eta_denominator * self._samples
        old_w = w * self.multiple
        new_v = mu_v + g
        new_w = old_w - self._times_eta(new_v)

        # The module's formulas for E_v and E_w, with all terms in u collected into one `_roundoff`.
        e_g = error * sum_to_mean
        e_v = e_g + _roundoff(5 * e_g + 2 * abs(mu_v) + abs(g)) + self._underflow_error
        new_v_bound = abs(new_v) + e_v
        w_rounding = _roundoff(self._times_eta(4 * e_v + 2 * new_v_bound) + abs(old_w))
        e_w = self._times_eta(e_v) + w_rounding + self._underflow_error
        return new_w, new_v, e_w, e_v

    def _times_eta(self, value: int) -> int:
        return -(-value * self._eta_numerator // self._eta_denominator)  # ceiling division

    def discriminates(
        self,
        sums: Sequence[_CoordinateSum],
        weightings: Sequence[WeightedMean],
        w_tolerance: Sequence[int],
        v_tolerance: Sequence[int],
    ) -> bool:
        """Return whether any weighting of the micro-batch `sums` puts a coordinate far out of tolerance."""
        for coordinate, e_w, e_v in zip(sums, w_tolerance, v_tolerance, strict=True):
            column = coordinate.by_micro_batch
            total = sum(column)
            for denominator, numerators in weightings:
                weighted_total = sum([weight * entry for weight, entry in zip(numerators, column, strict=True)])
                # The mean is off by |weighted_total / denominator - total / n|. That shifts v' by as
                # much, and w' by eta times as much. Both shifts are over D * denominator.
                difference = abs(self._samples * weighted_total - denominator * total) * self._mu_denominator
                v_shift = difference * self._eta_denominator
                w_shift = difference * self._eta_numerator
                threshold = DISCRIMINATION * denominator
                if v_shift > threshold * e_v or w_shift > threshold * e_w:
                    return True
        return False


def _wrong_weightings(sizes: Sequence[Sequence[int]], divisors: Sequence[int]) -> list[WeightedMean]:
    """Return the known mistakes in averaging gradients, except those that are harmless at these sizes.

    Args:
        sizes: The micro-batch sizes of each worker that has samples.
        divisors: Numbers that buggy code might divide the gradient sum by.
    """
    samples = sum(map(sum, sizes))
    micro_batch_count = sum(map(len, sizes))

    # Each candidate gives every micro-batch a weight, as (numerator, denominator).
    wrong_divisors = [[(1, divisor)] * micro_batch_count for divisor in divisors]
    mean_of_worker_means = []
    mean_of_micro_batch_means = []  # within each worker; the workers are weighted correctly
    for worker_sizes in sizes:
        worker_samples = sum(worker_sizes)
        for size in worker_sizes:
            mean_of_worker_means.append((1, len(sizes) * worker_samples))
            mean_of_micro_batch_means.append((worker_samples, samples * len(worker_sizes) * size))

    weightings = []
    for weights in (*wrong_divisors, mean_of_worker_means, mean_of_micro_batch_means):
        is_correct = all(numerator * samples == denominator for numerator, denominator in weights)
        if not is_correct:
            weightings.append(_with_common_denominator(weights))
    return weightings


def _with_common_denominator(fractions: Sequence[tuple[int, int]]) -> WeightedMean:
    common = 1
    for _, denominator in fractions:
        if common % denominator:
            common *= denominator
    return WeightedMean(common, [numerator * common // denominator for numerator, denominator in fractions])


def _add_sums(parts: Sequence[Sums]) -> Sums:
    return Sums(
        gradient=_add_vectors([part.gradient for part in parts]),
        magnitude=_add_vectors([part.magnitude for part in parts]),
        error=_add_vectors([part.error for part in parts]),
    )


def _add_vectors(vectors: Sequence[Sequence[int]]) -> list[int]:
    return [sum(column) for column in zip(*vectors, strict=True)]


def _ceil_div(numerator: int, denominator: int) -> int:
    return -(-numerator // denominator)


def _roundoff(value: int) -> int:
    """Return an upper bound on u * value, the error of rounding `value` to float64."""
    return (value >> ROUNDING_BITS) + 1
