"""The search over crashes, with a judge that runs nothing."""

import importlib
import operator
from random import Random

import pytest

from simharness.systems.training.pytorch.crash_search import CrashSearch, Limits, Result, single_kills
from simharness.systems.training.pytorch.runner.attempt import Attempt
from simharness.systems.training.pytorch.runner.crashes import Crash, Point, Position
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


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("simplest", [(60,), (0, 60), (30, 0), (30, 60)])
def test_a_failure_shrinks_to_the_start_of_its_stretch(seed: int, simplest: tuple[int, ...]) -> None:
    points = [Point(position=Position(step)) for step in range(100)]
    restarted = Attempt(logs=[], points=[points])

    def judge(example):
        steps = [crash.position.steps for crash in example]
        fails = len(steps) == len(simplest) and all(map(operator.ge, steps, simplest))
        return Result([restarted, restarted], ClaimFailedError() if fails else None)

    limits = Limits(singles=100, pairs=100, is_time_up=lambda: False, start_shrinking=lambda: lambda: False)
    found = CrashSearch(judge, single_kills(restarted), limits, lambda _: None).find_failure(Random(seed))  # noqa: S311
    assert tuple(crash.position.steps for crash in found) == simplest


def test_nothing_runs_once_the_time_to_shrink_is_over() -> None:
    crashes = crashes_of(50)

    def judge(example):
        return Result([], None if example == (crashes[0],) else ClaimFailedError())

    limits = Limits(singles=25, pairs=0, is_time_up=lambda: False, start_shrinking=lambda: lambda: True)
    hurried = CrashSearch(judge, crashes, limits, lambda _: None)
    found = hurried.find_failure(Random(0))  # noqa: S311
    assert list(hurried.tried) == [(crashes[0],), found]


def test_the_crashes_of_a_seed_do_not_depend_on_the_imported_modules(tmp_path, monkeypatch) -> None:
    """Hypothesis' own search draws the numbers that it finds in the project's source."""

    def tried():
        passing = search(crashes_of(500), 200)
        passing.find_failure(Random(0))  # noqa: S311
        return list(passing.tried)

    before = tried()
    tmp_path.joinpath("numbers_of_a_job.py").write_text(f"STEPS = {list(range(100, 1000))}")
    monkeypatch.syspath_prepend(tmp_path)
    importlib.import_module("numbers_of_a_job")
    assert tried() == before
