"""The schema, defaults and validation of a scenario's `[training]` table.

`TrainingTable` gives the type and range of each field. `TrainKind` then calls `with_defaults`, checks
the rules between fields with `errors_in` and `bug_errors`, and finally checks the table against the
number of workers with `group_rules`. Every error is a pair `(field, message)`.

This module does not import numpy, because `simharness check` must stay fast.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from simharness.systems.training.config import (
    MAX_FEATURES,
    MAX_PARAMETERS,
    MAX_PAYLOAD,
    MAX_SAMPLES,
    MAX_WORKERS,
    STRATEGY_OF,
    TARGET_ONE,
    Policy,
    Strategy,
    TrainingBug,
    per_worker,
    trained_parameters,
)

_MIN_LEASE_TICKS: Final = 3
_DEFAULT_HIDDEN: Final = 4
_DEFAULT_GRACE_NS: Final = 6_000_000
_FRACTION_RULE: Final = (
    "[numerator, denominator]: integers, not negative; both at most 2**53, the denominator a power of two"
)

_Natural = Annotated[int, Meta(ge=0)]
_Positive = Annotated[int, Meta(ge=1)]
_Samples = Annotated[int, Meta(ge=0, le=MAX_SAMPLES)]
_Size = Annotated[int, Meta(ge=1, le=MAX_SAMPLES)]
_Fraction = Annotated[list[Annotated[int, Meta(ge=0, le=2**53)]], Meta(description=_FRACTION_RULE)]
"""The bounds make the quotient exact as a float64."""
_NOT_EMPTY: Final = Meta(min_length=1)
_Row = Annotated[list[Annotated[int, Meta(ge=-TARGET_ONE, le=TARGET_ONE)]], _NOT_EMPTY]


class DataTable(msgspec.Struct):
    """Explicit samples, in place of drawn ones."""

    features: Annotated[list[_Row], _NOT_EMPTY]
    targets: Annotated[list[Annotated[int, Meta(ge=-(2**40), le=2**40)]], _NOT_EMPTY]


class TrainingTable(msgspec.Struct):
    """The `kind_config` of every peer of a job. docs/reference/kinds.md explains the fields."""

    strategy: Strategy
    model: Literal["linear", "sqhinge", "mlp", "payload"] = "linear"
    data_policy: Policy = "own"
    record_state: Literal["all", "none"] = "all"
    hidden: Annotated[int, Meta(ge=1, le=MAX_PARAMETERS)] = _DEFAULT_HIDDEN
    steps: Annotated[int, Meta(ge=0, le=2**32 - 1)] = 0
    compute_ns_per_sample: _Natural = 1_000_000
    lease_ns: _Positive = 80_000_000
    retry_ns: _Positive = 25_000_000
    checkpoint_every: Annotated[int, Meta(ge=1, le=2**32 - 1)] = 5
    backup_workers: Annotated[int, Meta(ge=0, le=MAX_WORKERS)] = 0
    backup_grace_ns: _Natural = _DEFAULT_GRACE_NS
    suspect_after: Annotated[int, Meta(ge=1, le=1_000_000)] = 4
    step_timeout_ns: _Positive | None = None
    """By default `step_timeout_ns` of config.py."""
    hold_off_ns: _Natural = 200_000_000
    recover_wait_ns: _Natural = 300_000_000
    join_max_wait_ns: _Natural = 200_000_000
    pace_ns: _Natural = 0
    loss_scale: Annotated[int, Meta(ge=1, le=2**40)] = 1
    micro_batch_size: _Samples = 0
    allow_even: bool = False
    track_stats: bool = False
    guards: bool = True
    features: Annotated[int, Meta(ge=0, le=MAX_PAYLOAD)] = 4
    """The model determines the exact bounds."""
    samples: _Size | None = None
    """By default the number of rows in `data`, or the sum of the shards."""
    shard_sizes: Annotated[list[_Samples], _NOT_EMPTY] | None = None
    """By default `default_shard_sizes`."""
    batch_size: _Size | Annotated[list[_Size], _NOT_EMPTY] = 4
    learning_rate: _Fraction = msgspec.field(default_factory=lambda: [1, 16])
    momentum: _Fraction = msgspec.field(default_factory=lambda: [29, 32])
    min_workers: Annotated[int, Meta(ge=1, le=MAX_WORKERS)] | None = None
    """By default a majority."""
    init: Literal["zeros", "grid"] | None = None
    """By default `grid` for `mlp`, and `zeros` for the other models."""
    initial_weights: Annotated[list[Annotated[int, Meta(ge=-(2**52), le=2**52)]], _NOT_EMPTY] | None = None
    data: DataTable | None = None
    bugs: list[TrainingBug] = []


def with_defaults(config: Mapping[str, Any], workers: int) -> dict[str, Any]:
    """Return a `TrainingTable` with the defaults that depend on other fields, or on the number of workers."""
    table = dict(config)
    table.setdefault("init", "grid" if table["model"] == "mlp" else "zeros")
    table.setdefault("min_workers", workers // 2 + 1)
    if "data" in table:
        table.setdefault("samples", len(table["data"]["features"]))
    table.setdefault("shard_sizes", default_shard_sizes(workers, table.get("samples")))
    table.setdefault("samples", sum(table["shard_sizes"]))
    # Both the bugs and the fields are put in declaration order, however the user wrote them.
    table["bugs"] = [bug.value for bug in TrainingBug if bug in config["bugs"]]
    return {field: table[field] for field in TrainingTable.__struct_fields__ if field in table}


def errors_in(table: Mapping[str, Any], tick_period_ns: int) -> Iterator[tuple[str, str]]:
    """Yield the errors that do not depend on the other peers. The table must have its defaults."""
    yield from _model_errors(table)
    for field in ("learning_rate", "momentum"):
        match table[field]:
            case [_, denominator] if denominator.bit_count() == 1:
                pass
            case _:
                yield field, f"must be {_FRACTION_RULE}"
    if table["loss_scale"].bit_count() != 1:
        yield "loss_scale", "must be a power of two, so that it changes no bit"
    if "data" in table:
        yield from _data_errors(table)
    if table["lease_ns"] < _MIN_LEASE_TICKS * tick_period_ns:
        yield "lease_ns", f"must be at least {_MIN_LEASE_TICKS} ticks ({_MIN_LEASE_TICKS * tick_period_ns} ns)"
    for field, default in (("backup_workers", 0), ("backup_grace_ns", _DEFAULT_GRACE_NS)):
        if table["strategy"] == "ring" and table[field] != default:
            yield field, 'needs strategy = "ps"; a ring waits for all workers'
    yield from _shard_errors(table)


def _shard_errors(table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    total = sum(table["shard_sizes"])
    samples = table["samples"]
    if total != samples:
        yield "shard_sizes", f"must sum to samples ({total} is not {samples})"
    elif samples > MAX_SAMPLES:
        yield "shard_sizes", f"at most {MAX_SAMPLES} samples in all"
    elif not total:
        yield "shard_sizes", "at least one worker needs a sample"


def _model_errors(table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    model = table["model"]
    features = table["features"]
    hidden = table["hidden"]
    parameters = trained_parameters(model, features, hidden)
    max_features = MAX_FEATURES if model != "payload" else MAX_PAYLOAD
    if not 1 <= features <= max_features:
        yield "features", f"must be an integer from 1 to {max_features} for this model"
    elif model == "payload":
        if table["record_state"] == "all":
            yield "model", 'payload trains nothing and cannot be checked; write record_state = "none"'
    elif parameters > MAX_PARAMETERS:
        yield "hidden", f"{parameters} parameters; at most {MAX_PARAMETERS}, so that every step can be checked"
    if model != "mlp" and hidden != _DEFAULT_HIDDEN:
        yield "hidden", f'needs model = "mlp"; {model} has no hidden units'
    if "initial_weights" in table:
        count = len(table["initial_weights"])
        if count != parameters:
            yield "initial_weights", f"{count} numbers for {parameters} parameters, as model, features and hidden give"


def _data_errors(table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    rows = table["data"]["features"]
    targets = table["data"]["targets"]
    for index, row in enumerate(rows):
        if len(row) != table["features"]:
            yield f"data.features[{index}]", f"{len(row)} numbers for {table['features']} features"
    if len(targets) != len(rows):
        yield "data.targets", f"{len(targets)} targets for {len(rows)} rows"
    elif table["samples"] != len(rows):
        yield "data.features", f"{len(rows)} rows for {table['samples']} samples"
    elif table["model"] == "sqhinge" and any(abs(target) != TARGET_ONE for target in targets):
        yield "data.targets", f"labels of sqhinge are {-TARGET_ONE} and {TARGET_ONE}"


def bug_errors(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield an error for each planted bug that is repeated or could have no effect in this job.

    Pass the table from before `with_defaults`, so that the indices match the user's file.
    """
    bugs = config["bugs"]
    strategy = config["strategy"]
    for index, name in enumerate(bugs):
        field = f"bugs[{index}]"
        if name in bugs[:index]:
            yield field, f"{name} is there twice"
        elif STRATEGY_OF.get(name, strategy) != strategy:
            yield field, f'{name} is a bug of strategy = "{STRATEGY_OF[name]}"; a {strategy} job has no code for it'
        elif name == "STATS_MEAN_OF_MEANS" and not config["track_stats"]:
            yield field, f"{name} needs track_stats = true; without it there are no statistics"
        elif name == "MICRO_BATCH_MEANS" and not config["micro_batch_size"]:
            yield field, f"{name} needs micro_batch_size; without it a batch has one part"


