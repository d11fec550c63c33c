"""A search and its shrink have one result on any number of cores."""

import os
import time
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

import pytest

import simharness as sim
from simharness.cli.main import main
from simharness.report.failure_text import PropertyFailedError
from simharness.search import session_options
from simharness.search.options import Options
from simharness.search.workers import Workers, available_cores
from simharness.services.fault_coverage import fault_coverage
from simharness.services.faults.fault_list import FaultList
from simharness.services.faults.planner import BaselinePlanner
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario_files.emit import emit
from simharness.support.run_context.progress import notify_failure
from tests.services.apps import planned, prepared
from tests.services.test_planner import findings_of, request
from tests.stateful.running import explore


@pytest.fixture
def from_workers(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Let each job seem slow, so that workers start and this process waits for them. Return the types of their results."""
    names, note_worker = [], Workers._note_worker

    def noting(workers: Workers, done) -> None:
        note_worker(workers, done)
        names.extend([type(done.job).__name__] if done.answer else [])

    monkeypatch.setattr(Workers, "_usual_seconds", lambda _: 600)
    monkeypatch.setattr(Workers, "_note_worker", noting)
    return names


@pytest.mark.slow
def test_two_cores_find_and_shrink_what_one_does(from_workers: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simharness.search.shrinking.MAX_RUNS", 10)
    results = []
    for jobs in (1, 2):
        with session_options.using(Options(seed=0, jobs=jobs)) as session:
            with pytest.raises(PropertyFailedError) as raised:
                planned.sells_two_seats()
            stats = session.stats("sells_two_seats")
        results.append((emit(raised.value.failure.scenario), stats.rows, stats.counters, stats.fault_list.entries))
    assert results[0] == results[1]
    assert set(from_workers) == {"JobWithCheck", "_CandidateJob"}


@pytest.mark.slow
def test_a_property_of_programs_shrinks_on_two_cores_as_on_one(from_workers: list[str]) -> None:
    class IsOnTime(sim.SimulationMachine):
        scenarios = sim.meshes("program", peers=1, config={"entry": "tests.search.shrink.wrong_answer:fails_if_paused"})
        faults = sim.faults(sim.fault.PeerPause)
        max_duration_ms = 2_000

    results = [emit(explore(IsOnTime, jobs=jobs)[1].failure.scenario) for jobs in (1, 2)]
    assert results[0] == results[1]
    assert set(from_workers) == {"_CandidateJob"}


def test_a_sweep_refuses_a_service_test_and_names_the_pytest_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["sweep", "tests.services.apps.planned::sells_two_seats", "--seeds=0..5"]) == 2
    assert "planned.py::sells_two_seats --sim-examples=N`, and add `--sim-dask=ADDRESS`" in capsys.readouterr().err


def test_a_map_waits_for_results_and_raises_an_error_of_its_source_in_turn() -> None:
    workers, done = Workers(), []
    workers.expect = lambda jobs, _: list(jobs)  # reads ahead, as for idle workers

    def jobs():
        yield Where(0, os.getpid())
        while not done:
            yield None
        yield from (Where(number, os.getpid()) for number in (1, 2))
        raise LookupError

    with pytest.raises(LookupError):
        done.extend(job.number for job, _ in workers.map(jobs(), lambda: 10))
    assert done == [0, 1, 2]


@pytest.mark.slow
def test_a_list_that_is_done_ends_no_search_early_and_no_time_means_no_shrink(monkeypatch: pytest.MonkeyPatch) -> None:
    """`--sim-all-faults` never shortens a search, and `--sim-shrink-seconds=0` disables shrinking."""
    monkeypatch.setattr(FaultList, "is_done", True)
    monkeypatch.delattr("simharness.search.judge.shrink_failure")
    options = Options(all_faults=True, shrink_seconds=0)
    with session_options.using(options), pytest.raises(PropertyFailedError):
        planned.sells_two_seats()


@pytest.mark.slow
@pytest.mark.usefixtures("from_workers")
def test_examples_that_share_real_files_get_no_worker() -> None:
    with session_options.using(Options(seed=0, jobs=2, examples=3)) as session:
        prepared.with_real_files()
        assert not session.workers._pool._taken_slots


def test_a_system_may_give_each_example_its_own_start() -> None:
    tests = (prepared.as_executables, prepared.with_own_starts)
    assert [test.searchable().shares_starts for test in tests] == [True, False]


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


class Failing(NamedTuple):
    """Job 1 begins to fail, and continues until the file `release` exists. In this process, job 0 waits for that failure."""

    number: int
    release: Path

    def __call__(self, _kinds) -> int:
        workers = session_options.current().workers
        if self.number == 0:
            while not workers.has_failing_job:
                workers.serve()
                time.sleep(0.01)
            self.release.touch()
        if self.number == 1:
            notify_failure()
            while not self.release.exists():
                time.sleep(0.01)
        return self.number


@pytest.mark.slow
@pytest.mark.usefixtures("from_workers")
def test_a_job_that_has_begun_to_fail_in_a_worker_outlasts_the_time_limit(tmp_path: Path) -> None:
    jobs = (Failing(number, tmp_path / "release") for number in range(10))
    with session_options.using(Options(jobs=2)) as session:
        session.workers.begin(KINDS, [])
        results = [result for _, result in session.workers.map(jobs, lambda: 10, is_time_up=lambda: True)]
    assert results == [0, 1]


def test_wrong_guesses_do_not_evict_a_failing_job(monkeypatch: pytest.MonkeyPatch) -> None:
    workers = Workers(2)
    workers.begin(KINDS, [])
    workers._target_workers = 1
    monkeypatch.setattr(workers._pool, "submit", lambda started, _: started.mark_failing())
    monkeypatch.setattr("simharness.search.workers._MAX_STARTED_JOBS", 4)
    jobs = [Where(number, os.getpid()) for number in range(10)]
    results = workers.map(iter(jobs[:2]), lambda: 10, is_time_up=lambda: True)
    next(results)
    workers.expect(jobs[2:], left=10)  # as the shrinker does
    workers.serve()
    assert [job for job, _ in results] == [jobs[1]]


def test_cheap_jobs_start_no_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simharness.search.workers.real_seconds", iter(range(0, 10**6, 5)).__next__)
    monkeypatch.setattr("simharness.search.workers._WORK_PER_WORKER_S", 4_000)  # so that a job takes 5 ms
    workers, jobs = Workers(16), [Where(number, os.getpid()) for number in range(100)]
    workers.begin(KINDS, [])
    for number, job in enumerate(jobs):
        workers.expect(jobs[number:], left=100 - number)
        assert workers.result(job) == os.getpid()


def test_a_long_search_has_few_starts_and_work_for_many_cores() -> None:
    planner, plans, ahead = BaselinePlanner(1, shares_starts=True), [], []
    for told in range(1_000):
        plans += takewhile(bool, planner.examples())
        ahead.append(len(plans) - told)
        planner.tell(findings_of(plans[told], [request("COMMIT")]))
    assert [len({plan.start for plan in plans[:count]}) for count in (17, 30, 1_000)] == [1, 2, 7]
    assert "share 7 starts" in fault_coverage(planner.fault_list).start_lines()[1]
    assert [ahead[number - 1] for number in (1, 2, 65, 1_000)] == [1, 4, 16, 32]
    assert len({plan.start for plan in plans[600:1_000]}) <= 2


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
