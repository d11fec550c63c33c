"""`properties`, which turns a job into pytest tests that run its ranks as plain processes.

Each test is a search of `search/runner.py`, which keeps its known failures and its result. Its examples are the
uninterrupted run, and the runs with crashes that `crash_search.py` draws.
"""

import shlex
import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import msgspec
import pytest

from simharness.report.failure_text import fail_test_with
from simharness.search import judge as search_judge
from simharness.search import session_options
from simharness.search.coverage.goals import CLAIM, Goal, GoalKind
from simharness.search.failure_paths import file_name
from simharness.search.known_failures import DamagedRecordError
from simharness.search.loop import Budget, Searchable
from simharness.search.options import Options
from simharness.search.result import FailureRecord
from simharness.search.runner import search
from simharness.search.settings import OwnSettings, SearchSettings
from simharness.simulator.engine.execution import DEFAULT_LIMITS
from simharness.simulator.scenario.faults.peers import ProcessSignal
from simharness.support.errors import ArgumentError, RefusedError
from simharness.support.output_directory import ignore_in_git
from simharness.support.run_context.progress import announce
from simharness.support.safe_repr import counted, printable, shown, without_controls
from simharness.support.secret_sources import known_secrets
from simharness.systems.training.pytorch import crash_search, gradients, samples
from simharness.systems.training.pytorch.crash_search import CrashSearch, Example, Examples, Judge, Limits, Result
from simharness.systems.training.pytorch.job import Job, project_of
from simharness.systems.training.pytorch.references import References, UnusableJobError
from simharness.systems.training.pytorch.resume import require_same_batches
from simharness.systems.training.pytorch.runner.attempt import Attempt
from simharness.systems.training.pytorch.runner.crashes import Crash, Point
from simharness.systems.training.pytorch.runner.runs import Runner
from simharness.systems.training.pytorch.verdicts import (
    ClaimFailedError,
    InconclusiveError,
    NotApplicableError,
    check_without,
    describe_inconclusive,
)

_SINGLES: Final = 25
_PAIRS: Final = 4
"""The default numbers of examples of a property with one crash, and with two. Each crash costs a start of the job."""
_OLD_RECORD: Final = "crashes.json"
"""Version 0.5 saved a failing example in this file beside the output, and not among the known failures."""


