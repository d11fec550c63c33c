"""Check the simulator's gradient arithmetic against PyTorch's DistributedDataParallel (DDP).

`record` trains a small linear model in two PyTorch processes (*ranks*) with unequal batches, once
for each of `CASES`. `checks` repeats every step with the simulator's own gradient kernel, and needs
only the recording, not PyTorch. Both gradients must be within the rounding tolerance of the exact
result (docs/specification/training.md, sections 12.5 and 21).

By default, DDP weights all ranks equally, whatever their batch sizes. The simulator models that as
a planted bug, so these cases also confirm that the planted bugs are realistic.

Vectors are stored as the hex of little-endian float64 bytes, so that saving them loses no precision.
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
"""The number of ranks, which PyTorch calls the world size."""
CASES: Final = ("mean", "sum", "join_initial", "join_active")
"""The ways in which the ranks' losses are combined.

- `mean`: each rank uses the mean loss of its own batch.
- `sum`: each rank rescales its summed loss, so that all samples have the same weight.
- `join_initial`: like `mean`, but a rank runs out of data. DDP still divides by the world size.
- `join_active`: the same, but DDP divides by the number of ranks that have data.
"""

COMMAND: Final = "simharness training crosscheck --out tests/systems/training/report/data/ddp.json"
_SEED: Final = 21
_FEATURES: Final = 5
_LEARNING_RATE: Final = (1, 16)
# Each rank's sample indices in the first and second step. Only the `join` cases have a second step.
FIRST: Final = (tuple(range(8)), tuple(range(8, 11)))
_SECOND: Final = (tuple(range(11, 16)), ())
_SAMPLES: Final = 16
FINE: Final = 128
"""Fractional bits of the exact result. The weights have only 16, which would round the tolerance up too far."""

_UNIT_ROUNDOFF: Final = Fraction(1, 1 << 53)
_EXTRA_ROUNDINGS: Final = 4
"""Roundings that the usual tolerance omits: times world size, over n, over world size, and adding the means."""

_MATCHING_BUGS: Final[dict[str, tuple[str, ...]]] = {
    "mean": ("UNWEIGHTED_MEAN",),
    "sum": (),
    "join_initial": ("UNWEIGHTED_MEAN", "OLD_DIVISOR"),
    "join_active": ("UNWEIGHTED_MEAN",),
}
"""The planted bugs that make our kernel compute the same as PyTorch in each case."""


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
    """Decode a vector from its hex form."""
    data = bytes.fromhex(text)
    return list(struct.unpack(f"<{len(data) // 8}d", data))


def hexed(values: Sequence[float]) -> str:
    """Encode a vector in its hex form."""
    return struct.pack(f"<{len(values)}d", *values).hex()


class TorchRecording(msgspec.Struct, frozen=True, kw_only=True):
    """The recorded results of a run of PyTorch."""

    torch: str
    """The version of PyTorch."""
    command: str
    inputs: Inputs
    outputs: tuple[RankValues, ...]


class Check(NamedTuple):
    """The result of comparing one step of one case."""

    case: str
    step: int
    ours: str
    """The bugs that our kernel had switched on."""
    same_bits: bool
    """Whether all ranks that took part held the same bits."""
    difference: float
    """The largest difference between PyTorch's gradient and ours, over all coordinates."""
    tolerance: float
    """The smallest tolerance of any coordinate."""
    within: bool
    """Whether both lie within the tolerance of the exact result, in every coordinate."""
    from_right: float
    """How far PyTorch's gradient is from the correctly weighted mean over all samples."""

    @property
    def holds(self) -> bool:
        """Whether the check passed."""
        return self.same_bits and self.within


def inputs() -> Inputs:
    """Return the data that both sides train on, converted from fixed point to float64."""
    problem = _problem()
    feature_scale = float(1 << FEATURE_BITS)
    target_scale = float(1 << TARGET_BITS)
    joined = (FIRST, _SECOND)
    return Inputs(
        rows=tuple(hexed([value / feature_scale for value in row]) for row in problem.rows),
        targets=hexed([value / target_scale for value in problem.targets]),
        weights=hexed([value / target_scale for value in problem.start]),
        learning_rate=hexed([_LEARNING_RATE[0] / _LEARNING_RATE[1]]),
        batches={case: joined if case.startswith("join") else (FIRST,) for case in CASES},
    )


