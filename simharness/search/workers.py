"""Speculatively runs upcoming jobs in the worker pool, on other cores or on a cluster.

Service tests and the shrinker are sequential: they ask for one result at a time, and each result
may change what they try next. They tell `Workers` which jobs will probably follow, and it
runs those early. Results of wrong guesses are discarded.

A job is a pure function, so timing affects only where it runs and never its result. If a
speculative run raises an error, the job runs again in the main process when its turn comes.

A job is one simulated run. It receives the *host kinds*, the factories for its peers. Each process
keeps *process snapshots* of programs that have finished starting, which make its later jobs faster.
"""

import os
import signal
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from dataclasses import dataclass
from functools import cache
from itertools import chain, islice
from pathlib import Path
from typing import Any, Final, Generic, NamedTuple, NoReturn, Protocol, TypeVar

from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.hooks import Hook
from simharness.simulator.plugins.registry import KINDS, Kinds
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.child_process import real_seconds
from simharness.support.dask_cluster import Cluster, RemoteWorker
from simharness.support.run_context.debugging import Debugging, current_debugging, debugging
from simharness.support.run_context.process_snapshots import (
    are_snapshots_disabled,
    current_use,
    disabling_snapshots,
    drop_snapshots,
    using_snapshots,
)
from simharness.support.run_context.progress import also_at_checkpoints, on_failure
from simharness.support.worker_pool import Call, Worker, WorkerPool
from simharness.support.worker_process import WorkerSetup, send_notice

_Result_co = TypeVar("_Result_co", covariant=True)
_Result = TypeVar("_Result")

_WORK_PER_WORKER_S: Final = 4.0
"""Start one worker per this many seconds of remaining work. Starting takes about half as long."""
_WARM_UP_S: Final = 2.0
"""The extra time that the first job needs to start the template processes, from which peers fork."""
_MAX_STARTED_JOBS: Final = 128
"""Bounds the stored results, because the results of wrong guesses are never collected."""
_NOT_INHERITED: Final = ("PYTEST_CURRENT_TEST", "COV_CORE_", "COVERAGE_PROCESS_")
"""Prefixes of the environment variables that workers do not get.

pytest's variable changes with each test, which would restart the workers. The others would make a
worker write a coverage file after the coverage report is done.
"""


class Job(Protocol[_Result_co]):
    """A function of the host kinds that can be pickled. Equal jobs have equal results."""

    def __call__(self, kinds: KindRegistry, /) -> _Result_co:
        """Return the result."""


_Job = TypeVar("_Job", bound=Job[Any])


class _Lookahead(Generic[_Job]):
    """A queue of jobs that can be previewed by iterating. Errors of the source are deferred to `pop`."""

    def __init__(self, source: Iterator[_Job | None]) -> None:
        self._source = source
        self._jobs = deque[_Job]()
        self._error: BaseException | None = None

    def __iter__(self) -> Iterator[_Job]:
        index = 0
        while index < len(self._jobs) or self._read_job():
            yield self._jobs[index]
            index += 1

    def is_queued(self, job: object) -> bool:
        """Return whether a job has been previewed, but not popped."""
        return job in self._jobs

    def pop(self) -> _Job | None:
        if self._jobs or self._read_job():
            return self._jobs.popleft()
        if self._error is not None:
            raise self._error
        return None

    def _read_job(self) -> bool:
        """Append the next job of the source to the queue, and return whether there was one."""
        try:
            if self._error is None and (job := next(self._source, None)) is not None:
                self._jobs.append(job)
                return True
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001  # `pop` raises it
            self._error = error
        return False


class JobContext(Protocol):
    """Carries something that a job produces besides its result, such as code coverage, back to the main process."""

    def collecting(self) -> AbstractContextManager[Any]:
        """Enclose a job, perhaps in a worker. The context and the value that this yields must be picklable."""

    def store(self, collected: Any, /) -> None:
        """Take that value in the main process."""


JOB_CONTEXT: Final[Hook[Callable[[], JobContext]]] = Hook("job_context")
"""Returns a context for the next speculative jobs. It is called in the main process."""


class _Answer(NamedTuple):
    value: Any
    collected: list[tuple[JobContext, Any]]
    """What each context has collected during the job. It counts only if the result is used."""


class _Abandoned(KeyboardInterrupt):
    """Stops an unneeded run. It is a `KeyboardInterrupt` so that the engine does not report a failure."""


def _abandon() -> NoReturn:
    raise _Abandoned