class _Test:
    """One search of a job, or one replay. Each `train_` method is a property, and raises as `verdicts.py` describes."""

    def __init__(self, references: References, examples: Examples, claim: str, options: Options) -> None:
        self._references = references
        self._examples = examples
        self._job = references.runner.job
        self._claim = claim
        self._options = options
        self._session = session_options.current()
        self.result = self._session.results()[-1]
        self.folder = ""
        """Where the output of the failing example is, if it has been written."""

    def train_progress(self) -> None:
        """The job finishes without a crash."""
        self._references.uninterrupted()

    def train_replicas_identical(self) -> None:
        """All ranks have the same weights around each step."""
        gradients.check_replicas(self._references.uninterrupted().logs)

    def train_sample_accounting(self) -> None:
        """Each sample counts once in an epoch."""
        samples.check_sample_accounting(self._references.uninterrupted().logs)

    def train_epochs_shuffled(self) -> None:
        """A shuffled order changes between epochs."""
        samples.check_epochs_shuffled(self._references.uninterrupted().logs)

    def train_update_matches_reference(self) -> None:
        """The ranks compute the gradient of one worker."""
        self._references.deterministic()
        gradients.check_equals_one_worker(*self._references.frozen_pair())

    def train_restarts(self) -> None:
        """After SIGKILL at any step or file change, a restart finishes, whatever it computes."""
        self._search(crash_search.single_kills(self._references.with_checkpoints()))

    def train_resumes(self) -> None:
        """After SIGKILL at any step or file change, the job resumes and equals the uninterrupted run."""
        self._search_resumes(crash_search.single_kills(self._references.with_checkpoints()))

    def train_resumes_after_sigterm(self) -> None:
        """After SIGTERM at any step, the job exits, resumes and equals the uninterrupted run."""
        uninterrupted = self._references.with_checkpoints()
        singles = crash_search.single_terminations(uninterrupted)
        self._search_resumes(singles)
        signalled, *_ = self._examples.finishes((singles[0],)).attempts
        if len(signalled.logs[0].steps) == len(uninterrupted.logs[0].steps):
            raise ClaimFailedError(
                "the job ignores SIGTERM: after a signal for all ranks before step 1, it trains to its end"
            )

    def train_resumes_with_other_ranks(self) -> None:
        """The job resumes with another number of ranks, and continues with the same state and samples."""
        uninterrupted = self._references.with_checkpoints()
        for ranks in self._job.other_ranks:
            require_same_batches(self._references.deterministic().logs, self._references.resized(ranks))
        self._search_resumes(crash_search.single_resizes(uninterrupted, list(self._job.other_ranks)), with_pairs=False)

    def train_keeps_checkpoints(self) -> None:
        """After the crashes of the other properties, the job continues from its latest checkpoint. See `model_files.py` too."""
        uninterrupted = self._references.with_checkpoints()
        self._search(crash_search.single_kills(uninterrupted))
        self._search(crash_search.single_terminations(uninterrupted))
        if resizes := crash_search.single_resizes(uninterrupted, list(self._job.other_ranks)):
            self._search(resizes, with_pairs=False)

    def replay(self, example: Example) -> None:
        """Judge a saved example, unless the job has changed so that it cannot run."""
        has_victims = all((crash.rank or 0) < self._job.ranks for crash in example)
        if has_victims and all(crash.restart_ranks in (None, *self._job.other_ranks) for crash in example):
            self._raise_error(example, self._counted(self._crash_judge(), example))

    def _crash_judge(self) -> Judge:
        """Return the judge of this property's crashes, after checking what that judge relies on."""
        kills = crash_search.single_kills(self._references.with_checkpoints())
        if self._claim == _Test.train_restarts.__name__:
            return self._examples.finishes
        if self._claim == _Test.train_keeps_checkpoints.__name__:
            self._require_resumption(self._examples.has_known_starts, kills)
            return partial(self._examples.keeps_checkpoints, kinds=self._examples.checkpoint_kinds())
        self._references.deterministic()
        return self._examples.resumes

    def _counted(self, judge: Judge, example: Example) -> Result:
        """Judge an example, and count it unless it only serves to shrink a failure."""
        result = judge(example)
        counts = self.result.counts
        if not counts.failing_examples:
            self.result.counters[ProcessSignal.kind] += len(result.attempts) - 1
            counts.examples += 1
            counts.failing_examples += isinstance(result.error, ClaimFailedError)
        return result

    def _search_resumes(self, singles: Sequence[Crash], *, with_pairs: bool = True) -> None:
        self._search(singles, with_pairs=with_pairs)
        self._require_resumption(self._examples.resumes, singles)

    def _search(self, singles: Sequence[Crash], *, with_pairs: bool = True) -> None:
        limits = self._limits(len(singles), with_pairs=with_pairs)
        search = CrashSearch(partial(self._counted, self._crash_judge()), singles, limits, announce)
        failure = search.find_failure(Random(self._options.seed))  # noqa: S311  # no secret
        if failure is not None:
            self._raise_error(failure, search.tried[failure])
        for example, result in search.tried.items():
            self._raise_error(example, result)  # it may be Inconclusive

        tried = sum(len(example) == 1 and len(result.attempts) > 1 for example, result in search.tried.items())
        if tried == 0:
            raise InconclusiveError("no crash has been tried. Allow more time or examples")
        if tried < len(singles):
            self.result.notes.append(f"tried {tried} of {len(singles)} single crashes (--sim-all-faults tries more)")

    def _limits(self, single_count: int, *, with_pairs: bool) -> Limits:
        options = self._options
        stopwatch = self._session.observer.stopwatch
        if options.seconds:
            singles = single_count
            pairs = single_count**2
        elif options.examples:
            singles = min(single_count, options.examples)
            pairs = options.examples - singles
        else:
            singles = single_count if options.all_faults else min(single_count, options.profile.examples(_SINGLES))
            pairs = options.profile.examples(_PAIRS)
        shrink_seconds = (options.shrink_seconds or 0) if options.profile.shrinks else 0
        return Limits(
            singles=singles,
            pairs=pairs if with_pairs else 0,
            is_time_up=stopwatch(options.seconds) if options.seconds else lambda: False,
            start_shrinking=partial(stopwatch, shrink_seconds),
        )

    def _require_resumption(self, judge: Judge, singles: Sequence[Crash]) -> None:
        """A job that always starts again from the beginning would equal the uninterrupted run too."""
        uninterrupted = self._references.with_checkpoints()
        last = self._examples.last_kill[0].position
        example = (next(crash for crash in singles if crash.position == last and crash.rank is None),)
        self._raise_error(example, judge(example))
        if 0 not in self._examples.skips(example)[-1]:
            return
        points = [point for points in uninterrupted.points for point in points]
        if any(
            point.change and point.change.is_checkpoint and 0 < point.position.steps <= last.steps for point in points
        ):
            raise ClaimFailedError(
                f"after a crash before step {last.steps + 1}, the job starts again at step 1, although it has written to its "
                "checkpoint directory. If it needs arguments to resume, give them as `resume`"
            )
        raise InconclusiveError(
            "the job saves no checkpoint before its last step, so it never resumes. Make it save more often"
        )

    def _raise_error(self, example: Example, result: Result) -> None:
        """Report an example and save its output, unless it has passed."""
        if result.error is None:
            return
        session = self._session
        if isinstance(result.error, ClaimFailedError):
            self.result.failing_example = msgspec.json.encode(example).decode()
        self.result.options = self._options.words()
        _, separator, names = session.test_id.partition("::")
        command = shlex.join(("pytest", f"{session.test_file}{separator}{names}", *self.result.options))
        lines = [_describe_failure(example, result), f"replay: {command}"]
        directory = _output_directory(self.result.name)
        if _save_output(directory, result):
            self.folder = f"{self._options.artefacts}/training/{directory.name}"
            lines.append(f"output of the ranks: {self.folder}/")
        raise type(result.error)("\n".join(lines))


