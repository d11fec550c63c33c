"""A sweep on a Dask cluster with two workers against one. It needs two idle cores."""

import time

from simharness.sweep.run_seeds import rows
from simharness.sweep.task import Task
from tests.benchmarks.measuring import Row, Scale, ratio


def _seconds(workers: int, seeds: int) -> float:
    """Return the real time of the rows after the first tenth, when all workers have started."""
    times = [time.monotonic() for _ in rows(Task("gossip_ends"), range(seeds), workers, dask="")]
    return times[-1] - times[seeds // 10]


def two_workers(scale: Scale) -> list[Row]:
    """Runs a second of real time, on a local cluster."""
    pairs = [[_seconds(workers, scale.of(600, 3)) for workers in (1, 2)] for _ in range(scale.of(3, 1))]
    return [Row.at_least("Dask, 2 workers / 1 worker", ratio(*zip(*pairs, strict=True)), 1.8, 1.95)]