class _SpeculativeJob(NamedTuple):
    """A job that runs before its turn, together with the main process's settings for running it."""

    job: Job[Any]
    at_breakpoints: bool
    contexts: list[JobContext]
    uses_snapshots: bool
    series: int
    is_cold: bool = False
    """Whether snapshots are disabled, even for a job that asks for them itself."""

    def answer(self) -> _Answer | None:
        """Run the job. Return None on an error or a breakpoint, which the user will see in the rerun."""
        setting = Debugging(at_breakpoints=self.at_breakpoints, around_terminal=[_abandon])
        with (
            suppress(Exception, _Abandoned),
            debugging(setting),
            using_snapshots(is_on=self.uses_snapshots),
            disabling_snapshots() if self.is_cold else nullcontext(),
            ExitStack() as stack,
        ):
            collected = [(context, stack.enter_context(context.collecting())) for context in self.contexts]
            value = self.job(KINDS)
            return _Answer(value, collected)
        return None


class _WorkerMain:
    """The callable that a worker process applies to each job it receives."""

    _series = 0

    def __call__(self, speculative: _SpeculativeJob) -> _Answer | None:
        # Turn SIGTERM into an exception, so that the worker removes its tracer's files before exiting.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        if speculative.series != self._series:  # the snapshots of an earlier test would only take memory
            self._series = speculative.series
            drop_snapshots()
        # A notice says that the job has begun to fail. One is enough, and many could fill the pipe
        # while the main process is busy.
        send_notice_once = cache(send_notice)
        with on_failure(send_notice_once):
            return speculative.answer()


@dataclass(eq=False)
class _StartedJob(Call[_Answer]):
    """A job that a process has claimed. If it is done but has no answer, `result` must run it locally.

    `has_notice` means that a run of the job has called `notify_failure`.
    """

    job: Job[Any]

    def mark_failing(self) -> None:
        self.has_notice = True


