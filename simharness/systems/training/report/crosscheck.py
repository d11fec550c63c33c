"""Our arithmetic against real data-parallel training, case by case (training design, section 21).

That is PyTorch's DistributedDataParallel over gloo, in two processes on the CPU (extra `torch`). Vectors are the hex of
little-endian float64 bytes, so that nothing is rounded on the way.

The reference computes the exact result of a case; what PyTorch gave and what our kernel gives must both lie within
the derived tolerance of it (12.5), so within twice the tolerance of each other. A bug is right where PyTorch has it too.
"""

import struct
from collections.abc import Sequence
from contextlib import nullcontext
from fractions import Fraction
from typing import Any, Final, NamedTuple

import msgspec

from simharness.support.errors import InputError, OperationalError
from simharness.systems.training.bugs.selection import with_bugs
from simharness.systems.training.config import TrainConfig, config_from
from simharness.systems.training.data import Data
from simharness.systems.training.float_arithmetic import GradientKernel, add, zeros
from simharness.systems.training.job import Weighting
from simharness.systems.training.kind import resolve
from simharness.systems.training.messages import Contribution
from simharness.systems.training.plan import Member
from simharness.systems.training.reference.ieee import Vector, decode
from simharness.systems.training.reference.problem import FEATURE_BITS, TARGET_BITS, TrainingProblem, problem_of
from simharness.systems.training.reference.update import DecodedState, Oracle

WORLD: Final = 2
CASES: Final = ("mean", "sum", "join_initial", "join_active")
"""Loss per rank: its mean; its sum times world over n; its mean with a rank that runs out of data, divided by the world at the
start, or by the ranks that still have some."""

COMMAND: Final = "simharness training crosscheck --out tests/systems/training/report/data/ddp.json"
_SEED: Final = 21
_FEATURES: Final = 5
_RATE: Final = (1, 16)
FIRST: Final = (tuple(range(8)), tuple(range(8, 11)))
_SECOND: Final = (tuple(range(11, 16)), ())
_SAMPLES: Final = 16
FINE: Final = 128
"""Bits behind the point: bounds are rounded up to whole units, which must be small beside them. The weights alone have 16."""

_U: Final = Fraction(1, 1 << 53)
_ROUNDINGS: Final = 4
"""By which a route may round more often than 12.5 counts: times world, over n, over world, plus world means."""

_BUGS: Final[dict[str, tuple[str, ...]]] = {
    "mean": ("UNWEIGHTED_MEAN",),
    "sum": (),
    "join_initial": ("UNWEIGHTED_MEAN", "OLD_DIVISOR"),
    "join_active": ("UNWEIGHTED_MEAN",),
}
"""Which of our bugs computes what PyTorch computes. With one rank left, the mean of the means is the mean again."""


class Inputs(msgspec.Struct, frozen=True, kw_only=True):
    """The initial state of both ranks."""

    rows: tuple[str, ...]
    """Features of each sample."""
    targets: str
    weights: str
    """Weights, then the bias."""
    learning_rate: str
    batches: dict[str, tuple[tuple[tuple[int, ...], ...], ...]]
    """Case -> step -> rank -> samples; a rank whose samples have run out has none."""


class RankValues(msgspec.Struct, frozen=True, kw_only=True):
    """The values of one rank after the backward pass of a step, and after the update."""

    case: str
    step: int
    rank: int
    gradient: str
    weights: str


def numbers(text: str) -> list[float]:
    """Return the numbers of a hex string."""
    data = bytes.fromhex(text)
    return list(struct.unpack(f"<{len(data) // 8}d", data))


def hexed(values: Sequence[float]) -> str:
    """Return numbers as hex."""
    return struct.pack(f"<{len(values)}d", *values).hex()


class TorchRecording(msgspec.Struct, frozen=True, kw_only=True):
    """The recorded results of a run of PyTorch."""

    torch: str
    command: str
    inputs: Inputs
    outputs: tuple[RankValues, ...]


class Check(NamedTuple):
    """One step of one case."""

    case: str
    step: int
    ours: str
    """The bugs that our kernel had switched on."""
    same_bits: bool
    """Whether all ranks that took part held the same bits."""
    difference: float
    """Largest, between PyTorch and our kernel."""
    tolerance: float
    """Smallest, of a coordinate."""
    within: bool
    """Whether both lie within the tolerance of the exact result, in every coordinate."""
    from_right: float
    """Largest distance of PyTorch's result from the mean over the union."""

    @property
    def holds(self) -> bool:
        """Whether the case came out as it must."""
        return self.same_bits and self.within


def inputs() -> Inputs:
    """Return what both sides compute on."""
    problem = _problem()
    features, targets = float(1 << FEATURE_BITS), float(1 << TARGET_BITS)
    joined = (FIRST, _SECOND)
    return Inputs(
        rows=tuple([hexed([value / features for value in row]) for row in problem.rows]),
        targets=hexed([value / targets for value in problem.targets]),
        weights=hexed([value / targets for value in problem.start]),
        learning_rate=hexed([_RATE[0] / _RATE[1]]),
        batches={case: joined if case.startswith("join") else (FIRST,) for case in CASES},
    )


