"""Scenarios of training jobs: as Hypothesis draws them, and as a sweep builds them from numbers (training design, 17)."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec
from hypothesis import strategies as st

from simharness import (
    NS_PER_MS,
    NS_PER_S,
    Assertion,
    LinkPolicy,
    MeshDecl,
    Number,
    Scenario,
    declare_peers,
    ints,
    seeds,
    value_of,
)
from simharness.systems.training.assertions import (
    TRAINING_INVARIANTS,
)
from simharness.systems.training.config import HUB_KIND, POLICIES, WORKER_KIND

HUB: Final = "hub"
TICK_NS: Final = 10 * NS_PER_MS
LINK: Final = LinkPolicy(latency_ns=500_000, occupancy="wire")

SIX_INVARIANTS: Final[tuple[Assertion, ...]] = tuple(invariant() for invariant in TRAINING_INVARIANTS)


def workers_named(count: int) -> tuple[str, ...]:
    """Return the ids of `count` workers, in the order of their indices."""
    return tuple([f"w{index:0{len(str(count - 1))}}" for index in range(count)])


def training_job(
    table: Mapping[str, Any],
    *,
    workers: int,
    seed: int = 0,
    link: LinkPolicy = LINK,
    duration_ns: int = 20 * NS_PER_S,
) -> Scenario:
    """Return a job of one hub and some workers, all linked to all, without faults and assertions.

    Args:
        table: The `[training]` table as written.
        workers: How many.
        seed: The scenario's seed.
        link: The link between any two of them.
        duration_ns: How long it runs.

    Raises:
        ScenarioError: If the kind refuses the table.
    """
    peers = {HUB: (HUB_KIND, table)} | dict.fromkeys(workers_named(workers), (WORKER_KIND, table))
    return Scenario(
        name="training",
        seed=seed,
        duration_ns=duration_ns,
        default_tick_period_ns=TICK_NS,
        default_link=link,
        peers=declare_peers(peers, tick_ns=TICK_NS),
        meshes=(MeshDecl(),),
    )


MODELS: Final[tuple[Mapping[str, Any], ...]] = (
    {"model": "linear"},
    {"model": "sqhinge"},
    {"model": "linear", "features": 1},
    {"model": "mlp", "features": 2, "hidden": 2},
)
"""Models that a drawn job has; the third has fewer parameters than most rings have members."""


@st.composite
def training_jobs(
    draw: st.DrawFn,
    *,
    strategy: str,
    workers: Number = 3,
    config: Mapping[str, Any] | None = None,
) -> Scenario:
    """Base scenarios of training jobs with shards of uneven sizes, shrinking to one worker with a linear model.

    Batches hold one to five samples, by worker; `config` holds further fields of the table, the model too if it is not to be drawn.
    A server may do without one worker of several in every second job.
    """
    count, fixed = value_of(draw, workers), config or {}
    table: dict[str, Any] = {
        "strategy": strategy,
        "data_policy": draw(st.sampled_from(POLICIES)),
        "checkpoint_every": draw(st.sampled_from((1, 2, 5))),
        "batch_size": [draw(ints(1, 5)) for _ in range(count)],
        "pace_ns": 20 * NS_PER_MS,
        "allow_even": True,
        **({} if "model" in fixed else draw(st.sampled_from(MODELS))),
        **fixed,
    }
    if strategy == "ps" and count > 1:
        table["backup_workers"] = draw(st.sampled_from((0, 1)))
    return training_job(
        table,
        workers=count,
        seed=draw(seeds()),
        link=msgspec.structs.replace(
            LINK,
            jitter_stddev_ns=draw(st.sampled_from((0, 100_000))),
            reorder_prob_ppm=draw(st.sampled_from((0, 200_000))),
        ),
    )