class Workers:
    """Runs jobs in the main process, in up to `count - 1` local workers, and in a worker per thread of `cluster`.

    Call `begin` for each series of similar jobs. Then either iterate over `map`, or alternate
    `expect` and `result`. Workers start only once the remaining work justifies their start-up
    cost, and stay alive across series until `close`.

    This class has no background thread. While the main process runs a job itself, it calls `serve` at
    checkpoints, which lie between the turns of the simulated peers.

    A speculative job goes through three stages:

    1. Expected: it waits in the lazy iterator `_expected`.
    2. Started: `_claim_next_job` has added it to `_started`, and a process is running it.
    3. Done: it stays in `_started` until `result` collects it, or until it is dropped.

    Dropping a job at any stage is safe, because `result` runs whatever it has no answer for.
    The pool's calls are the `_StartedJob` objects of `_started`, so a late answer to a dropped
    job can never be mistaken for the answer to another job. A dropped job is not cancelled, or a
    worker might never get through a slow start-up.

    `warn` tells the user that the cluster has fewer workers than expected.
    """

    def __init__(
        self, count: int = 1, cluster: Cluster | None = None, warn: Callable[[str], None] = lambda _: None
    ) -> None:
        self._cluster = cluster
        self._has_workers = count > 1 or cluster is not None
        # A lost worker may have been killed for lack of memory, so it is not replaced.
        self._pool = WorkerPool[_StartedJob](count - 1, cluster, replaces_lost_workers=False)
        self._warn_once = cache(warn)
        self._series = 0
        """Incremented to make the workers drop their process snapshots."""

        # The state of the current series, which `begin` resets.
        self._kinds: KindRegistry = KINDS
        self._start: Hashable | None = None
        self._may_use_workers = False
        self._target_workers = 0
        """How many workers to keep busy."""
        self._expected: Iterator[_SpeculativeJob] = iter(())
        self._upcoming: _Lookahead[Any] = _Lookahead(iter(()))
        """The jobs that `map` has yet to run."""
        self._started: list[_StartedJob] = []
        """The running and finished jobs whose results have not been returned, without duplicates."""
        self._job_seconds: list[float] = []
        """The wall time of each job that ran in the main process."""
        self._used_workers: set[Worker] = set()

    @property
    def processes_used(self) -> int:
        """The number of processes that have finished a job since `begin`, including the main process."""
        return 1 + len(self._used_workers)

    @property
    def has_failing_job(self) -> bool:
        """Whether a job has begun to fail, in any process, and its result has not been returned yet."""
        return any(started.has_notice for started in self._started)

    def begin(
        self,
        kinds: KindRegistry,
        names: Iterable[str],
        *,
        writes_real_files: bool = False,
        start: Hashable | None = None,
    ) -> None:
        """Begin a series of similar jobs, such as the examples of one test.

        Args:
            kinds: The registry that jobs receive in the main process.
            names: The host kinds that the jobs use.
            writes_real_files: Whether the jobs write outside their simulated disks.
            start: Identifies the start-up phase of the jobs. If it equals that of the previous
                series, workers keep their process snapshots.
        """
        self.forget()
        if start is None or start != self._start:
            self._series += 1
        self._start = start
        self._used_workers.clear()
        self._kinds = kinds
        self._target_workers = 0
        self._job_seconds = []
        self._may_use_workers = (
            self._has_workers
            # A kind that a test has registered exists only in this process.
            and isinstance(kinds, Kinds)
            and all(map(kinds.is_built_in, names))
            # Concurrent runs would see each other's files.
            and not writes_real_files
        )
        if self._may_use_workers:
            environment = {name: value for name, value in os.environ.items() if not name.startswith(_NOT_INHERITED)}
            # A fixture may have changed the directory, the search path or a variable.
            self._pool.configure(WorkerSetup.of(_WorkerMain()), environment)

    def begin_with(self, scenario: Scenario, kinds: KindRegistry) -> None:
        """Begin a series of jobs that run variants of a scenario."""
        writes_real_files = any(peer.kind_config.get("writable") for peer in scenario.peers)
        self.begin(kinds, [peer.kind for peer in scenario.peers], writes_real_files=writes_real_files)

    def map(
        self, jobs: Iterator[_Job | None], left: Callable[[], int], is_time_up: Callable[[], bool] = lambda: False
    ) -> Iterator[tuple[_Job, Any]]:
        """Yield each job with its result, in order, while workers run the next ones.

        Args:
            jobs: Yields None while its next job depends on a result that the caller has not had yet.
            left: Estimates how many more results the caller wants. At 0 the map ends.
            is_time_up: Once this is true, the map continues only as far as the last job that has begun to fail.
        """
        self._upcoming = _Lookahead(jobs)
        count = left()
        while count > 0:
            job = self._upcoming.pop()
            if job is None:
                return
            yield job, self._result_with_lookahead(job, count)
            self._drop_guesses()
            count = left()
            if is_time_up():
                count = min(count, self._jobs_after_time_limit())

    def expect(self, jobs: Iterable[Job[Any]], left: int) -> None:
        """Announce the likely next jobs, in order. `left` estimates the total. `jobs` is consumed lazily."""
        if self._may_use_workers:
            capacity = self._pool.capacity()
            if self._cluster is not None and not self._cluster.thread_counts:
                self._warn_once(
                    "--sim-dask: the cluster has no workers. The search runs on this machine until some join"
                )
            # Never lower the target: a running worker has already paid its start-up cost.
            worthwhile_workers = int(left * self._usual_seconds() / _WORK_PER_WORKER_S)
            self._target_workers = max(self._target_workers, min(capacity, left - 1, worthwhile_workers))
        if self._target_workers:
            at_breakpoints = current_debugging().at_breakpoints
            contexts = [new_context() for new_context in JOB_CONTEXT.of_all_plugins()]
            uses_snapshots = current_use() is not None
            is_cold = are_snapshots_disabled()
            self._expected = (
                _SpeculativeJob(job, at_breakpoints, contexts, uses_snapshots, self._series, is_cold) for job in jobs
            )

    def forget(self) -> None:
        """Drop the expected jobs and all results that have not been requested."""
        self._expected = iter(())
        self._upcoming = _Lookahead(iter(()))
        self._started.clear()

    def result(self, job: Job[_Result]) -> _Result:
        """Return a job's result, or raise its error. If a worker has the job, run later jobs meanwhile."""
        requested = self._find_or_reserve(job)
        try:
            self._work_while_waiting(requested)
            # No worker took the job, or its run failed, or the worker is slow, as on its first job.
            # Run the job here, and use whichever result comes first.
            if requested.answer is None:
                with (
                    suppress(_Abandoned),
                    also_at_checkpoints(lambda _: self._serve_or_abandon(requested)),
                    on_failure(requested.mark_failing),
                ):
                    return self._run_timed(lambda: job(self._kinds))
        finally:
            with suppress(ValueError):  # `_add_started` may have dropped it
                self._started.remove(requested)
        assert requested.answer is not None
        for context, collected in requested.answer.collected:
            context.store(collected)
        return requested.answer.value  # type: ignore[no-any-return]  # equal jobs have the same result type

    def serve(self, _peer: str = "") -> None:
        """Collect answers and hand out jobs, without waiting. Checkpoints pass the unused peer id."""
        if not self._target_workers:
            return
        for started in self._pool.receive():
            self._note_worker(started)
        while self._pool.busy_count < self._target_workers and self._pool.busy_count < self._pool.capacity():
            claimed = self._claim_next_job()
            if claimed is None:
                return
            speculative, started = claimed
            self._pool.submit(started, speculative)

    def close(self) -> None:
        """End the workers, and wait until their processes and files are gone."""
        self.forget()
        self._pool.close()

    def _result_with_lookahead(self, job: Job[_Result], count: int) -> _Result:
        """Return the result of the first of `count` jobs of a map, while workers run the others."""
        self.expect(islice(self._upcoming, count - 1), count)
        result = self.result(job)
        # More jobs may become ready while the caller handles the result.
        self.expect(islice(self._upcoming, count - 1), count - 1)
        return result

    def _jobs_after_time_limit(self) -> int:
        """Return 1 while a job is failing, or else 0. A higher count would make workers start further jobs."""
        self.serve()
        return 1 if self.has_failing_job else 0

    def _guesses(self) -> list[_StartedJob]:
        """Return the started jobs that no map has queued, oldest first. The shrinker starts such jobs."""
        return [started for started in self._started if not self._upcoming.is_queued(started.job)]

    def _drop_guesses(self) -> None:
        """Clean up between two jobs of a map. Wrong guesses often fail, and must not count in `has_failing_job`."""
        self._expected = iter(())  # its position in `_upcoming` is about to change
        for guess in self._guesses():
            self._started.remove(guess)

    def _add_started(self, started: _StartedJob) -> None:
        """Add an entry to `_started`. To make room, drop only a guess, because a map's job may be failing."""
        if len(self._started) >= _MAX_STARTED_JOBS and (guesses := self._guesses()):
            self._started.remove(guesses[0])
        self._started.append(started)

    def _find_or_reserve(self, job: Job[Any]) -> _StartedJob:
        """Return the job's entry in `_started`. If it has none, add one so that no worker takes the job."""
        for started in self._started:
            if started.job == job:
                return started
        reserved = _StartedJob(job, is_done=True)  # there is no speculative run to wait for
        self._add_started(reserved)
        return reserved

    def _work_while_waiting(self, requested: _StartedJob) -> None:
        """Run later jobs until `requested` is done. Give up if none are left and no worker answers in time."""
        self.serve()
        while not requested.is_done:
            if not self._run_next_locally() and not self._wait_for_answer():
                return
            self.serve()

    def _claim_next_job(self) -> tuple[_SpeculativeJob, _StartedJob] | None:
        """Return the next expected job that has not started, with its new entry in `_started`."""
        for speculative in self._expected:
            if all(started.job != speculative.job for started in self._started):
                entry = _StartedJob(speculative.job)
                self._add_started(entry)
                return speculative, entry
        return None

    def _run_next_locally(self) -> bool:
        """Run the next expected job in this process, and return whether there was one."""
        claimed = self._claim_next_job()
        if claimed is None:
            return False
        speculative, started = claimed
        with also_at_checkpoints(self.serve), on_failure(started.mark_failing):
            started.answer = self._run_timed(speculative.answer)
            started.is_done = True
        return True

    def _serve_or_abandon(self, requested: _StartedJob) -> None:
        """Serve the workers, and abandon the local run of a job if a worker has finished it first."""
        self.serve()
        if requested.answer is not None:
            _abandon()

    def _wait_for_answer(self) -> bool:
        """Wait up to twice the usual duration of a job, and return whether a worker has answered."""
        return self._pool.busy_count > 0 and self._pool.wait(2 * self._usual_seconds())

    def _note_worker(self, done: _StartedJob) -> None:
        """Count the worker of a useful result, or warn that a worker of the cluster is lost."""
        assert done.worker is not None
        if done.answer is not None and done in self._started:
            self._used_workers.add(done.worker)
        if done.error is not None and isinstance(done.worker, RemoteWorker):
            reason = str(done.error) or "its process has failed"
            self._warn_once(f"--sim-dask: {done.worker.address}: {reason}. Its examples run elsewhere")

    def _run_timed(self, run: Callable[[], _Result]) -> _Result:
        began = real_seconds()
        result = run()
        self._job_seconds.append(real_seconds() - began)
        return result

    def _usual_seconds(self) -> float:
        """Estimate the wall time of a job, leaving out the warm-up of the first job."""
        if not self._job_seconds:
            return 0.0
        first, *others = self._job_seconds
        if others:
            return sum(others) / len(others)
        return max(0.0, first - _WARM_UP_S)


def available_cores(cgroups: Path = Path("/sys/fs/cgroup"), membership: Path = Path("/proc/self/cgroup")) -> int:
    """Return how many cores this process may use, given its CPU affinity and its cgroup quotas."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    folders = [cgroups, cgroups / "cpu"]  # in a container, these describe the container itself
    with suppress(OSError):
        for line in membership.read_text("utf-8").splitlines():
            _, controllers, path = line.split(":", 2)
            group = Path(path.lstrip("/"))
            folders += [cgroups / controllers / folder for folder in chain([group], group.parents)]
    for folder in folders:
        for files in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):  # versions 2 and 1
            with suppress(OSError, ValueError):  # no limit is "max" or -1
                text = " ".join([(folder / name).read_text("ascii") for name in files])
                quota, period = map(int, text.split())
                if quota > 0:
                    cores = min(cores, max(1, quota // period))
    return cores
