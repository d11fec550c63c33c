"""`pytest --sim-dask`: a search has the same result on a cluster, whatever happens to its workers."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from simharness.processes.executable.command import find_program
from simharness.report.failure_text import PropertyFailedError
from simharness.search import session_options
from simharness.search.options import Options
from simharness.search.workers import Workers
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario_files.emit import emit
from simharness.support.code_digests import InstalledCode
from simharness.support.dask_cluster import Cluster
from simharness.support.run_context.process_snapshots import NO_SNAPSHOTS
from simharness.support.run_context.source_watch import note_sources
from simharness.support.worker_pool import WorkerPool
from tests.dask_support import has_ended, local_cluster, wait_until
from tests.services.apps import planned
from tests.services.test_cores import Failing, from_workers  # noqa: F401  # a fixture
from tests.services.test_runtime import checked_project, searches_in  # noqa: F401  # a fixture

distributed = pytest.importorskip("distributed")
pytestmark = [pytest.mark.filterwarnings("ignore"), pytest.mark.usefixtures("from_workers")]


@contextmanager
def session_on(dask_cluster, warnings: list[str], **options) -> Iterator[session_options.Session]:
    with (
        closing(Cluster("--sim-dask", dask_cluster.scheduler_address, Path(".simharness"))) as cluster,
        session_options.using(Options(**options)) as session,
    ):
        session.cluster = cluster
        session.observer.announce = warnings.append
        yield session


class ProcessId(NamedTuple):
    number: int = 0

    def __call__(self, _kinds) -> int:
        return os.getpid()


def process_of_a_job(workers: Workers) -> int:
    workers.expect([ProcessId()], left=10)
    workers.serve()
    return workers.result(ProcessId())


def search_for_the_bug(session: session_options.Session):
    with pytest.raises(PropertyFailedError) as raised:
        planned.sells_two_seats()
    stats = session.stats("sells_two_seats")
    return emit(raised.value.failure.scenario), stats.rows, stats.counters, stats.fault_list.entries


@pytest.mark.slow
@pytest.mark.nightly
def test_a_worker_that_is_killed_in_mid_search_changes_no_result(
    from_workers: list[str],  # noqa: F811  # the fixture
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("simharness.search.shrinking.MAX_RUNS", 10)
    with session_options.using(Options(seed=0)) as session:
        on_one_core = search_for_the_bug(session)

    warnings: list[str] = []
    with local_cluster(2, processes=True) as dask_cluster, session_on(dask_cluster, warnings, seed=0) as session:
        pids = {nanny.worker_address: nanny.pid for nanny in dask_cluster.workers.values()}
        send = WorkerPool.submit

        def send_and_kill(pool, call, item) -> None:
            """Kill the worker that has just got an example, once. The loss of an idle one would need no warning."""
            send(pool, call, item)
            if from_workers and pids:
                os.kill(pids[call.worker.address], signal.SIGKILL)
                pids.clear()

        monkeypatch.setattr(WorkerPool, "submit", send_and_kill)
        assert search_for_the_bug(session) == on_one_core
    assert set(from_workers) == {"JobWithCheck", "_CandidateJob"}
    assert ["Its examples run elsewhere" in warning for warning in warnings] == [True]


@pytest.mark.slow
def test_a_worker_may_join_late_and_keeps_its_process_until_the_pool_closes() -> None:
    warnings: list[str] = []
    with local_cluster(0) as dask_cluster, session_on(dask_cluster, warnings) as session:
        workers = session.workers
        workers.begin(KINDS, [])
        assert process_of_a_job(workers) == os.getpid()
        assert ["the cluster has no workers" in warning for warning in warnings] == [True]

        dask_cluster.scale(1)
        wait_until(lambda: process_of_a_job(workers) != os.getpid())
        child = process_of_a_job(workers)
        assert process_of_a_job(workers) == child
        workers.close()
        wait_until(lambda: has_ended(child))
        assert process_of_a_job(workers) not in (child, os.getpid())


@pytest.mark.slow
@pytest.mark.nightly
def test_the_search_outlives_the_scheduler() -> None:
    warnings: list[str] = []
    with local_cluster(1) as dask_cluster, session_on(dask_cluster, warnings) as session:
        session.workers.begin(KINDS, [])
        assert process_of_a_job(session.workers) != os.getpid()
        dask_cluster.close()
        assert process_of_a_job(session.workers) == os.getpid()
    assert warnings


@pytest.mark.slow
@pytest.mark.nightly
def test_a_job_that_has_begun_to_fail_on_the_cluster_outlasts_the_time_limit(tmp_path: Path) -> None:
    jobs = (Failing(number, tmp_path / "release") for number in range(10))
    with local_cluster(1) as dask_cluster, session_on(dask_cluster, []) as session:
        session.workers.begin(KINDS, [])
        results = [result for _, result in session.workers.map(jobs, lambda: 10, is_time_up=lambda: True)]
    assert results == [0, 1]


@pytest.mark.slow
def test_a_worker_with_other_code_gets_no_job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "app.py").write_text("limit = 1")
    code = InstalledCode.of_this_process(outputs=tmp_path / "out")
    monkeypatch.setattr(InstalledCode, "of_this_process", lambda _: code)
    (tmp_path / "app.py").write_text("limit = 2")
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "scenario.toml").touch()
    assert code.differences_here() == [str(tmp_path / "app.py")]

    warnings: list[str] = []
    with local_cluster(1) as dask_cluster, session_on(dask_cluster, warnings) as session:
        session.workers.begin(KINDS, [])
        assert process_of_a_job(session.workers) == os.getpid()
    assert ["app.py differs from this machine" in warning for warning in warnings] == [True]


class ReadsVariables(NamedTuple):
    names: tuple[str, ...]

    def __call__(self, _kinds) -> dict[str, str]:
        return {name: os.environ[name] for name in self.names if name in os.environ}


@pytest.mark.slow
def test_a_worker_gets_the_search_path_but_no_secret(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DEPLOY_TOKEN", "secret")
    monkeypatch.setenv(NO_SNAPSHOTS, "1")
    job = ReadsVariables(("PATH", NO_SNAPSHOTS, "DEPLOY_TOKEN"))
    with local_cluster(1) as dask_cluster, session_on(dask_cluster, []) as session:
        workers = session.workers
        workers.begin(KINDS, [])
        wait_until(lambda: process_of_a_job(workers) != os.getpid())
        workers.expect([job], left=10)
        workers.serve()
        assert workers.result(job) == {"PATH": os.environ["PATH"], NO_SNAPSHOTS: "1"}


class UsesInputs(NamedTuple):
    folder: Path

    def __call__(self, _kinds) -> int:
        find_program("server", {"env": {"PATH": str(self.folder)}})
        note_sources([str(self.folder / "rows.csv")])
        return os.getpid()


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.parametrize("name", ["server", "rows.csv"])
def test_a_result_from_another_server_or_data_file_is_discarded(name: str, tmp_path: Path) -> None:
    (tmp_path / "server").touch(mode=0o755)
    (tmp_path / "rows.csv").touch()
    job = UsesInputs(tmp_path)
    warnings: list[str] = []
    with local_cluster(1) as dask_cluster, session_on(dask_cluster, warnings) as session:
        workers = session.workers
        workers.begin(KINDS, [])

        def let_the_worker_answer() -> None:
            workers.expect([job], left=10)
            workers.serve()
            assert workers._wait_for_answer()

        let_the_worker_answer()
        assert workers.result(job) != os.getpid()

        let_the_worker_answer()
        (tmp_path / name).write_text("another version")
        assert workers.result(job) == os.getpid()
    assert [f"{name} differs from this machine" in warning for warning in warnings] == [True]


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.parametrize(("address", "error"), [("tcp://127.0.0.1:9", "no scheduler answers"), ("", "is empty")])
def test_a_bad_address_is_a_usage_error(address: str, error: str, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "pytest", f"--sim-dask={address}"]
    variables = {**os.environ, "DASK_DISTRIBUTED__COMM__TIMEOUTS__CONNECT": "0.2s"}
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert done.stderr.startswith(f"ERROR: --sim-dask: {error}"), done.stderr


_EACH_JOB_SEEMS_SLOW = """
from simharness.search.workers import Workers

Workers._usual_seconds = lambda _: 600
"""


@pytest.mark.slow
@pytest.mark.nightly
def test_pytest_gives_a_consistency_check_the_same_result_on_a_cluster(checked_project: Path) -> None:  # noqa: F811  # the fixture
    (checked_project / "conftest.py").write_text(_EACH_JOB_SEEMS_SLOW)
    options = ("-k", "checked", "--hypothesis-seed=0", "--sim-examples=6", "--sim-shrink-seconds=0")
    (alone,) = searches_in(checked_project, *options)
    shutil.rmtree(checked_project / ".simharness")
    with local_cluster(1) as dask_cluster:
        (together,) = searches_in(checked_project, *options, f"--sim-dask={dask_cluster.scheduler_address}")
    assert [search["fault_coverage"]["processes"] for search in (alone, together)] == [1, 2]
    for field in ("verdict", "examples", "failures"):
        assert together[field] == alone[field]
    assert together["fault_coverage"]["consistency"] == alone["fault_coverage"]["consistency"]