_APPLIES: Final[dict[Callable[[_Test], None], Callable[[Job], object]]] = {
    _Test.train_progress: lambda _: True,
    _Test.train_replicas_identical: lambda job: job.ranks > 1,
    _Test.train_sample_accounting: lambda _: True,
    _Test.train_epochs_shuffled: lambda _: True,
    _Test.train_update_matches_reference: lambda job: job.one_worker is not None,
    _Test.train_restarts: lambda job: job.checkpoints,
    _Test.train_resumes: lambda job: job.checkpoints,
    _Test.train_resumes_after_sigterm: lambda job: job.checkpoints,
    _Test.train_resumes_with_other_ranks: lambda job: job.other_ranks,
    _Test.train_keeps_checkpoints: lambda job: job.checkpoints,
}
"""The properties, in the order in which they run, each with the condition under which a job has it."""


@dataclass(frozen=True, kw_only=True)
class _JobProperty(Searchable):
    """A property of a job, as seen by the search. All properties of the job share the last three fields."""

    claim: Callable[[_Test], None]
    is_xfail: bool
    references: References
    examples: Examples
    reporters: dict[str, str]
    """For each error of the job itself: the test that has reported it."""

    def loop(self, judge: search_judge.Judge, chosen: SearchSettings, budget: Budget) -> None:
        """Judge the claim. An example that version 0.5 has saved goes first, and becomes a known failure if it still fails."""
        del chosen, budget
        old_record = _output_directory(self.name) / _OLD_RECORD
        with self._judging(judge.options) as test:
            test.result.goals[CLAIM] = True
            self.references.uninterrupted()
            test.result.counts.examples += 1
            if old_record.is_file():
                test.replay(_read_example(old_record.read_bytes(), str(old_record)))
            self.claim(test)
            old_record.unlink(missing_ok=True)
            _remove_output(old_record.parent)

    def replay_example(self, example: str, options: Options) -> None:
        """Run the crashes of a known failure. If it has come from a file of version 0.5, that file is no longer needed."""
        known_file = session_options.current().known_file
        crashes = _read_example(example, known_file)
        old_record = _output_directory(self.name) / _OLD_RECORD
        if old_record.is_file() and _read_example(old_record.read_bytes(), str(old_record)) == crashes:
            old_record.unlink()
        try:
            with self._judging(options) as test:
                test.replay(crashes)
        except ClaimFailedError as violation:
            raise ClaimFailedError(f"{violation}\nknown: found earlier. To forget it, remove {known_file}") from None

    @contextmanager
    def _judging(self, options: Options) -> Iterator[_Test]:
        """Add the verdict of a block to the result. Only a violation leaves it as an error that the search remembers."""
        claim = self.claim.__name__
        test = _Test(self.references, self.examples, claim, options)
        announce("running the job")
        try:
            yield test
        except NotApplicableError as reason:
            raise pytest.skip.Exception(f"does not apply: {reason}") from None
        except InconclusiveError as reason:
            test.result.goals[Goal(GoalKind.PREMISE, describe_inconclusive(reason, claim))] = False
        except ClaimFailedError as violation:
            headline = printable(str(violation).partition("\n")[0])
            test.result.plain_failures.append(FailureRecord(signature=claim, headline=headline, folder=test.folder))
            test.result.counts.failing_examples = 1
            raise
        except RefusedError as error:
            raise self._report_once(error) from None

    def _report_once(self, error: RefusedError) -> BaseException:
        reporter = self.reporters.get(str(error), self.name)
        if reporter != self.name:
            return pytest.skip.Exception(f"see the error of {reporter}")
        if not self.is_xfail:  # otherwise no test would fail
            self.reporters[str(error)] = self.name
        return _failure(f"{error}\n{error.output if isinstance(error, UnusableJobError) else ''}".rstrip())