def default_shard_sizes(workers: int, samples: int | None) -> list[int]:
    """Return shard sizes in the repeating ratio 3 : 5 : 7 : 4 : 6.

    The shards are uneven because even shards can hide a wrong weighting of gradients. If `samples` is
    given, the sizes add up to it, and the first workers get the remainder.
    """
    weights = [3 + 2 * index % 5 for index in range(workers)]
    if samples is None:
        return [3 * weight for weight in weights]
    total_weight = sum(weights)
    sizes = [samples * weight // total_weight for weight in weights]
    for index in range(samples - sum(sizes)):
        sizes[index] += 1
    return sizes


def shows_wrong_weighting(
    shard_sizes: Sequence[int], batch_sizes: Sequence[int], data_policy: str, *, steps: int = 0, micro: int = 0
) -> bool:
    """Return whether a run without faults has a step that would expose wrongly weighted gradients.

    While all workers have full batches of the same size, mistakes such as a mean of means still give
    the right answer. It takes unequal batches, unequal micro-batches, or a short batch at the end of
    an epoch to expose them.

    `steps` is the length of the job and `micro` is the micro-batch size. For both, 0 means no limit.
    """
    batch = batch_sizes[0]
    has_unequal_batches = any(size != batch for size in batch_sizes)
    has_short_micro_batch = 0 < micro < batch and batch % micro != 0
    if has_unequal_batches or has_short_micro_batch:
        return True
    workers = len(shard_sizes)
    samples = sum(shard_sizes)
    full_steps = samples // (workers * batch) if data_policy == "reshard" else min(shard_sizes) // batch
    has_short_step = full_steps * workers * batch < samples
    return has_short_step and (steps == 0 or full_steps < steps)


def group_rules(table: Mapping[str, Any], workers: int, *, disturbed: bool = False) -> list[tuple[str, str]]:
    """Check a table against the number of workers. `disturbed` says whether the scenario has faults."""
    errors: list[tuple[str, str]] = []
    sizes = table["shard_sizes"]
    batches = per_worker(table["batch_size"], workers)
    backups = table["backup_workers"]
    if len(sizes) != workers:
        errors.append(("shard_sizes", f"{len(sizes)} sizes for {workers} workers"))
    if len(batches) != workers:
        errors.append(("batch_size", f"{len(batches)} sizes for {workers} workers"))
    if not errors and not disturbed and _is_too_even(table, batches):
        errors.append(_too_even_error(table, batches))
    if backups >= workers:
        errors.append(("backup_workers", f"must be less than the number of workers ({backups} of {workers})"))
    if table["min_workers"] > workers:
        errors.append(("min_workers", f"at most the number of workers ({workers})"))
    return errors


def _is_too_even(table: Mapping[str, Any], batches: Sequence[int]) -> bool:
    """Return whether to refuse a job without faults because it could not expose a wrong weighting."""
    workers = len(batches)
    if workers <= 1 or table["allow_even"]:
        return False
    if table["backup_workers"] or table["min_workers"] != workers:
        # The job can continue without a worker, which exposes an outdated divisor. That needs no
        # injected fault: a late heartbeat is enough.
        return False
    return not shows_wrong_weighting(
        table["shard_sizes"], batches, table["data_policy"], steps=table["steps"], micro=table["micro_batch_size"]
    )


def _too_even_error(table: Mapping[str, Any], batches: Sequence[int]) -> tuple[str, str]:
    """Return the error for a job that is too even, pointing at the field that the user should change."""
    sizes, policy, samples, steps = (table[field] for field in ("shard_sizes", "data_policy", "samples", "steps"))
    if steps and shows_wrong_weighting(sizes, batches, policy):
        field = "steps"
        remedy = "more steps"
    elif policy == "own":
        field = "shard_sizes"
        remedy = "uneven shards"
    else:
        field = "samples"
        remedy = f"another number of samples than {samples}"
    rule = "every step has full batches of one size from all workers, so no wrong weighting could show; "
    return field, f"{rule}{remedy} would show it, and allow_even = true only switches this check off"
