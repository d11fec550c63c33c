"""A wrong weighting shows in a run if and only if the right one ends with a verdict; a scenario in which none could is refused."""

from typing import Any, Final

import msgspec
import pytest

from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import simulate
from simharness.simulator.scenario.links import LinkPolicy
from simharness.support.units import NS_PER_MS
from simharness.systems.training.kind_config import group_rules
from simharness.systems.training.strategies import LINK, SIX_INVARIANTS, training_job

SAMPLES: Final = 28
ALIKE: Final = {
    "features": 1,
    "momentum": [0, 1],
    "learning_rate": [0, 1],
    "data": {"features": [[0]] * SAMPLES, "targets": [-65536] * SAMPLES},
}
"""Every sample has the gradient 1, so the mean of the workers' means is right whatever their counts are."""
WEIGHTINGS: Final = ("UNWEIGHTED_MEAN", "OLD_DIVISOR", "PLANNED_DIVISOR", "MICRO_BATCH_MEANS")
KINDS: Final = Kinds()


def outcomes(table: dict[str, Any], workers: int) -> tuple[str, ...]:
    """What the six invariants say of 200 ms of this job."""
    job = training_job(table | {"compute_ns_per_sample": 1000}, workers=workers, duration_ns=200 * NS_PER_MS)
    run = simulate(msgspec.structs.replace(job, assertions=SIX_INVARIANTS), KINDS)
    return tuple([verdict.outcome for verdict in run.verdicts])


@pytest.mark.parametrize("strategy", ["ring", "ps"])
@pytest.mark.parametrize(
    ("table", "workers", "shown_by"),
    [
        ({"shard_sizes": [8, 8, 8, 4], "batch_size": 2, "steps": 8, **ALIKE}, 4, "OLD_DIVISOR PLANNED_DIVISOR"),
        ({"shard_sizes": [8, 8, 8, 4], "batch_size": 2, "steps": 8}, 4, "OLD_DIVISOR PLANNED_DIVISOR"),
        ({"shard_sizes": [7, 7], "batch_size": 3, "steps": 5}, 2, "OLD_DIVISOR PLANNED_DIVISOR"),
        ({"shard_sizes": [2, 2], "batch_size": 3, "steps": 5}, 2, "PLANNED_DIVISOR"),
        ({"shard_sizes": [6, 4], "batch_size": [3, 2], "steps": 5}, 2, "UNWEIGHTED_MEAN"),
        ({"shard_sizes": [6, 6], "batch_size": 3, "steps": 5}, 2, ""),
        ({"shard_sizes": [8, 8, 8, 4], "batch_size": 2, "steps": 2, "min_workers": 4}, 4, ""),
        ({"shard_sizes": [4, 0], "steps": 3}, 2, "PLANNED_DIVISOR"),
        ({"shard_sizes": [6, 6], "batch_size": 3, "micro_batch_size": 2, "steps": 5}, 2, "MICRO_BATCH_MEANS"),
        ({"shard_sizes": [8, 8], "batch_size": 4, "micro_batch_size": 2, "steps": 5}, 2, ""),
        ({"samples": 12, "data_policy": "reshard", "batch_size": 2, "steps": 9, "min_workers": 3}, 3, ""),
        ({"samples": 13, "data_policy": "reshard", "batch_size": 2, "steps": 9}, 3, "OLD_DIVISOR PLANNED_DIVISOR"),
    ],
)
def test_verdicts_follow_what_shows(strategy: str, table: dict[str, Any], workers: int, shown_by: str) -> None:
    """Each wrong weighting by itself, the right one, and the check at load agree."""
    table = {"strategy": strategy, **table}
    config = dict(training_job(table, workers=workers).peers[0].kind_config)
    assert bool(group_rules(config, workers)) == (not shown_by)
    assert outcomes(table, workers)[0] == ("Pass" if shown_by else "Inconclusive")
    names = WEIGHTINGS if "micro_batch_size" in table else WEIGHTINGS[:-1]
    failing = [name for name in names if "Fail" in outcomes(table | {"bugs": [name], "guards": False}, workers)]
    assert failing == shown_by.split()


LOSSY: Final = msgspec.structs.replace(LINK, loss_prob_ppm=400_000)


@pytest.mark.parametrize(
    ("table", "link", "duration_ms"),
    [
        ({"strategy": "ps", "backup_workers": 1, "backup_grace_ns": 0}, LINK, 200),
        ({"strategy": "ps"}, LOSSY, 2_000),
        ({"strategy": "ring"}, LOSSY, 2_000),
    ],
)
def test_a_job_that_may_miss_a_worker_is_accepted(table: dict[str, Any], link: LinkPolicy, duration_ms: int) -> None:
    """All batches are full and of one size, but a step may lack one: then a wrong divisor shows, without any mutation."""
    table = {"shard_sizes": [8, 8, 8], "batch_size": 4, "compute_ns_per_sample": NS_PER_MS, "guards": False, **table}

    def outcome(bugs: list[str]) -> str:
        job = training_job(table | {"bugs": bugs}, workers=3, duration_ns=duration_ms * NS_PER_MS, link=link)
        assert not group_rules(job.peers[0].kind_config, 3)
        return simulate(msgspec.structs.replace(job, assertions=SIX_INVARIANTS), KINDS).verdicts[0].outcome

    assert [outcome(bugs) for bugs in ([], ["OLD_DIVISOR"], ["PLANNED_DIVISOR"])] == ["Pass", "Fail", "Fail"]
