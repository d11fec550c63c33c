"""The configuration of a training job, as the workers and the hub use it.

`kind_config` validates the user's `[training]` table, and `config_from` turns the result into a
`TrainConfig`. This module does not import numpy, because `simharness check` must stay fast.
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from typing import Any, Final, Literal, get_args

import msgspec

WORKER_KIND: Final = "train_worker"
HUB_KIND: Final = "train_hub"

FEATURE_BITS: Final = 10
"""Features are fixed-point integers with this many fractional bits."""

TARGET_BITS: Final = 16
"""Targets and initial parameters are fixed-point integers with this many fractional bits."""

TARGET_ONE: Final = 1 << TARGET_BITS

MAX_SAMPLES: Final = 4_096
MAX_FEATURES: Final = 16
MAX_PARAMETERS: Final = 256
"""The largest model whose updates are checked against the exact reference."""

MAX_PAYLOAD: Final = 1_000_000
"""The largest `payload` model. That model only generates traffic, and its updates are not checked."""
MAX_WORKERS: Final = 64

Strategy = Literal["ring", "ps"]
"""How gradients are added up: by a ring all-reduce, or by a parameter server."""
Policy = Literal["own", "reshard"]
"""Whether each worker keeps its own shard, or the remaining samples are redistributed in each step."""
STRATEGIES: Final[tuple[Strategy, ...]] = get_args(Strategy)
POLICIES: Final[tuple[Policy, ...]] = get_args(Policy)


class TrainingBug(StrEnum):
    """A bug that can be switched on to test the checkers. Each is implemented by a class in `bugs/`."""

    UNWEIGHTED_MEAN = "UNWEIGHTED_MEAN"
    OLD_DIVISOR = "OLD_DIVISOR"
    PLANNED_DIVISOR = "PLANNED_DIVISOR"
    MICRO_BATCH_MEANS = "MICRO_BATCH_MEANS"
    CHUNK_TAIL_LOST = "CHUNK_TAIL_LOST"
    CACHE_BY_IDS = "CACHE_BY_IDS"
    KEEP_OLD_PARAMS = "KEEP_OLD_PARAMS"
    FLOAT32_WIRE = "FLOAT32_WIRE"
    STALE_CHUNK = "STALE_CHUNK"
    STALE_PUSH = "STALE_PUSH"
    LATE_CARRY = "LATE_CARRY"
    OLD_VIEW_PUSH = "OLD_VIEW_PUSH"
    NO_INCARNATION_CHECK = "NO_INCARNATION_CHECK"
    DOUBLE_APPLY = "DOUBLE_APPLY"
    EARLY_APPLY = "EARLY_APPLY"
    MINORITY_TRAINS = "MINORITY_TRAINS"
    EAGER_ROLLBACK = "EAGER_ROLLBACK"
    OLD_CHECKPOINT = "OLD_CHECKPOINT"
    DUP_PUSH = "DUP_PUSH"
    PAD_SHORT_BATCH = "PAD_SHORT_BATCH"
    REPORT_PLANNED = "REPORT_PLANNED"
    DROP_SHORT_BATCH = "DROP_SHORT_BATCH"
    MARK_ALL_CONSUMED = "MARK_ALL_CONSUMED"
    EPOCH_FROM_START = "EPOCH_FROM_START"
    MOMENTUM_NOT_SENT = "MOMENTUM_NOT_SENT"
    REJOIN_OLD_WEIGHTS = "REJOIN_OLD_WEIGHTS"
    CHECKPOINT_NO_MOMENTUM = "CHECKPOINT_NO_MOMENTUM"
    CHECKPOINT_NO_CURSOR = "CHECKPOINT_NO_CURSOR"
    CURSOR_AHEAD = "CURSOR_AHEAD"
    RECIPROCAL = "RECIPROCAL"
    LOCAL_SCALE = "LOCAL_SCALE"
    STATS_MEAN_OF_MEANS = "STATS_MEAN_OF_MEANS"
    NO_SYNC = "NO_SYNC"
    STATE0_LOST = "STATE0_LOST"
    LEFT_FOR_GOOD = "LEFT_FOR_GOOD"
    NO_STEP_DEADLINE = "NO_STEP_DEADLINE"
    INSTANT_REJOIN = "INSTANT_REJOIN"
    ACCUSER_TRUSTED = "ACCUSER_TRUSTED"
    LAST_STEP_UNSAVED = "LAST_STEP_UNSAVED"
    STOP_UNSAVED = "STOP_UNSAVED"


_RING_ONLY: Final = (
    *("CHUNK_TAIL_LOST", "STALE_CHUNK", "DOUBLE_APPLY", "EARLY_APPLY", "MINORITY_TRAINS", "EAGER_ROLLBACK"),
    *("MOMENTUM_NOT_SENT", "REJOIN_OLD_WEIGHTS", "RECIPROCAL", "STATE0_LOST", "ACCUSER_TRUSTED"),
)
_SERVER_ONLY: Final = (
    *("CACHE_BY_IDS", "KEEP_OLD_PARAMS", "STALE_PUSH", "LATE_CARRY", "OLD_VIEW_PUSH", "OLD_CHECKPOINT", "DUP_PUSH"),
    *("REPORT_PLANNED", "MARK_ALL_CONSUMED", "CHECKPOINT_NO_MOMENTUM", "CHECKPOINT_NO_CURSOR", "CURSOR_AHEAD"),
)
STRATEGY_OF: Final = {**dict.fromkeys(_RING_ONLY, "ring"), **dict.fromkeys(_SERVER_ONLY, "ps")}
"""Bugs that exist under one strategy only. The others are in code that both strategies share."""


class TrainConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The settings that all processes of a job share. docs/reference/kinds.md explains each field."""

    workers: tuple[str, ...]
    """Worker ids in ascending order. A worker's index is its position in this tuple."""
    hub: str
    tick_period_ns: int
    strategy: str
    model: str
    features: int
    hidden: int
    samples: int
    data_policy: str
    shard_sizes: tuple[int, ...]
    batch_sizes: tuple[int, ...]
    """The maximum number of samples per step, by worker index."""
    micro_batch_size: int
    """The maximum number of samples whose gradients are computed at once, or 0 for no limit."""
    learning_rate: tuple[int, int]
    """Numerator and denominator, as for `momentum`."""
    momentum: tuple[int, int]
    steps: int
    """The number of steps after which the job is finished, or 0 to train forever."""
    compute_ns_per_sample: int
    lease_ns: int
    retry_ns: int
    checkpoint_every: int
    min_workers: int
    backup_workers: int
    backup_grace_ns: int
    suspect_after: int
    step_timeout_ns: int
    hold_off_ns: int
    recover_wait_ns: int
    join_max_wait_ns: int
    pace_ns: int
    init: str
    initial_weights: tuple[int, ...] | None = None
    data: tuple[tuple[tuple[int, ...], ...], tuple[int, ...]] | None = None
    """Explicit features and targets in fixed point, or None to generate them from the seed."""
    loss_scale: int
    track_stats: bool
    record_state: bool
    guards: bool
    """Whether a process aborts when one of its internal consistency checks fails."""
    bugs: frozenset[TrainingBug]

    @property
    def trained(self) -> int:
        """The number of trainable parameters."""
        return trained_parameters(self.model, self.features, self.hidden)

    @property
    def entries(self) -> int:
        """The length of the weight and momentum vectors, including any running statistics."""
        return self.trained + (2 * self.features if self.track_stats else 0)