def _output_directory(name: str) -> Path:
    session = session_options.current()
    return Path(session.root, "training", file_name(session.test_id, name))


def _describe_failure(example: Example, result: Result) -> str:
    """Return what has failed, and the crashes that led to it."""
    headline, _, details = str(result.error).partition("\n")
    lines = [headline]
    for number, (crash, attempt) in enumerate(zip(example, result.attempts, strict=False)):
        lines += (f"  {line}" for line in _describe_crash(crash, attempt, is_restart=number > 0))
        if number + 1 < len(result.attempts):
            lines.append(f"  {_describe_restart(crash, result.attempts[number + 1])}")
    return "\n".join([*lines, details]).rstrip()


def _describe_crash(crash: Crash, attempt: Attempt, *, is_restart: bool) -> Iterator[str]:
    victims = "all ranks" if crash.rank is None else f"rank {crash.rank}"
    ranks_by_place: dict[str, list[str]] = {}
    for rank, point in sorted(attempt.held_at.items()):
        ranks_by_place.setdefault(_describe_point(point, is_restart=is_restart), []).append(str(rank))
    for place, ranks in ranks_by_place.items():
        if crash.rank is not None or len(ranks) == len(attempt.logs):
            yield f"{crash.signal.value} for {victims} {place}"
        else:
            yield f"{crash.signal.value} for all ranks, with rank {' and '.join(ranks)} {place}"


def _describe_restart(crash: Crash, restarted: Attempt) -> str:
    changes = []
    if crash.restart_ranks is not None:
        changes.append(counted(crash.restart_ranks, "rank"))
    if restarted.resume_arguments:
        changes.append(f"`{restarted.resume_arguments}`")
    return f"restart with {' and '.join(changes)}" if changes else "restart"