def checks(recorded: TorchRecording) -> tuple[Check, ...]:
    """Compare a run of PyTorch with our kernel and with the exact result.

    Raises:
        InputError: If the recording used different inputs, or is incomplete or malformed.
    """
    if recorded.inputs != inputs():
        raise InputError(file="(recorded)", field="inputs", rule="are not those of this version; record them again")
    _check_outputs(recorded)
    outputs: dict[tuple[str, int], list[RankValues]] = {}
    for output in recorded.outputs:
        outputs.setdefault((output.case, output.step), []).append(output)
    results = []
    for case, steps in recorded.inputs.batches.items():
        config = _config(_MATCHING_BUGS[case])
        weighting = with_bugs(Weighting, config.bugs)(config)
        weights = recorded.inputs.weights
        for step, batches in enumerate(steps):
            ranks = outputs[case, step]
            results.append(_check_step(case, step, weights, batches, ranks, weighting))
            # Continue from PyTorch's weights, so that rounding differences do not accumulate.
            weights = ranks[0].weights
    return tuple(results)


def _check_outputs(recorded: TorchRecording) -> None:
    """Raise `InputError` unless every step was recorded, with finite vectors of the right length."""
    length = len(recorded.inputs.weights)
    for index, output in enumerate(recorded.outputs):
        for name, text in (("gradient", output.gradient), ("weights", output.weights)):
            if len(text) != length or decode(text) is None:
                rule = f"is not the hex of {length // 16} finite numbers of 64 bits"
                raise InputError(file="(recorded)", field=f"outputs[{index}].{name}", rule=rule)
    recorded_steps = [(output.case, output.step) for output in recorded.outputs]
    for case, steps in recorded.inputs.batches.items():
        for step in range(len(steps)):
            if (case, step) not in recorded_steps:
                raise InputError(file="(recorded)", field="outputs", rule=f"lack step {step} of the case {case}")


def _check_step(
    case: str,
    step: int,
    weights: str,
    batches: Sequence[Sequence[int]],
    ranks: Sequence[RankValues],
    weighting: Weighting,
) -> Check:
    torch_gradient = numbers(ranks[0].gradient)
    our_gradient = numbers(_our_gradient(weights, batches, weighting).hex())
    exact, tolerances = exact_of(case, weights, batches)
    correctly_weighted, _ = exact_of("sum", weights, batches)
    ranks_agree = len({(rank.gradient, rank.weights) for rank in ranks}) == 1
    active_ranks = sum(1 for batch in batches if batch)
    return Check(
        case=case,
        step=step,
        ours=" ".join(_MATCHING_BUGS[case]) or "clean",
        same_bits=ranks_agree and len(ranks) == active_ranks,
        difference=max(abs(a - b) for a, b in zip(torch_gradient, our_gradient, strict=True)),
        tolerance=float(min(tolerances)),
        within=_is_within(torch_gradient, exact, tolerances) and _is_within(our_gradient, exact, tolerances),
        from_right=float(max(_deviations(torch_gradient, correctly_weighted))),
    )


def _deviations(gradient: Sequence[float], exact: Sequence[Fraction]) -> list[Fraction]:
    return [abs(Fraction(value) - expected) for value, expected in zip(gradient, exact, strict=True)]


def _is_within(gradient: Sequence[float], exact: Sequence[Fraction], tolerances: Sequence[Fraction]) -> bool:
    deviations = _deviations(gradient, exact)
    return all(deviation <= tolerance for deviation, tolerance in zip(deviations, tolerances, strict=True))


def exact_of(
    case: str, weights: str, batches: Sequence[Sequence[int]], *, fine: int = FINE
) -> tuple[list[Fraction], list[Fraction]]:
    """Return a case's exact gradient and each coordinate's tolerance, using at least `fine` fractional bits."""
    if case == "sum":
        return _exact_mean(weights, batches, fine)
    means = [_exact_mean(weights, (batch,), fine) for batch in batches if batch]
    divisor = WORLD if case == "join_initial" else len(means)
    exact = []
    tolerances = []
    for index in range(_FEATURES + 1):  # the weights and the bias
        values = [mean[index] for mean, _ in means]
        inherited_error = sum((bounds[index] for _, bounds in means), Fraction()) / divisor
        magnitude = sum(map(abs, values), Fraction())
        exact.append(sum(values, Fraction()) / divisor)
        tolerances.append(inherited_error + _EXTRA_ROUNDINGS * _UNIT_ROUNDOFF * magnitude)
    return exact, tolerances