def trained_parameters(model: str, features: int, hidden: int) -> int:
    """Return how many parameters a model has."""
    if model == "payload":
        return features
    if model == "mlp":
        # Each hidden unit has its input weights, a bias and an output weight. The output has a bias.
        return hidden * (features + 2) + 1
    return features + 1


def split_evenly(count: int, parts: int) -> list[int]:
    """Split `count` into `parts` sizes that differ by at most one, with the larger sizes first."""
    size, remainder = divmod(count, parts)
    return [size + 1 if index < remainder else size for index in range(parts)]


def per_worker(batch_size: int | Sequence[int], workers: int) -> Sequence[int]:
    """Expand the `batch_size` setting, which is a number or a list, to one size per worker."""
    return [batch_size] * workers if isinstance(batch_size, int) else batch_size


def longest_computation_ns(table: Mapping[str, Any]) -> int:
    """Return the time that the gradient of the largest batch takes."""
    return int(max(per_worker(table["batch_size"], 1)) * table["compute_ns_per_sample"])


def step_timeout_ns(table: Mapping[str, Any]) -> int:
    """Return the step timeout. The default allows for late messages and a threefold slowdown."""
    return int(table.get("step_timeout_ns") or 4 * table["lease_ns"] + 3 * longest_computation_ns(table))


def config_from(table: Mapping[str, Any], *, workers: Iterable[str], hub: str, tick_period_ns: int) -> TrainConfig:
    """Build a job's configuration from a validated `[training]` table that has its defaults."""
    names = sorted(workers)
    derived_fields = {
        "workers": names,
        "hub": hub,
        "tick_period_ns": tick_period_ns,
        "batch_sizes": per_worker(table["batch_size"], len(names)),
        "data": (table["data"]["features"], table["data"]["targets"]) if "data" in table else None,
        "step_timeout_ns": step_timeout_ns(table),
        "record_state": table["record_state"] == "all",
    }
    return msgspec.convert({**table, **derived_fields}, TrainConfig)
