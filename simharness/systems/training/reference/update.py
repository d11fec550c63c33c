"""The update that one process would have made of a committed step, how far float64 may be from it, and the verdict (12.1-12.5).

    v' = mu v + g,  w' = w - eta v',  g = G / n the mean gradient over the union of the contributions

Everything is an integer over D = n x (denominator of mu) x (denominator of eta) x 2**T, T fine enough for every number at hand: the
reference is exact (mlp: up to the bound on cutting), and so is a recorded float64. The tolerance of coordinate j is

    E_g = (errors of the summands + gamma_k M_j) / n     k = n + N and what the model adds, M_j the magnitude of the sum
    E_v = E_g (1 + 4u) + u |mu v| + u (|mu v| + |g| + E_g)
    E_w = eta E_v (1 + 4u) + u eta (|v'| + E_v) + u (|w| + eta (|v'| + E_v))

for n samples of N contributors, each rounded up to a whole unit of 1 / D, so that an honest result is never beyond it; the verdict
is |actual - reference| <= tolerance between integers. It holds for any order of additions, so for ring and server alike. Below the
normal range of float64 errors are absolute: at most 2**-1074 for each of the P + n + 16 operations or so that make an entry.

A step discriminates if a known wrong weighting gives an update that is more than 1000 tolerances off (`_wrong_weightings`).
"""

from collections.abc import Callable, Sequence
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
_LONGEST: Final = 3
_SMALLEST_BITS: Final = 1074
"""The smallest positive float64 is 2**-1074."""

VectorName = Literal["weights", "momentum"]


class DecodedState(NamedTuple):
    """The two vectors of a training state, decoded."""

    weights: Vector
    momentum: Vector