def _exact_mean(weights: str, batches: Sequence[Sequence[int]], fine: int) -> tuple[list[Fraction], list[Fraction]]:
    """Return the exact mean gradient over all samples of `batches`, and its tolerances."""
    start = decode(weights)
    assert start is not None, "our own inputs, or what a run of PyTorch gave"
    # The oracle returns a whole optimiser step. From zero momentum, the new momentum is the gradient.
    zero_momentum = Vector((0,) * len(start.values), 0)
    reference = Oracle(_problem()).reference(
        DecodedState(start, zero_momentum), [batch for batch in batches if batch], fine
    )
    denominator = reference.multiple << reference.bits
    exact = [Fraction(value, denominator) for value in reference.momentum]
    bounds = [Fraction(value, denominator) for value in reference.momentum_tolerance]
    return exact, [
        bound + _EXTRA_ROUNDINGS * _UNIT_ROUNDOFF * abs(value) for bound, value in zip(bounds, exact, strict=True)
    ]


def _our_gradient(weights: str, batches: Sequence[Sequence[int]], weighting: Weighting) -> bytes:
    """Compute a step's mean gradient with the code that the simulated workers use."""
    config = _config(())
    problem = _problem()
    kernel = GradientKernel(config, Data(problem.rows, problem.targets))
    total = zeros(config.entries)
    for batch in batches:
        sums = kernel.gradient_sum(bytes.fromhex(weights), batch, scale=1)
        total = add(total, weighting.outgoing(sums, len(batch)))
    contributions = [Contribution(rank, 1, 1, len(batch)) for rank, batch in enumerate(batches)]
    members = [Member(rank, 1) for rank in range(WORLD)]
    return weighting.mean(kernel, total, contributions, members, scale=1)


def _config_table(bugs: Sequence[str]) -> dict[str, object]:
    return {
        "strategy": "ring",
        "model": "linear",
        "features": _FEATURES,
        "samples": _SAMPLES,
        "shard_sizes": [11, 5],
        "batch_size": 8,
        "learning_rate": list(_LEARNING_RATE),
        "momentum": [0, 1],
        "init": "grid",
        "bugs": list(bugs),
    }


def _problem() -> TrainingProblem:
    return problem_of(_config_table(()), _SEED)


def _config(bugs: Sequence[str]) -> TrainConfig:
    table, problems = resolve(_config_table(bugs), tick_period_ns=10_000_000, workers=WORLD)
    assert not problems, problems
    return config_from(table, workers=("w0", "w1"), hub="hub", tick_period_ns=10_000_000)


# --- PyTorch ---------------------------------------------------------------------------------------------------------


def require_torch() -> str:
    """Return PyTorch's version, without a build suffix such as `+cpu`.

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
    """Run every case in PyTorch. `store` is the processes' rendezvous file, which must not exist yet.

    Raises:
        OperationalError: If the extra `torch` is not installed.
    """
    version = require_torch()
    torch_inputs = inputs()
    from torch import multiprocessing  # noqa: PLC0415  # optional, and slow to import

    queue = multiprocessing.get_context("spawn").SimpleQueue()
    multiprocessing.spawn(_run_rank, args=(msgspec.json.encode(torch_inputs), store, queue), nprocs=WORLD, join=True)
    values: list[RankValues] = []
    for _ in range(WORLD):
        values += msgspec.json.decode(queue.get(), type=list[RankValues])
    outputs = sorted(values, key=lambda output: (CASES.index(output.case), output.step, output.rank))
    return TorchRecording(torch=version, command=COMMAND, inputs=torch_inputs, outputs=tuple(outputs))


def _run_rank(rank: int, data: bytes, store: str, queue: Any) -> None:
    """Run all cases in one child process, and put the results on `queue` as JSON."""
    import torch  # noqa: PLC0415  # optional, and slow to import
    from torch import distributed  # noqa: PLC0415  # torch is optional

    inputs = msgspec.json.decode(data, type=Inputs)
    torch.set_num_threads(1)
    distributed.init_process_group("gloo", init_method=f"file://{store}", rank=rank, world_size=WORLD)
    values = [output for case in CASES for output in _run_case(case, rank, inputs)]
    distributed.barrier()
    distributed.destroy_process_group()
    queue.put(msgspec.json.encode(values))


def _run_case(case: str, rank: int, inputs: Inputs) -> list[RankValues]:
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
    join_context = model.join(divide_by_initial_world_size=case == "join_initial") if joined else nullcontext()
    values: list[RankValues] = []
    with join_context:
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
