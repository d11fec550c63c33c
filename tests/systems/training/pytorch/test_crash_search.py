"""The search over crashes, with a judge that runs nothing."""

from random import Random

import pytest

from simharness.systems.training.pytorch.crash_search import CrashSearch, Limits, Result
from simharness.systems.training.pytorch.runner.crashes import Crash, Position
from simharness.systems.training.pytorch.verdicts import ClaimFailedError


def search(crashes: list[Crash], count: int, failing: Crash | None = None) -> CrashSearch:
    def judge(example):
        return Result([], ClaimFailedError() if example == (failing,) else None)

    limits = Limits(singles=count, pairs=0, is_time_up=lambda: False, start_shrinking=lambda: lambda: False)
    return CrashSearch(judge, crashes, limits, lambda _: None)


def crashes_of(steps: int) -> list[Crash]:
    """Return the crashes of a job that logs each step, and saves once, with three more file changes."""
    positions = [Position(step, change) for change in (None, 0) for step in range(steps)]
    return [Crash(position=position) for position in (*positions, *(Position(7, change) for change in (1, 2, 3)))]


@pytest.mark.slow
def test_the_only_save_of_a_long_job_is_usually_hit() -> None:
    """A uniform draw would hit it in one search of forty."""
    torn = Crash(position=Position(7, 2))
    found = [search(crashes_of(500), 25, torn).find_failure(Random(seed)) for seed in range(20)]  # noqa: S311
    assert found.count((torn,)) >= 15


def test_the_crash_just_before_the_exit_is_always_tried() -> None:
    """Only that crash shows a job that trains again after its final checkpoint."""
    latest = Crash(position=Position(499))
    assert search(crashes_of(500), 3, latest).find_failure(Random(0)) == (latest,)  # noqa: S311


@pytest.mark.parametrize("seed", range(10))
def test_a_search_of_that_size_tries_every_crash(seed: int) -> None:
    crashes = crashes_of(50)
    exhaustive = search(crashes, len(crashes))
    assert exhaustive.find_failure(Random(seed)) is None  # noqa: S311
    assert set(exhaustive.tried) == {(crash,) for crash in crashes}
