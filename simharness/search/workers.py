"""`Workers`: runs the jobs that will probably be needed next on other cores (ruling SV12).

A job is a pure function, so a result does not depend on where or when it was computed. The caller asks for one result after the
other, as it would on one core. Real time decides only where a job runs.
"""

import os
import pickle
import signal
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice
from multiprocessing.connection import wait
from pathlib import Path
from typing import Any, Final, Generic, NamedTuple, NoReturn, Protocol, TypeVar

from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.registry import KINDS, Kinds
from simharness.support.child_process import real_seconds
from simharness.support.process_state import signals_blocked
from simharness.support.run_context import measured_coverage
from simharness.support.run_context.coverage_arc import Arc
from simharness.support.run_context.debugging import Debugging, current_debugging, debugging
from simharness.support.run_context.process_snapshots import current_use, drop_snapshots, using_snapshots
from simharness.support.run_context.progress import also_at_checkpoints
from simharness.support.worker_process import WorkerEndedError, WorkerProcess, WorkerSetup

_Result_co = TypeVar("_Result_co", covariant=True)
_Result = TypeVar("_Result")

_WORK_PER_WORKER_S: Final = 4.0
"""One worker starts for each so many seconds of work that are left. Its imports and templates take about half of that."""
_FIRST_RUN_S: Final = 2.0
"""So much of the first job says nothing about the others: it also starts the templates."""
_KEPT: Final = 128
"""The maximum number of results that wait for the caller. Those of wrong guesses are never asked for."""
_NOT_INHERITED: Final = ("PYTEST_CURRENT_TEST", "COV_CORE_", "COVERAGE_PROCESS_")
"""The first changes with each test. The others would make a worker write a file of coverage data, after the report on it."""


class Job(Protocol[_Result_co]):
    """A function of the host kinds that can be pickled. Equal jobs have equal results."""

    def __call__(self, kinds: KindRegistry, /) -> _Result_co:
        """Return the result."""


_Job = TypeVar("_Job", bound=Job[Any])


class _Lookahead(Generic[_Job]):
    """Reads jobs before their turn. An error of their source waits for its turn too, as it would on one core."""

    def __init__(self, source: Iterator[_Job | None]) -> None:
        self._source, self._jobs = source, deque[_Job]()
        self._error: BaseException | None = None

    def __iter__(self) -> Iterator[_Job]:
        index = 0
        while index < len(self._jobs) or self._read():
            yield self._jobs[index]
            index += 1

    def pop(self) -> _Job | None:
        if self._jobs or self._read():
            return self._jobs.popleft()
        if self._error is not None:
            raise self._error
        return None

    def _read(self) -> bool:
        try:
            if self._error is None and (job := next(self._source, None)) is not None:
                self._jobs.append(job)
                return True
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001  # `pop` raises it
            self._error = error
        return False


class _Answer(NamedTuple):
    value: Any
    arcs: list[Arc]
    """The lines that its peers have run. They count only if the result is used."""


class _Abandoned(KeyboardInterrupt):
    """Ends a run whose result is of no use. As an interrupt, it passes through the engine without a verdict."""


def _abandon() -> NoReturn:
    raise _Abandoned


class _Early(NamedTuple):
    """A job that runs before its turn, with the settings that its run takes from the process that asks for it."""

    job: Job[Any]
    at_breakpoints: bool
    measured_packages: tuple[str, ...] | None
    uses_snapshots: bool
    series: int

    def answer(self) -> _Answer | None:
        """Run the job. None if it raises an error or meets a breakpoint: it then runs again in its turn, and shows that."""
        setting = Debugging(at_breakpoints=self.at_breakpoints, around_terminal=[_abandon])
        with (
            suppress(Exception, _Abandoned),
            debugging(setting),
            using_snapshots(is_on=self.uses_snapshots),
            measured_coverage.collected(self.measured_packages) as arcs,
        ):
            return _Answer(self.job(KINDS), arcs)
        return None


class _InWorker:
    """The function of a worker process."""

    _series = 0

    def __call__(self, early: _Early) -> _Answer | None:
        if early.series != self._series:  # the snapshots of an earlier test would only take memory
            self._series = early.series
            drop_snapshots()
        return early.answer()


@dataclass(eq=False)
class _Begun:
    job: Job[Any]
    is_done: bool = False
    answer: _Answer | None = None