def _describe_point(point: Point, *, is_restart: bool) -> str:
    steps = point.position.steps
    since = " since the restart" if is_restart else ""
    if point.is_exit:
        return "just before the exit"
    if point.change is None:
        return f"before the update of step {steps + 1}{since}"
    when = f"after step {steps}{since}" if steps else f"before the first step{since}"
    return f"{when}, just before `{point.change.operation} {point.change.path}`"


def _read_example(text: str | bytes, file: str) -> Example:
    """Decode a saved example.

    Raises:
        DamagedRecordError: If it is damaged.
    """
    try:
        return msgspec.json.decode(text, type=Example)
    except msgspec.DecodeError as error:
        raise DamagedRecordError(file=file, field="(content)", rule=f"{error}. Remove the file") from None


def _save_output(directory: Path, result: Result) -> bool:
    """Write what each rank has printed in each attempt, and return whether that was possible."""
    _remove_output(directory)
    try:
        directory.mkdir(parents=True, exist_ok=True)
        ignore_in_git(directory)
        for number, attempt in enumerate(result.attempts, 1):
            for rank, output in enumerate(attempt.outputs):
                directory.joinpath(f"attempt{number}-rank{rank}.log").write_text(known_secrets().mask(output), "utf-8")
    except OSError:
        return False
    return True


def _remove_output(directory: Path) -> None:
    """Remove the output of an earlier failure."""
    with suppress(OSError):
        for path in sorted(directory.glob("attempt*.log")):
            path.unlink(missing_ok=True)
        directory.rmdir()


def _failure(text: str) -> BaseException:
    return pytest.fail.Exception(without_controls(text), pytrace=False)


def properties(job: Job, *, without: Collection[str] = ()) -> type:
    """Return a test class with each property that applies to `job`. Assign it to a name in a test module.

    The ranks are plain processes on this machine, which needs Linux. docs/reference/pytorch.md lists the properties.

    Args:
        job: The training script.
        without: The names of properties to leave out, such as `"train_sample_accounting"`.

    Raises:
        InputError: If an argument is wrong, or the script does not exist.

    Example:
        >>> from simharness.systems.training import pytorch
        >>> JOB = pytorch.Job("-m lab.train", ranks=2, checkpoints="out")
        >>> TestTraining = pytorch.properties(JOB, without=["train_epochs_shuffled"])  # doctest: +SKIP
    """
    if not isinstance(job, Job):
        raise ArgumentError("pytorch.properties(job)", f"must be a `pytorch.Job`, not {shown(job)}")
    check_without(without, [claim.__name__ for claim in _APPLIES], "pytorch.properties(without)")
    caller = sys._getframe(1).f_globals  # noqa: SLF001  # as `collections.namedtuple` does
    references = References(Runner(job, project_of(job, caller.get("__file__", "./module"))))
    job_property = partial(
        _JobProperty,
        settings=OwnSettings(values={"max_examples": _SINGLES + _PAIRS}),
        limits=DEFAULT_LIMITS,
        update_saved=lambda scenario, _: scenario,  # a job has no scenarios
        references=references,
        examples=Examples(references),
        reporters={},
    )

    def test_of(claim: Callable[[_Test], None]) -> Callable[..., None]:
        def test(_self: object, request: pytest.FixtureRequest) -> None:
            __tracebackhide__ = True
            is_xfail = request.node.get_closest_marker("xfail") is not None
            try:
                fail_test_with(search(job_property(name=request.node.name, claim=claim, is_xfail=is_xfail)))
            except ClaimFailedError as violation:
                raise _failure(str(violation)) from None

        test.__doc__ = claim.__doc__
        return test

    claims = [claim for claim, applies in _APPLIES.items() if applies(job) and claim.__name__ not in without]
    tests = {f"test_{claim.__name__}": test_of(claim) for claim in claims}
    return type("TrainingProperties", (), {"__module__": caller["__name__"], "__test__": True, **tests})
