"""`properties`, which turns a job into pytest tests that run its ranks as plain processes."""

import os
import shlex
import sys
from collections.abc import Callable, Collection, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import pytest

from simharness.pytest_plugin.plugin import load_session_hooks
from simharness.pytest_plugin.status_line import StatusLine
from simharness.search import session_options
from simharness.search.failure_paths import file_name
from simharness.search.settings import OwnSettings, with_search_seed
from simharness.support.errors import ArgumentError, RefusedError
from simharness.support.process_state import ended_by_signals
from simharness.support.safe_repr import shown, without_controls
from simharness.systems.training.pytorch import crash_search, gradients, samples
from simharness.systems.training.pytorch.crash_report import SavedFailure, describe_failure
from simharness.systems.training.pytorch.crash_search import CrashSearch, Example, Examples, Judge, Limits, Result
from simharness.systems.training.pytorch.job import Job, project_of
from simharness.systems.training.pytorch.references import References, UnusableJobError
from simharness.systems.training.pytorch.resume import require_same_batches
from simharness.systems.training.pytorch.runner.crashes import Crash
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


class _Test:
    """One running test of a job. Each public method is a property, and raises as `verdicts.py` describes."""

    def __init__(self, references: References, examples: Examples, request: pytest.FixtureRequest) -> None:
        self._references = references
        self._examples = examples
        self._job = references.runner.job
        self._name = request.node.name
        self._node_id = request.node.nodeid
        self._file = os.path.relpath(request.path, request.config.invocation_params.dir)
        load_session_hooks(request.config)
        self._session = session_options.current()
        self._options = with_search_seed(self._session.options, OwnSettings())
        self._saved = SavedFailure(Path(self._session.root, "training", file_name(self._node_id, self._name)))
        self.status = StatusLine(request.config)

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
        self._search(self._examples.finishes, crash_search.single_kills(self._references.with_checkpoints()))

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
        kills = crash_search.single_kills(uninterrupted)
        self._require_resumption(self._examples.has_known_starts, kills)
        judge = partial(self._examples.keeps_checkpoints, kinds=self._examples.checkpoint_kinds())
        self._search(judge, kills)
        self._search(judge, crash_search.single_terminations(uninterrupted))
        if resizes := crash_search.single_resizes(uninterrupted, list(self._job.other_ranks)):
            self._search(judge, resizes, with_pairs=False)

    def _search_resumes(self, singles: Sequence[Crash], *, with_pairs: bool = True) -> None:
        self._references.deterministic()
        self._search(self._examples.resumes, singles, with_pairs=with_pairs)
        self._require_resumption(self._examples.resumes, singles)

    def _search(self, judge: Judge, singles: Sequence[Crash], *, with_pairs: bool = True) -> None:
        known = self._saved.load()
        if known is not None and self._fits_job(known):
            self._raise_error(known, judge(known))

        limits = self._limits(len(singles), with_pairs=with_pairs)
        search = CrashSearch(judge, singles, limits, lambda text: self.status.show(f"{self._name}: {text}"))
        failure = search.find_failure(Random(self._options.seed))  # noqa: S311  # no secret
        if failure is not None:
            self._raise_error(failure, search.tried[failure])
        self._saved.remove()
        for example, result in search.tried.items():
            self._raise_error(example, result)  # it may be Inconclusive

        tried = sum(len(example) == 1 and len(result.attempts) > 1 for example, result in search.tried.items())
        if tried == 0:
            raise InconclusiveError("no crash has been tried. Allow more time or examples")
        if tried < len(singles):
            self.status.announce(
                f"{self._name}: tried {tried} of {len(singles)} single crashes (--sim-all-faults tries more)"
            )

    def _fits_job(self, example: Example) -> bool:
        """Return whether a saved example can still run, since the job may have changed."""
        has_victims = all((crash.rank or 0) < self._job.ranks for crash in example)
        return has_victims and all(crash.restart_ranks in (None, *self._job.other_ranks) for crash in example)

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
        """Save and report an example, unless it has passed."""
        if result.error is None:
            return
        _, separator, names = self._node_id.partition("::")
        command = shlex.join(("pytest", f"{self._file}{separator}{names}", *self._options.words()))
        lines = [describe_failure(example, result), f"replay: {command}"]
        if self._saved.save(example, result):
            lines.append(f"output of the ranks: {self._options.artefacts}/training/{self._saved.directory.name}/")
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


class _Suite:
    """The state that the tests of one job share."""

    def __init__(self, runner: Runner) -> None:
        self._references = References(runner)
        self._examples = Examples(self._references)
        self._reporters: dict[str, str] = {}
        """For each error of the job itself: the test that has reported it."""

    def run(self, claim: Callable[[_Test], None], request: pytest.FixtureRequest) -> None:
        """Run a property, and turn its verdict into an outcome of pytest, without a traceback."""
        test = _Test(self._references, self._examples, request)
        try:
            with ended_by_signals():
                test.status.show(f"{request.node.name}: running the job")
                claim(test)
        except NotApplicableError as reason:
            raise pytest.skip.Exception(f"does not apply: {reason}") from None
        except InconclusiveError as reason:
            raise _failure(describe_inconclusive(reason, claim.__name__)) from None
        except ClaimFailedError as violation:
            raise _failure(str(violation)) from None
        except RefusedError as error:
            raise self._report_once(error, request) from None
        finally:
            test.status.clear()

    def _report_once(self, error: RefusedError, request: pytest.FixtureRequest) -> BaseException:
        name = request.node.name
        reporter = self._reporters.get(str(error), name)
        if reporter != name:
            return pytest.skip.Exception(f"see the error of {reporter}")
        if request.node.get_closest_marker("xfail") is None:  # otherwise no test would fail
            self._reporters[str(error)] = name
        return _failure(f"{error}\n{error.output if isinstance(error, UnusableJobError) else ''}".rstrip())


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
    suite = _Suite(Runner(job, project_of(job, caller.get("__file__", "./module"))))

    def test_of(claim: Callable[[_Test], None]) -> Callable[..., None]:
        def test(_self: object, request: pytest.FixtureRequest) -> None:
            __tracebackhide__ = True
            suite.run(claim, request)

        test.__doc__ = claim.__doc__
        return test

    claims = [claim for claim, applies in _APPLIES.items() if applies(job) and claim.__name__ not in without]
    tests = {f"test_{claim.__name__}": test_of(claim) for claim in claims}
    return type("TrainingProperties", (), {"__module__": caller["__name__"], "__test__": True, **tests})