class Workers:
    """This process, and up to `count - 1` others. They start when the work that is left is worth it, and stay until `close`.

    This process runs jobs too. It has no thread for the others: it serves them between the turns of local runs.
    """

    def __init__(self, count: int = 1) -> None:
        self._count, self._wanted = count, 0
        self._kinds: KindRegistry = KINDS
        self._processes: dict[WorkerProcess, _Begun | None] = {}
        """Each with the job that it runs. A job is never cancelled, or a worker might never get to the end of a slow start."""
        self._inherited: tuple[WorkerSetup, dict[str, str]] | None = None
        self._expected: Iterator[_Early] = iter(())
        self._begun: deque[_Begun] = deque(maxlen=_KEPT)
        self._seconds: list[float] = []
        """How long each job of this series has taken in this process."""
        self._may_share, self._series = False, 0
        self._start: Hashable | None = None
        self._have_answered: set[WorkerProcess] = set()

    @property
    def processes_used(self) -> int:
        """How many processes have finished a job of this series, with this one."""
        return 1 + len(self._have_answered)

    def begin(
        self,
        kinds: KindRegistry,
        names: Iterable[str],
        *,
        writes_real_files: bool = False,
        start: Hashable | None = None,
    ) -> None:
        """Begin a series of similar jobs, such as those of one test. `names` are the host kinds that they use.

        Workers keep their snapshots if the series before has had the same `start`.
        """
        self.forget()
        self._series += start is None or start != self._start
        self._start = start
        self._have_answered.clear()
        self._kinds, self._wanted, self._seconds = kinds, 0, []
        # A kind that a test has registered exists only in this process.
        self._may_share = self._count > 1 and isinstance(kinds, Kinds) and all(map(kinds.is_built_in, names))
        self._may_share &= not writes_real_files  # two runs at a time would see the files of each other
        if self._may_share:
            environment = {name: value for name, value in os.environ.items() if not name.startswith(_NOT_INHERITED)}
            inherited = WorkerSetup.of(_InWorker(), _end_cleanly), environment
            if inherited != self._inherited:  # a fixture may change the directory, the search path or a variable
                self.close()
                self._inherited = inherited

    def map(self, jobs: Iterator[_Job | None], left: Callable[[], int]) -> Iterator[tuple[_Job, Any]]:
        """Yield each job with its result, in order, while workers run the next ones.

        Args:
            jobs: Yields None while its next job depends on a result that the caller has not had yet.
            left: Estimates how many more results the caller wants. At 0 the map ends.
        """
        upcoming = _Lookahead(jobs)
        while (count := left()) > 0 and (job := upcoming.pop()) is not None:
            self.expect(islice(upcoming, count - 1), count)
            result = self.result(job)
            self.expect(islice(upcoming, count - 1), count - 1)  # more may be ready while the caller handles the result
            yield job, result
            self._expected = iter(())  # its position in `upcoming` is about to change

    def expect(self, jobs: Iterable[Job[Any]], left: int) -> None:
        """Say which jobs probably come next, in order, and how many come in all. `jobs` is read only as cores become free."""
        if self._may_share:
            # The number never falls, because a worker that has started costs nothing more.
            worth = int(left * self._usual_seconds() / _WORK_PER_WORKER_S)
            self._wanted = max(self._wanted, min(self._count - 1, left - 1, worth))
        if self._wanted:
            settings = (
                current_debugging().at_breakpoints,
                measured_coverage.measured_packages(),
                current_use() is not None,
            )
            self._expected = (_Early(job, *settings, self._series) for job in jobs)

    def forget(self) -> None:
        """Begin no further job, and drop the results that were not asked for."""
        self._expected = iter(())
        self._begun.clear()

    def result(self, job: Job[_Result]) -> _Result:
        """Return the result of a job, or raise its error. While a worker runs it, this process runs the next ones."""
        due = next((begun for begun in self._begun if begun.job == job), None)
        if due is None:
            self._begun.append(due := _Begun(job, is_done=True))  # so that no worker takes it
        try:
            self.serve()
            while not due.is_done and (self._run_next() or self._wait()):
                self.serve()
            # A worker may be slow, as in its first run. This process has nothing else to do, so it tries to be faster.
            if due.answer is None:
                with suppress(_Abandoned), also_at_checkpoints(lambda _: self._serve_until(due)):
                    return self._timed(lambda: job(self._kinds))
        finally:
            with suppress(ValueError):
                self._begun.remove(due)
        assert due.answer is not None
        measured_coverage.store(due.answer.arcs)
        return due.answer.value  # type: ignore[no-any-return]  # that of an equal job

    def serve(self, _peer: str = "") -> None:
        """Take the answers that have arrived, and give a job to each idle worker. This never waits, so it suits a checkpoint."""
        if not self._wanted:
            return
        for process in self._answered(0):
            self._receive(process)
        while sum(begun is not None for begun in self._processes.values()) < self._wanted and (early := self._take()):
            # The first idle one has run last, so it most probably has the templates and snapshots.
            idle = [process for process, begun in self._processes.items() if begun is None]
            with signals_blocked():  # until the worker is in the list of those that end
                assert self._inherited is not None
                process = idle[0] if idle else WorkerProcess(*self._inherited)
                self._processes[process] = self._begun[-1]
                process.send(pickle.dumps(early))

    def close(self) -> None:
        """End the workers, and wait until their processes and files are gone."""
        processes, self._processes = self._processes, {}
        self.forget()
        for process in processes:
            process.ask_to_end()
        for process in processes:
            process.await_end()

    def _take(self) -> _Early | None:
        """Return the next job that has not begun, and enter it as the last of those that have."""
        for early in self._expected:
            if all(begun.job != early.job for begun in self._begun):
                self._begun.append(_Begun(early.job))
                return early
        return None

    def _run_next(self) -> bool:
        if (early := self._take()) is None:
            return False
        begun = self._begun[-1]
        with also_at_checkpoints(self.serve):
            begun.answer, begun.is_done = self._timed(early.answer), True
        return True

    def _serve_until(self, due: _Begun) -> None:
        self.serve()
        if due.answer is not None:
            _abandon()

    def _wait(self) -> bool:
        """Wait for any answer, for at most twice the time of a job; tell whether one has come."""
        return bool(self._answered(2 * self._usual_seconds()))

    def _answered(self, timeout_s: float) -> list[WorkerProcess]:
        busy = {process.pipe: process for process, begun in self._processes.items() if begun is not None}
        ready = wait([*busy], timeout_s) if busy else []
        return [process for pipe, process in busy.items() if pipe in ready]

    def _receive(self, process: WorkerProcess) -> None:
        begun = self._processes.pop(process)  # after Ctrl-C in the middle of an answer, it must not be used again
        assert begun is not None
        begun.is_done = True
        try:
            answer = pickle.loads(process.answer())  # noqa: S301  # our worker wrote it
        except WorkerEndedError as ended:
            answer = ended
        if isinstance(answer, BaseException):
            # The job runs here instead. The worker may have been killed for lack of memory, so no other takes its place.
            process.end()
            self._count, self._wanted = self._count - 1, self._wanted - 1
        else:
            begun.answer, self._processes = answer, {process: None, **self._processes}
            if answer is not None and begun in self._begun:  # otherwise its result is of no use
                self._have_answered.add(process)

    def _timed(self, run: Callable[[], _Result]) -> _Result:
        began = real_seconds()
        result = run()
        self._seconds.append(real_seconds() - began)
        return result

    def _usual_seconds(self) -> float:
        first, *others = self._seconds or [0.0]
        return sum(others) / len(others) if others else max(0.0, first - _FIRST_RUN_S)


def _end_cleanly() -> None:
    """In a worker, let SIGTERM end the run with an exception. The worker then removes the files of its tracer."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def available_cores(cgroups: Path = Path("/sys/fs/cgroup"), membership: Path = Path("/proc/self/cgroup")) -> int:
    """Return how many cores this process can keep busy: those of its affinity mask, within the quota of each of its cgroups."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    folders = [cgroups, cgroups / "cpu"]  # in a container, these are its own
    with suppress(OSError):
        for line in membership.read_text("utf-8").splitlines():
            _, controllers, path = line.split(":", 2)
            own = Path(path.lstrip("/"))
            folders += [cgroups / controllers / folder for folder in chain([own], own.parents)]
    for folder in folders:
        for files in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):  # versions 2 and 1
            with suppress(OSError, ValueError):  # no limit is "max" or -1
                quota, period = map(int, " ".join([(folder / name).read_text("ascii") for name in files]).split())
                cores = min(cores, max(1, quota // period)) if quota > 0 else cores
    return cores