def checks(recorded: TorchRecording) -> tuple[Check, ...]:
    """Compare a run of PyTorch with our kernel and with the exact result.

    Raises:
        InputError: If it is a run on other inputs, or a rank's vectors are none.
    """
    if recorded.inputs != inputs():
        raise InputError(file="(recorded)", field="inputs", rule="are not those of this version; record them again")
    _check_outputs(recorded)
    outputs: dict[tuple[str, int], list[RankValues]] = {}
    for each in recorded.outputs:
        outputs.setdefault((each.case, each.step), []).append(each)
    results = []
    for case, steps in recorded.inputs.batches.items():
        config = _config(_BUGS[case])
        weights, weighting = recorded.inputs.weights, with_bugs(Weighting, config.bugs)(config)
        for step, batches in enumerate(steps):
            ranks = outputs[case, step]
            results.append(_check(case, step, weights, batches, ranks, weighting))
            weights = ranks[0].weights
    return tuple(results)


def _check_outputs(recorded: TorchRecording) -> None:
    """Check that every step is there, and that every vector is as many numbers as the weights.

    Raises:
        InputError: If one is not.
    """
    length = len(recorded.inputs.weights)
    for index, each in enumerate(recorded.outputs):
        for name, text in (("gradient", each.gradient), ("weights", each.weights)):
            if len(text) != length or decode(text) is None:
                rule = f"is not the hex of {length // 16} finite numbers of 64 bits"
                raise InputError(file="(recorded)", field=f"outputs[{index}].{name}", rule=rule)
    there = [(each.case, each.step) for each in recorded.outputs]
    for case, steps in recorded.inputs.batches.items():
        for step in range(len(steps)):
            if (case, step) not in there:
                raise InputError(file="(recorded)", field="outputs", rule=f"lack step {step} of the case {case}")


def _check(
    case: str,
    step: int,
    weights: str,
    batches: Sequence[Sequence[int]],
    ranks: Sequence[RankValues],
    weighting: Weighting,
) -> Check:
    theirs, ours = numbers(ranks[0].gradient), numbers(_ours(weights, batches, weighting).hex())
    exact, tolerance = exact_of(case, weights, batches)
    right, _ = exact_of("sum", weights, batches)
    sides = [[Fraction(value) for value in side] for side in (theirs, ours)]
    return Check(
        case=case,
        step=step,
        ours=" ".join(_BUGS[case]) or "clean",
        same_bits=len({(each.gradient, each.weights) for each in ranks}) == 1 and len(ranks) == sum(map(bool, batches)),
        difference=max(abs(a - b) for a, b in zip(theirs, ours, strict=True)),
        tolerance=float(min(tolerance)),
        within=all(abs(a - b) <= bound for side in sides for a, b, bound in zip(side, exact, tolerance, strict=True)),
        from_right=float(max(abs(a - b) for a, b in zip(sides[0], right, strict=True))),
    )


def exact_of(
    case: str, weights: str, batches: Sequence[Sequence[int]], *, fine: int = FINE
) -> tuple[list[Fraction], list[Fraction]]:
    """Return the gradient that a case must give, and each coordinate's tolerance, rounded up to units of 2**-`fine` at most."""
    if case == "sum":
        return _mean_of(weights, batches, fine)
    means = [_mean_of(weights, (batch,), fine) for batch in batches if batch]
    divisor = WORLD if case == "join_initial" else len(means)
    exact = [sum(column, Fraction()) / divisor for column in zip(*(mean for mean, _ in means), strict=True)]
    sums = [sum(map(abs, column), Fraction()) for column in zip(*(mean for mean, _ in means), strict=True)]
    errors = [sum(column, Fraction()) / divisor for column in zip(*(bound for _, bound in means), strict=True)]
    return exact, [bound + _ROUNDINGS * _U * size for bound, size in zip(errors, sums, strict=True)]


def _mean_of(weights: str, batches: Sequence[Sequence[int]], fine: int) -> tuple[list[Fraction], list[Fraction]]:
    """Return the exact mean gradient of the union, and the tolerance of 12.5. Without momentum v' is the gradient."""
    start = decode(weights)
    assert start is not None, "our own inputs, or what a run of PyTorch gave"
    still = Vector((0,) * len(start.values), 0)
    reference = Oracle(_problem()).reference(DecodedState(start, still), [batch for batch in batches if batch], fine)
    unit = reference.multiple << reference.bits
    exact = [Fraction(value, unit) for value in reference.momentum]
    bounds = [Fraction(value, unit) for value in reference.momentum_tolerance]
    return exact, [bound + _ROUNDINGS * _U * abs(value) for bound, value in zip(bounds, exact, strict=True)]


