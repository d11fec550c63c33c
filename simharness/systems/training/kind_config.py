"""Checks a `[training]` table, and fills in its defaults. Imports no numpy, because `check` must stay fast."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from simharness.scenario.schema import Check, Complain, Field, Spec, array, choice, integer, of_type, read
from simharness.systems.training.config import (
    MAX_FEATURES,
    MAX_PARAMETERS,
    MAX_PAYLOAD,
    MAX_SAMPLES,
    MAX_WORKERS,
    MODELS,
    POLICIES,
    STRATEGIES,
    STRATEGY_OF,
    TARGET_ONE,
    TrainingBug,
    per_worker,
    trained_parameters,
)

LEASE_TICKS: Final = 3
_FOREVER: Final = 2**63 - 1
_HIDDEN: Final = 4
_GRACE_NS: Final = 6_000_000
_INTEGERS: Final = {  # field: default, least, most
    "hidden": (_HIDDEN, 1, MAX_PARAMETERS),
    "steps": (0, 0, 2**32 - 1),
    "compute_ns_per_sample": (1_000_000, 0, _FOREVER),
    "lease_ns": (80_000_000, 1, _FOREVER),
    "retry_ns": (25_000_000, 1, _FOREVER),
    "checkpoint_every": (5, 1, 2**32 - 1),
    "backup_workers": (0, 0, MAX_WORKERS),
    "backup_grace_ns": (_GRACE_NS, 0, _FOREVER),
    "suspect_after": (4, 1, 1_000_000),
    "hold_off_ns": (200_000_000, 0, _FOREVER),
    "recover_wait_ns": (300_000_000, 0, _FOREVER),
    "join_max_wait_ns": (200_000_000, 0, _FOREVER),
    "pace_ns": (0, 0, _FOREVER),
    "loss_scale": (1, 1, 2**40),
    "micro_batch_size": (0, 0, MAX_SAMPLES),
}
_CHOICES: Final = {"strategy": STRATEGIES, "model": MODELS, "data_policy": POLICIES, "record_state": ("all", "none")}
"""The first is the default; but a strategy is required."""
_SWITCHES: Final = {"allow_even": False, "track_stats": False, "guards": True}
_SIZE: Final = integer(1, MAX_SAMPLES)
_NAMES: Final = choice(tuple(TrainingBug.__members__), {})


def _spec(required: tuple[str, ...] = (), **checks: Check) -> Spec:
    """Return a kind of table whose fields have these checks."""
    return Spec({name: Field(name, check) for name, check in checks.items()}, required or tuple(checks))


def _fraction(value: Any) -> list[tuple[str, str]] | None:
    match value:
        case [int() as top, int() as bottom] if _is_exact(top, bottom):
            return None
    rule = (
        "must be [numerator, denominator]: integers, not negative; both at most 2**53, the denominator a power of two"
    )
    return [("", rule)]


def _is_exact(top: int, bottom: int) -> bool:
    """Tell whether top / bottom is exact as a float64. A bool is no integer here."""
    plain = type(top) is int and type(bottom) is int
    return plain and 0 <= top <= 2**53 and 0 < bottom <= 2**53 and not bottom & (bottom - 1)


_DATA: Final = _spec(features=array(array(integer(-TARGET_ONE, TARGET_ONE))), targets=array(integer(-(2**40), 2**40)))


def _samples(value: Any) -> list[tuple[str, str]] | None:
    if type(value) is not dict:
        return [("", "must be a table with features, targets")]
    wrong: list[tuple[str, str]] = []
    read(_DATA, value, lambda field, rule: wrong.append((f".{field}", rule)))
    return wrong or None


_SPEC: Final = _spec(
    ("strategy",),
    **{name: choice(options, {}) for name, options in _CHOICES.items()},
    **{name: integer(least, most) for name, (_, least, most) in _INTEGERS.items()},
    **dict.fromkeys(_SWITCHES, of_type(bool)),
    features=integer(0, MAX_PAYLOAD),
    samples=_SIZE,
    shard_sizes=array(integer(0, MAX_SAMPLES)),
    batch_size=lambda value: (array(_SIZE) if type(value) is list else _SIZE)(value),
    learning_rate=_fraction,
    momentum=_fraction,
    min_workers=integer(1, MAX_WORKERS),
    init=choice(("zeros", "grid"), {}),
    initial_weights=array(integer(-(2**52), 2**52)),
    data=_samples,
    bugs=lambda value: None if value == [] else array(_NAMES)(value),
)
FIELDS: Final = tuple(_SPEC.fields)
"""Every field of the table. The default of `init` is `grid` for `mlp` and `zeros` for the others."""
_DEFAULTS: Final = {
    **{name: options[0] for name, options in _CHOICES.items() if name != "strategy"},
    **{name: default for name, (default, *_) in _INTEGERS.items()},
    **_SWITCHES,
    "features": 4,
    "batch_size": 4,
    "learning_rate": [1, 16],
    "momentum": [29, 32],
    "bugs": [],
}

Complaints = list[tuple[str, str]]


def resolve(raw: Mapping[str, Any], *, tick_period_ns: int, workers: int) -> tuple[dict[str, Any], Complaints]:
    """Check what one process can check of its table, and fill in the defaults.

    Args:
        raw: The table as written.
        tick_period_ns: The tick of the process.
        workers: How many workers there are, for the defaults of `samples`, `shard_sizes` and `min_workers`.

    Returns:
        The resolved table in the order of `FIELDS` (resolving it again gives it back), and every mistake as (field, rule).
    """
    wrong: Complaints = []

    def complain(field: str, rule: str) -> None:
        wrong.append((field, rule))

    values, _ = read(_SPEC, raw, complain)
    found: dict[str, Any] = {name: default for name, default in _DEFAULTS.items() if name not in raw} | values
    # Each rule between fields is checked only if both are well formed (ruling L17: one mistake, one error).
    if found.keys() >= {"model", "features", "hidden"}:
        _check_model(found, raw, complain)
    if found.get("loss_scale", 1).bit_count() != 1:
        complain("loss_scale", "must be a power of two, so that it changes no bit")
    if "data" in found:
        _check_data(found, complain)
    if found.get("lease_ns", _FOREVER) < LEASE_TICKS * tick_period_ns:
        complain("lease_ns", f"must be at least {LEASE_TICKS} ticks ({LEASE_TICKS * tick_period_ns} ns)")
    for field, default in (("backup_workers", 0), ("backup_grace_ns", _GRACE_NS)):
        if found.get("strategy") == "ring" and found.get(field, default) != default:
            complain(field, 'needs strategy = "ps"; a ring waits for everybody')
    _check_bugs(found, complain)
    _fill_in_shares(found, raw, workers, complain)
    return {field: found[field] for field in FIELDS if field in found}, wrong


def _check_model(found: dict[str, Any], raw: Mapping[str, Any], complain: Complain) -> None:
    """Check the size of the model and its start."""
    model, features, hidden = found["model"], found["features"], found["hidden"]
    parameters = trained_parameters(model, features, hidden)
    widest = MAX_FEATURES if model != "payload" else MAX_PAYLOAD
    if not 1 <= features <= widest:
        complain("features", f"must be an integer from 1 to {widest}")
    elif model == "payload":
        if found.get("record_state") == "all":
            complain("model", 'payload trains nothing and cannot be checked; write record_state = "none"')
    elif parameters > MAX_PARAMETERS:
        complain("hidden", f"{parameters} parameters; at most {MAX_PARAMETERS}, so that every step can be checked")
    if model != "mlp" and hidden != _HIDDEN:
        complain("hidden", f'needs model = "mlp"; {model} has no hidden units')
    if "init" not in raw:
        found["init"] = "grid" if model == "mlp" else "zeros"
    if len(found.get("initial_weights", range(parameters))) != parameters:
        complain("initial_weights", f"{len(found['initial_weights'])} numbers for {parameters} parameters")


def _check_data(found: dict[str, Any], complain: Complain) -> None:
    """Check explicit samples."""
    rows, targets, width = found["data"]["features"], found["data"]["targets"], found.get("features")
    for at, row in enumerate(rows):
        if width is not None and len(row) != width:
            complain(f"data.features[{at}]", f"{len(row)} numbers for {width} features")
    if len(targets) != len(rows):
        complain("data.targets", f"{len(targets)} targets for {len(rows)} rows")
    elif found.setdefault("samples", len(rows)) != len(rows):
        complain("data.features", f"{len(rows)} rows for {found['samples']} samples")
    elif found.get("model") == "sqhinge" and any(abs(target) != TARGET_ONE for target in targets):
        complain("data.targets", f"labels of sqhinge are {-TARGET_ONE} and {TARGET_ONE}")


def _check_bugs(found: dict[str, Any], complain: Complain) -> None:
    """Check that the job has code for each bug, and put them in the order of the enum."""
    named, strategy = found.get("bugs", []), found.get("strategy")
    for at, name in enumerate(named):
        if name in named[:at]:
            complain(f"bugs[{at}]", f"{name} is there twice")
        elif strategy is not None and STRATEGY_OF.get(name, strategy) != strategy:
            rule = f'{name} is a bug of strategy = "{STRATEGY_OF[name]}"; a {strategy} job has no code for it'
            complain(f"bugs[{at}]", rule)
        elif name == "STATS_MEAN_OF_MEANS" and found.get("track_stats") is False:
            complain(f"bugs[{at}]", f"{name} needs track_stats = true; without it there are no statistics")
        elif name == "MICRO_BATCH_MEANS" and found.get("micro_batch_size") == 0:
            complain(f"bugs[{at}]", f"{name} needs micro_batch_size; without it a batch has one part")
    found["bugs"] = [bug.value for bug in TrainingBug if bug.value in named]


def _fill_in_shares(found: dict[str, Any], raw: Mapping[str, Any], workers: int, complain: Complain) -> None:
    """Fill in what depends on the number of workers, and check that the shards hold the samples."""
    if "shard_sizes" not in raw:
        found["shard_sizes"] = default_shard_sizes(workers, found.get("samples"))
    if "min_workers" not in raw:
        found["min_workers"] = workers // 2 + 1
    sizes = found.get("shard_sizes")
    if sizes is None:
        return
    if "samples" not in raw:
        found.setdefault("samples", sum(sizes))
    samples = found.get("samples", sum(sizes))
    if sum(sizes) != samples:
        complain("shard_sizes", f"must sum to samples ({sum(sizes)} is not {samples})")
    elif samples > MAX_SAMPLES:
        complain("shard_sizes", f"at most {MAX_SAMPLES} samples in all")
    elif not any(sizes):
        complain("shard_sizes", "at least one worker needs a sample")


def default_shard_sizes(workers: int, samples: int | None) -> list[int]:
    """Return shard sizes in the ratio 3 + (2k mod 5), so that they are uneven from two workers on.

    Without `samples` each size is three times its weight; else what rounding down leaves goes to the first workers.
    """
    weights = [3 + 2 * index % 5 for index in range(workers)]
    if samples is None:
        return [3 * weight for weight in weights]
    whole = sum(weights)
    sizes = [samples * weight // whole for weight in weights]
    for index in range(samples - sum(sizes)):
        sizes[index] += 1
    return sizes


def shows_wrong_weighting(
    shard_sizes: Sequence[int], batch_sizes: Sequence[int], data_policy: str, *, steps: int = 0, micro: int = 0
) -> bool:
    """Tell whether a known wrong weighting would give another result in some step of an undisturbed run.

    It would not in a step in which all workers have full batches of one size: the mean of the workers' means is then the right one,
    and no divisor is out of date. Nor are all micro-batches of such a batch of one size unless `micro` divides it.
    With `steps` only so many steps are looked at.
    """
    batch = batch_sizes[0]
    if any(size != batch for size in batch_sizes) or (0 < micro < batch and batch % micro):
        return True
    workers, samples = len(shard_sizes), sum(shard_sizes)
    full_steps = samples // (workers * batch) if data_policy == "reshard" else min(shard_sizes) // batch
    return full_steps * workers * batch < samples and (not steps or full_steps < steps)


def group_rules(table: Mapping[str, Any], workers: int, *, disturbed: bool = False) -> Complaints:
    """Check a resolved table against the number of workers; return every mistake as (field, rule).

    A job that can go on without one of its workers is never refused as even: a divisor that is out of date shows when one is
    missing. That needs no fault of the scenario. A heartbeat that comes late or is lost is enough.
    """
    wrong: Complaints = []
    sizes, batches, backups = table["shard_sizes"], per_worker(table["batch_size"], workers), table["backup_workers"]
    if len(sizes) != workers:
        wrong.append(("shard_sizes", f"{len(sizes)} sizes for {workers} workers"))
    if len(batches) != workers:
        wrong.append(("batch_size", f"{len(batches)} sizes for {workers} workers"))
    if (
        not wrong
        and workers > 1
        and not disturbed
        and not backups
        and table["min_workers"] == workers
        and not table["allow_even"]
        and not shows_wrong_weighting(
            sizes, batches, table["data_policy"], steps=table["steps"], micro=table["micro_batch_size"]
        )
    ):
        wrong.append(_even(table, batches))
    if backups >= workers:
        wrong.append(("backup_workers", f"must be less than the number of workers ({backups} of {workers})"))
    if table["min_workers"] > workers:
        wrong.append(("min_workers", f"at most the number of workers ({workers})"))
    return wrong


def _even(table: Mapping[str, Any], batches: Sequence[int]) -> tuple[str, str]:
    """Return the complaint about a job that could show no wrong weighting: at the field that cures it, with what would."""
    sizes, policy, samples, steps = (table[field] for field in ("shard_sizes", "data_policy", "samples", "steps"))
    if steps and shows_wrong_weighting(sizes, batches, policy):
        field, cure = "steps", "more steps"
    elif policy == "own":
        field, cure = "shard_sizes", "uneven shards"
    else:
        field, cure = "samples", f"another number of samples than {samples}"
    rule = "every step has full batches of one size from all workers, so no wrong weighting could show; "
    return field, f"{rule}{cure} would show it, and allow_even = true only switches this check off"
