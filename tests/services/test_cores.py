"""A search and its shrink have one result on any number of cores (ruling SV12)."""

import os
from pathlib import Path
from typing import NamedTuple

import pytest

from simharness.registry import KINDS
from simharness.run import simulate
from simharness.scenario.emit import emit
from simharness.search import session_options
from simharness.search.failures import PropertyFailedError
from simharness.search.fault_coverage import fault_coverage
from simharness.search.site_list import SiteList
from simharness.services.planner import Planner
from simharness.services.sweep_rounds import decode_plan
from simharness.sweep.row_file import RowFile
from simharness.sweep.run_seeds import Task, rows
from simharness.workers import Workers, available_cores
from tests.services.apps import planned, prepared
from tests.services.test_fault_plan import findings_of, request


@pytest.fixture
def from_workers(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Let each job seem slow, so that workers start and this process waits for them. Return the types of their results."""
    names, receive = [], Workers._receive

    def noting(workers: Workers, process) -> None:
        begun = workers._processes[process]
        receive(workers, process)
        names.extend([type(begun.job).__name__] if begun.answer else [])

    monkeypatch.setattr(Workers, "_usual_seconds", lambda _: 600)
    monkeypatch.setattr(Workers, "_receive", noting)
    return names


@pytest.mark.slow
def test_two_cores_find_and_shrink_what_one_does(from_workers: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simharness.search.shrinking.MAX_RUNS", 10)
    results = []
    for jobs in (1, 2):
        with session_options.using(session_options.Options(seed=0, jobs=jobs)) as session:
            with pytest.raises(PropertyFailedError) as raised:
                planned.sells_two_seats()
            stats = session.stats("sells_two_seats")
        results.append((emit(raised.value.failure.scenario), stats.rows, stats.counters, list(stats.sites)))
    assert results[0] == results[1]
    assert set(from_workers) == {"ExampleJob", "_CandidateJob"}


@pytest.mark.slow
def test_a_sweep_follows_the_list_alike_on_one_core_on_two_and_when_resumed(tmp_path: Path) -> None:
    """SV14."""
    task, path = Task("tests.services.apps.planned::reads_again"), tmp_path / "rows.ndjson"
    target, whole = task.load(), list(rows(task, range(8), jobs=1))
    assert [any(row["faults"].values()) for row in whole] == [False, *[True] * 7]
    assert simulate(target.file_of(whole[3]).scenario).digest == whole[3]["digest"]
    for count, jobs in ((2, 1), (8, 2)):
        with RowFile(path, task.header()) as file:
            assert list(rows(task, range(count), jobs, file)) == whole[:count]


@pytest.mark.slow
def test_a_list_that_is_done_ends_no_search_early_and_no_time_means_no_shrink(monkeypatch: pytest.MonkeyPatch) -> None:
    """V27, V29."""
    monkeypatch.setattr(SiteList, "is_done", True)
    monkeypatch.delattr("simharness.search.judge.shrink_failure")
    options = session_options.Options(all_faults=True, shrink_seconds=0)
    with session_options.using(options), pytest.raises(PropertyFailedError):
        planned.sells_two_seats()


@pytest.mark.slow
@pytest.mark.usefixtures("from_workers")
def test_examples_that_share_real_files_get_no_worker() -> None:
    with session_options.using(session_options.Options(seed=0, jobs=2, examples=3)) as session:
        prepared.with_real_files()
        assert not session.workers._processes


def test_a_system_may_give_each_example_its_own_start() -> None:
    tests = (prepared.as_executables, prepared.with_own_starts)
    plans = [decode_plan(test.searchable().planning.rounds(1).next_plan()) for test in tests]
    assert [bool(plan.start) for plan in plans] == [True, False]


class Where(NamedTuple):
    """Returns its process. In a worker, some numbers raise an error or end the process."""

    number: int
    home: int

    def __call__(self, _kinds) -> int:
        if os.getpid() != self.home and self.number == 2:
            raise RuntimeError
        if os.getpid() != self.home and self.number == 3:
            os._exit(1)
        return os.getpid()


@pytest.mark.slow
@pytest.mark.usefixtures("from_workers")
def test_a_job_that_fails_in_a_worker_runs_here_and_no_worker_stays() -> None:
    workers, here = Workers(2), os.getpid()

    def process_of(number: int) -> int:
        workers.expect([Where(number, here)], left=10)
        workers.serve()
        return workers.result(Where(number, here))

    workers.begin(KINDS, [])
    first = process_of(1)
    assert workers.processes_used == 2
    workers.close()
    with pytest.raises(ProcessLookupError):
        os.kill(first, 0)
    assert [process_of(number) == here for number in (1, 2, 1, 3, 1)] == [False, True, False, True, True]


def test_cheap_jobs_start_no_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simharness.workers.real_seconds", iter(range(0, 10**6, 5)).__next__)
    monkeypatch.setattr("simharness.workers._WORK_PER_WORKER_S", 4_000)  # so that a job takes 5 ms
    workers, jobs = Workers(16), [Where(number, os.getpid()) for number in range(100)]
    workers.begin(KINDS, [])
    for number, job in enumerate(jobs):
        workers.expect(jobs[number:], left=100 - number)
        assert workers.result(job) == os.getpid()


def test_a_long_search_has_few_starts_and_work_for_many_cores() -> None:
    planner, plans, ahead = Planner(sites := SiteList(), shared_seed=1), [], []
    for number in range(1, 1_001):
        ahead.append(len(planner.upcoming()))
        plans.append(plan := planner.take())
        findings = findings_of(plan.assignment, [request("COMMIT")])
        planner.merge(plan.assignment, findings, number)
    assert [len({plan.start for plan in plans[:count]}) for count in (17, 30, 1_000)] == [1, 2, 7]
    assert "share 7 starts" in fault_coverage(sites).start_lines()[1]
    assert [ahead[number - 1] for number in (1, 2, 64, 1_000)] == [1, 4, 16, 32]
    assert [plan.seed == plans[1].seed for plan in plans[:6]] == [False, True, False, True, True, False]


@pytest.mark.parametrize(
    ("files", "cores"),
    [
        ({"a/b/cpu.max": "max 100000"}, 8),
        ({"a/b/cpu.max": "600000 100000", "a/cpu.max": "250000 100000"}, 2),
        ({"cpu/cpu.cfs_quota_us": "50000", "cpu/cpu.cfs_period_us": "100000"}, 1),
        ({"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 8),
    ],
)
def test_a_quota_limits_the_cores(files, cores: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)), raising=False)
    for name, text in {**files, "membership": "0::/a/b"}.items():
        tmp_path.joinpath(name).parent.mkdir(parents=True, exist_ok=True)
        tmp_path.joinpath(name).write_text(f"{text}\n", "ascii")
    assert available_cores(tmp_path, tmp_path / "membership") == cores