def _ours(weights: str, batches: Sequence[Sequence[int]], weighting: Weighting) -> bytes:
    """Return what our kernel makes of the step, weighted as the case's bugs have it."""
    config, problem = _config(()), _problem()
    kernel = GradientKernel(config, Data(problem.rows, problem.targets))
    total = zeros(config.entries)
    for batch in batches:
        sums = kernel.gradient_sum(bytes.fromhex(weights), batch, scale=1)
        total = add(total, weighting.outgoing(sums, len(batch)))
    contributions = [Contribution(rank, 1, 1, len(batch)) for rank, batch in enumerate(batches)]
    members = [Member(rank, 1) for rank in range(WORLD)]
    return weighting.mean(kernel, total, contributions, members, scale=1)


def _table(bugs: Sequence[str]) -> dict[str, object]:
    return {
        "strategy": "ring",
        "model": "linear",
        "features": _FEATURES,
        "samples": _SAMPLES,
        "shard_sizes": [11, 5],
        "batch_size": 8,
        "learning_rate": list(_RATE),
        "momentum": [0, 1],
        "init": "grid",
        "bugs": list(bugs),
    }


def _problem() -> TrainingProblem:
    return problem_of(_table(()), _SEED)


def _config(bugs: Sequence[str]) -> TrainConfig:
    table, wrong = resolve(_table(bugs), tick_period_ns=10_000_000, workers=WORLD)
    assert not wrong, wrong
    return config_from(table, workers=("w0", "w1"), hub="hub", tick_period_ns=10_000_000)


# --- PyTorch ---------------------------------------------------------------------------------------------------------


def require_torch() -> str:
    """Return the public version of PyTorch, without what it was built for.

    Raises:
        OperationalError: If the extra `torch` is not installed.
    """
    try:
        import torch  # noqa: PLC0415  # optional, and slow to import
    except ImportError:
        message = (
            "crosscheck needs PyTorch, which is not installed: pip install 'simharness[torch]' "
            "(in a clone: pip install -e '.[torch]'), or compare what was recorded: --from FILE"
        )
        raise OperationalError(message) from None
    return str(torch.__version__).partition("+")[0]


def record(store: str) -> TorchRecording:
    """Run every case in two processes that meet at the file `store`, which must not exist.

    Raises:
        InputError: If the extra `torch` is not installed.
    """
    version, given = require_torch(), inputs()
    from torch import multiprocessing  # noqa: PLC0415  # optional, and slow to import

    queue = multiprocessing.get_context("spawn").SimpleQueue()
    multiprocessing.spawn(_rank, args=(msgspec.json.encode(given), store, queue), nprocs=WORLD, join=True)
    values: list[RankValues] = []
    for _ in range(WORLD):
        values += msgspec.json.decode(queue.get(), type=list[RankValues])
    outputs = sorted(values, key=lambda each: (CASES.index(each.case), each.step, each.rank))
    return TorchRecording(torch=version, command=COMMAND, inputs=given, outputs=tuple(outputs))


def _rank(rank: int, data: bytes, store: str, queue: Any) -> None:
    """Be one rank: all cases, one after another."""
    import torch  # noqa: PLC0415  # optional, and slow to import
    from torch import distributed  # noqa: PLC0415  # torch is optional

    inputs = msgspec.json.decode(data, type=Inputs)
    torch.set_num_threads(1)
    distributed.init_process_group("gloo", init_method=f"file://{store}", rank=rank, world_size=WORLD)
    values = [each for case in CASES for each in _case(case, rank, inputs)]
    distributed.barrier()
    distributed.destroy_process_group()
    queue.put(msgspec.json.encode(values))


def _case(case: str, rank: int, inputs: Inputs) -> list[RankValues]:
    import torch  # noqa: PLC0415  # optional, and slow to import
    from torch.nn.parallel import DistributedDataParallel  # noqa: PLC0415  # torch is optional

    rows = torch.tensor([numbers(row) for row in inputs.rows], dtype=torch.float64)
    targets = torch.tensor(numbers(inputs.targets), dtype=torch.float64)
    start = numbers(inputs.weights)
    linear = torch.nn.Linear(len(start) - 1, 1, dtype=torch.float64)
    with torch.no_grad():
        linear.weight.copy_(torch.tensor([start[:-1]], dtype=torch.float64))
        linear.bias.copy_(torch.tensor(start[-1:], dtype=torch.float64))
    model = DistributedDataParallel(linear)
    optimiser = torch.optim.SGD(model.parameters(), lr=numbers(inputs.learning_rate)[0])
    joined = case.startswith("join")
    divided = model.join(divide_by_initial_world_size=case == "join_initial") if joined else nullcontext()
    values: list[RankValues] = []
    with divided:
        for step, batches in enumerate(inputs.batches[case]):
            batch = list(batches[rank])
            if not batch:
                break  # out of data: `join` answers the others' collectives from here on
            optimiser.zero_grad()
            losses = (model(rows[batch]).squeeze(1) - targets[batch]) ** 2 / 2
            loss = losses.sum() * WORLD / sum(map(len, batches)) if case == "sum" else losses.mean()
            loss.backward()
            gradient = [*linear.weight.grad[0].tolist(), *linear.bias.grad.tolist()]
            optimiser.step()
            weights = [*linear.weight[0].tolist(), *linear.bias.tolist()]
            values.append(RankValues(case=case, step=step, rank=rank, gradient=hexed(gradient), weights=hexed(weights)))
    return values