class Worst(NamedTuple):
    """The coordinate that is furthest off, measured in its own tolerance."""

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
        return -(-1_000_000 * self.deviation // self.tolerance)

    @property
    def shown(self) -> str:
        """The ratio in decimals."""
        digits = str(self.deviation // self.tolerance)
        if len(digits) > _LONGEST:
            return f"{digits[0]}.{digits[1]}e{len(digits) - 1}"
        thousandths = -(-1000 * self.deviation // self.tolerance)
        return f"{thousandths // 1000}.{thousandths % 1000:03}"


class ExactUpdate(NamedTuple):
    """An exact update; all numbers are integers over the common denominator D."""

    bits: int
    """T; D is `multiple` x 2**T."""
    multiple: int
    weights: tuple[int, ...]
    momentum: tuple[int, ...]
    weights_tolerance: tuple[int, ...]
    momentum_tolerance: tuple[int, ...]
    discriminates: bool

    def judge(self, actual: DecodedState) -> Worst:
        """Compare with what was computed. The vectors have the reference's length and no more than T fractional bits."""
        return self.compare(
            [value * self.multiple for value in actual.weights.over(self.bits)],
            [value * self.multiple for value in actual.momentum.over(self.bits)],
        )

    def compare(self, weights: Sequence[int], momentum: Sequence[int]) -> Worst:
        """Compare with numbers over D; ties go to the first coordinate, weights before momentum."""
        worst = Worst("weights", 0, 0, 1)
        sides: tuple[tuple[VectorName, Sequence[int], Sequence[int], Sequence[int]], ...] = (
            ("weights", weights, self.weights, self.weights_tolerance),
            ("momentum", momentum, self.momentum, self.momentum_tolerance),
        )
        for vector, actual, exact, tolerances in sides:
            for at, (a, b, tolerance) in enumerate(zip(actual, exact, tolerances, strict=True)):
                off = abs(a - b)
                if off * worst.tolerance > worst.deviation * tolerance:
                    worst = Worst(vector, at, off, tolerance)
        return worst


class StepJudgement(NamedTuple):
    """The result of one step."""

    worst: Worst
    discriminates: bool


class Oracle:
    """The reference of one problem. Keeps products of the data, nothing of a run."""

    def __init__(self, problem: TrainingProblem) -> None:
        self.problem = problem
        self.length = len(problem.start)
        self._gradients = (LayeredGradients if problem.model == "mlp" else LinearGradients)(problem)

    def start(self) -> tuple[bytes, bytes]:
        """Return weights and momentum of state 0 as recorded bytes."""
        return encode(self.problem.start, TARGET_BITS), bytes(8 * self.length)

    def fits(self, state: DecodedState) -> bool:
        """Tell whether the vectors have the problem's length."""
        return len(state.weights.values) == len(state.momentum.values) == self.length

    def judge(
        self, before: DecodedState, after: DecodedState, batches: Sequence[Sequence[int]], divisors: Sequence[int] = ()
    ) -> StepJudgement:
        """Judge one update, given each contributor's samples; there is at least one sample.

        `divisors` are the numbers by which a wrong weighting may divide the sum.
        """
        bits = max(after.weights.bits, after.momentum.bits)
        reference = self.reference(before, batches, bits, divisors)
        return StepJudgement(reference.judge(after), reference.discriminates)

    def reach(self, before: DecodedState, batches: Sequence[Sequence[int]]) -> int:
        """Return how many bits the largest number of a state, or of its exact update, has before the point."""
        exact = self.reference(before, batches)
        unit = exact.bits + exact.multiple.bit_length()
        after = max(abs(value) for value in (*exact.weights, *exact.momentum)).bit_length() - unit
        sides = (before.weights, before.momentum)
        return max(after, *(abs(value).bit_length() - side.bits for side in sides for value in side.values))

    def reference(
        self, before: DecodedState, batches: Sequence[Sequence[int]], fine: int = 0, divisors: Sequence[int] = ()
    ) -> ExactUpdate:
        """Return the exact update of a state; T is at least `fine`. For `divisors` see `judge`."""
        bits = max(before.weights.bits, before.momentum.bits, self._gradients.least_bits, fine)
        weights = before.weights.over(bits)
        pieces = [self._pieces(batch) for batch in batches if batch]
        parts = [
            self._gradients.sums(weights[: self.problem.trained], bits, piece) for of_one in pieces for piece in of_one
        ]
        total = Sums(*([sum(column) for column in zip(*lists, strict=True)] for lists in zip(*parts, strict=True)))
        samples = [sample for batch in batches for sample in batch]
        roundings = len(samples) + len(batches)
        errors = [
            error + gamma(roundings + self._gradients.operations, magnitude)
            for error, magnitude in zip(total.error, total.magnitude, strict=True)
        ]
        gradient = total.gradient
        sums = [part.gradient for part in parts]
        if self.problem.track_stats:
            moments = [self._moments(bits, piece) for of_one in pieces for piece in of_one]
            sums = [first + more for first, more in zip(sums, moments, strict=True)]
            # The gradient of a running mean is n x (entry - batch mean), its magnitude n |entry| + sum |x|.
            own = [len(samples) * entry << FINER for entry in weights[self.problem.trained :]]
            sizes = self._moments(bits, samples, of=abs)
            gradient = gradient + [entry - sum(column) for entry, *column in zip(own, *moments, strict=True)]
            roundings += self.problem.features + 5
            errors += [gamma(roundings, abs(entry) + size) for entry, size in zip(own, sizes, strict=True)]
        scale = _Scale(self.problem, bits + FINER, len(samples))
        updated = [
            scale.update(w << FINER, v << FINER, g, e)
            for w, v, g, e in zip(weights, before.momentum.over(bits), gradient, errors, strict=True)
        ]
        new_weights, new_momentum, w_tolerance, v_tolerance = zip(*updated, strict=True)
        return ExactUpdate(
            bits=scale.bits,
            multiple=scale.multiple,
            weights=new_weights,
            momentum=new_momentum,
            weights_tolerance=w_tolerance,
            momentum_tolerance=v_tolerance,
            discriminates=scale.discriminates(
                sums,
                _wrong_weightings([list(map(len, of_one)) for of_one in pieces], divisors),
                w_tolerance,
                v_tolerance,
            ),
        )

    def _pieces(self, batch: Sequence[int]) -> list[Sequence[int]]:
        """Return the micro-batches of a batch."""
        size = self.problem.micro_batch_size or len(batch)
        return [batch[at : at + size] for at in range(0, len(batch), size)]

    def _moments(self, bits: int, batch: Sequence[int], of: Callable[[int], int] = int) -> list[int]:
        """Return the sums of x and of x**2 over a batch, on the scale of gradient sums."""
        columns = list(zip(*[self.problem.rows[sample] for sample in batch], strict=True))
        return [
            sum([of(value) ** power for value in column]) << bits + FINER - power * FEATURE_BITS
            for power in (1, 2)
            for column in columns
        ]


class _Scale:
    """The common denominator of one step, and the update over it."""

    def __init__(self, problem: TrainingProblem, bits: int, samples: int) -> None:
        (self._a, self._b), (self._c, self._e) = problem.momentum, problem.learning_rate
        self.bits, self._n = bits, samples
        self.multiple = samples * self._b * self._e
        operations = len(problem.start) + samples + 16
        self._absolute = (operations * self.multiple << bits >> _SMALLEST_BITS) + 1

    def update(self, w: int, v: int, g: int, error: int) -> tuple[int, int, int, int]:
        """Return w', v' and their tolerances over D. Takes w and v over 2**T, the gradient sum and its error likewise."""
        a, b, c, e = self._a, self._b, self._c, self._e
        kept = e * self._n * a * v  # mu v
        mean = b * e * g
        new_v = kept + mean
        down = c * new_v  # eta v', over e x D
        new_w = w * self.multiple - -(-down // e)
        e_g = b * e * error
        e_v = e_g + _u(5 * e_g + 2 * abs(kept) + abs(mean)) + self._absolute
        reach = abs(new_v) + e_v
        e_w = -(-c * e_v // e) + _u(-(-c * (4 * e_v + 2 * reach) // e) + abs(w) * self.multiple) + self._absolute
        return new_w, new_v, e_w, e_v

    def discriminates(
        self,
        sums: Sequence[Sequence[int]],
        weightings: "Sequence[WeightedMean]",
        w_tolerance: Sequence[int],
        v_tolerance: Sequence[int],
    ) -> bool:
        """Tell whether a wrong weighting of these sums would be beyond 1000 tolerances in any coordinate."""
        for at, (w, v) in enumerate(zip(w_tolerance, v_tolerance, strict=True)):
            column = [entry[at] for entry in sums]
            total = sum(column)
            for below, weights in weightings:
                wrong = sum([weight * entry for weight, entry in zip(weights, column, strict=True)])
                off = abs(self._n * wrong - below * total) * self._b
                if off * self._e > DISCRIMINATION * below * v or off * self._c > DISCRIMINATION * below * w:
                    return True
        return False


class WeightedMean(NamedTuple):
    """A mean of sums: each times its weight, all divided by `below`."""

    below: int
    weights: list[int]


def _wrong_weightings(sizes: Sequence[Sequence[int]], divisors: Sequence[int]) -> list[WeightedMean]:
    """Return the known wrong ways to make a mean of gradient sums, without those that are right for these sizes.

    One divides the whole sum by a wrong divisor. The second is the unweighted mean of the workers' means. The third is, for each
    worker, the unweighted mean of the means of its micro-batches.

    Args:
        sizes: Samples in each micro-batch of each contributor that has any.
        divisors: Numbers by which a wrong weighting may divide.
    """
    samples = sum(map(sum, sizes))
    wrong = [[(1, divisor) for own in sizes for _ in own] for divisor in divisors]
    wrong.append([(1, len(sizes) * sum(own)) for own in sizes for _ in own])
    wrong.append([(sum(own), samples * len(own) * size) for own in sizes for size in own])
    return [_over_one_number(weights) for weights in wrong if any(up * samples != down for up, down in weights)]


def _over_one_number(fractions: Sequence[tuple[int, int]]) -> WeightedMean:
    below = 1
    for _, down in fractions:
        if below % down:
            below *= down
    return WeightedMean(below, [up * below // down for up, down in fractions])


def _u(value: int) -> int:
    """Return an upper bound of u x value."""
    return (value >> ROUNDING_BITS) + 1
