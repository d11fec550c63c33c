"""Run the search of one test, from its known failures to its verdict.

Properties and service tests both call `search`. Passing examples alone do not justify a Pass, so
it takes four steps:

1. Recheck the known failures, since this seed may miss what an earlier session found.
2. Run the examples of the main search.
3. Check the coverage goals, since the examples may have tested nothing.
4. Rerun the largest example in new processes, since a run may depend on its process.

If an example or a known failure raises `RestartError` or `StaleImportRestart`, all four steps start again.

The result is marked as finished only at the end, so an error or interrupt cannot leave a Pass.

A *known failure* was saved by an earlier session. Rechecking it may *repeat* the search that found
it, so one test can run several search loops, which all add to the same `SearchResult`.

A loop returns the failure that ends the search. With `--sim-keep-going`, or if an `xfail` marker *expects* a failure,
it only stores that failure in the result and continues. The caller of `search` words the failure, and raises it.
"""

from collections.abc import Collection, Iterable
from contextlib import nullcontext

from msgspec.structs import replace

from simharness.search import session_options
from simharness.search.coverage.goals import EFFECT
from simharness.search.coverage.vacuity import missed_counters, missed_goals
from simharness.search.determinism.final_check import FinalCheck
from simharness.search.distinct_failures import deciding_failure, goes_on_after, is_expected
from simharness.search.example.step import is_skip
from simharness.search.failures import Failure
from simharness.search.known_failures import KnownFailures
from simharness.search.loop import RestartError, Searchable, run_examples
from simharness.search.options import Options
from simharness.search.result import SearchVerdict
from simharness.search.session_options import Caller, Session
from simharness.search.settings import with_search_seed
from simharness.search.unshared_imports import StaleImportRestart
from simharness.support.errors import UnavailableError
from simharness.support.interrupts import handlers_interrupting, is_interrupt
from simharness.support.run_context.process_snapshots import disabling_snapshots
from simharness.support.run_context.source_watch import watching_sources


def search(test: Searchable) -> Failure | None:
    """Return the failure with which a test must end, if any. The session has the result, even after an exception.

    Raises:
        DamagedRecordError: If the file of the known failures cannot be read.
    """
    __tracebackhide__ = True
    session = session_options.current()
    with handlers_interrupting(), watching_sources(), session.around_search(test) as caller:
        try:
            return _run_with_restarts(test, session, caller)
        finally:
            session.unshared_peers.clear()


def _run_with_restarts(test: Searchable, session: Session, caller: Caller | None) -> Failure | None:
    __tracebackhide__ = True
    while True:
        try:
            return _Search(test, session, caller).run()
        except StaleImportRestart:
            pass
        except RestartError as error:
            if test.restarted is None:
                raise
            test = test.restarted(error.reason)
        session.discard_latest_result()


def search_each(tests: Iterable[Searchable]) -> Failure | None:
    """Like `search`, for several searches of one test. Carry on after an expected failure, or with `--sim-keep-going`."""
    __tracebackhide__ = True
    session = session_options.current()
    failures: list[Failure] = []
    for test in tests:
        try:
            failure = search(test)
        except BaseException as error:
            if not _would_hide(error, failures, session):
                raise
            continue
        if failure is not None:
            if not goes_on_after(failure, session):
                return failure
            failures.append(failure)
    return deciding_failure(failures, session)


def _would_hide(error: BaseException, failures: Collection[Failure], session: Session) -> bool:
    """Tell whether an error would skip or restart a test that has already failed, so that pytest could exit with 0."""
    if isinstance(error, UnavailableError | RestartError):
        # If all failures are expected, let the error through, for `--sim-no-skip` or for the restart.
        return not all(is_expected(failure, session) for failure in failures)
    return bool(failures) and is_skip(error)


class _Search:
    """The steps of `search`. Call `run` once.

    Outside pytest there is no `Caller`, so known failures and new processes are skipped.
    """

    def __init__(self, test: Searchable, session: Session, caller: Caller | None) -> None:
        self._test = test
        self._session = session
        self._result = session.begin_result(test.new_result())
        self._result.runtime = test.runtime
        self._result.named_faults = test.faults.kinds
        self._known = None if caller is None else KnownFailures(test, caller.key, session, caller.root)
        session.observer.known = self._known
        self._history_file = None if self._known is None else self._known.history_file
        self._final_check = FinalCheck(
            test=test, session=session, caller=caller, known_failures=self._known, checks=self._result.determinism
        )
        self._started_searches: list[Options] = []
        """The options of each search loop so far: first the repeats, then the main search."""

    def run(self) -> Failure | None:
        """Reach a verdict, update the known failures accordingly, and return the deciding failure."""
        __tracebackhide__ = True
        try:
            failure = self._reach_verdict()
        except Exception as error:
            # Without a started search, a replay has raised the error, and its record stays.
            is_about_test = not (is_interrupt(error) or isinstance(error, UnavailableError | RestartError))
            if self._known and self._started_searches and is_about_test:
                self._known.remember_error(self._started_searches[-1])
            raise
        if self._known and failure is not None:
            self._known.remember(failure)
        elif self._known and self._result.verdict is SearchVerdict.PASS:
            self._known.forget(self._started_searches[-1])
        return failure

    def _reach_verdict(self) -> Failure | None:
        __tracebackhide__ = True
        failure = self._find_failing_example()
        if failure is not None:
            return self._store_failure(self._final_check.with_process_difference(failure))
        self._check_goals()
        if not self._result.is_vacuous and (failure := self._check_determinism()):
            return failure
        self._result.is_finished = True
        return None

    def _store_failure(self, failure: Failure) -> Failure:
        """Add the failure that ends the test to the result, and return it."""
        failure = failure.with_discovery(runtime=self._test.runtime)
        self._result.failures[failure.discovery.number] = failure
        return failure

    def _find_failing_example(self) -> Failure | None:
        __tracebackhide__ = True
        main_options = with_search_seed(self._session.options, self._test.settings)
        if self._history_file:
            main_options = replace(main_options, history=self._history_file.start_of(main_options))
        self._result.options = main_options.words()
        try:
            failure = None
            options = main_options
            if self._known:
                failure, options = self._recheck_known_failures(self._known, main_options)
            failure = failure or self._run_examples(options)
            if failure is not None:
                # The summary names the search that found the failure, even if it was only replayed.
                self._result.options = (failure.discovery.options or main_options).words()
                return failure
        except BaseException as error:
            if not _would_hide(error, self._result.failures.values(), self._session):
                raise
            self._result.notes.append(f"the search ended early: {error}")
        return deciding_failure(self._result.failures.values(), self._session)

    def _recheck_known_failures(self, known: KnownFailures, main_options: Options) -> tuple[Failure | None, Options]:
        """Replay the known failures and repeat their searches. Return any failure, and the options for the main search."""
        __tracebackhide__ = True
        session = self._session
        try:
            plan = known.replay_and_plan(main_options)
            if isinstance(plan, Failure):
                return plan, main_options
            for options in plan.repeats:
                note = f"repeats the search that failed earlier: {' '.join(options.words())}"
                self._result.notes.append(note)
                if options != plan.main:
                    session.observer.announce(f"{self._test.name}: {note}\n  To skip it, remove {session.known_file}")
                    failure = self._run_examples(options)
                    # Compare now, before the next search replaces the largest example.
                    if failure is None and plan.compares_processes and not self._result.failures:
                        failure = self._check_determinism()
                    if failure is not None:
                        return failure, plan.main
            return None, plan.main
        finally:
            self._result.counts.known_examples = self._result.counts.examples

    def _run_examples(self, options: Options) -> Failure | None:
        __tracebackhide__ = True
        self._started_searches.append(options)
        self._result.options = options.words()
        self._result.determinism.begin_search_loop()
        try:
            with disabling_snapshots() if options.no_snapshots else nullcontext():
                return run_examples(self._test, options)
        finally:
            if self._history_file:
                self._history_file.add(options)

    def _check_goals(self) -> None:
        """Make the verdict Inconclusive if the examples have left something untested."""
        result = self._result
        options = self._session.options
        # A search that needs no effect, such as that of an `@example`, is too short to try each allowed kind.
        allowed_kinds = set(result.possible_faults)
        kinds = sorted(result.injected | allowed_kinds if EFFECT in result.goals else result.injected - allowed_kinds)
        # In a short search, an injected fault often has no effect. Mention that only if it
        # changes the verdict.
        result.requires = self._test.required(kinds if options.fail_unreached else ())
        misses_counter = options.fail_unreached and bool(missed_counters(result.requires, result.counters))
        # Every judged example has at least the goal `CLAIM`.
        result.is_vacuous = not result.goals or bool(missed_goals(result.goals)) or misses_counter

    def _check_determinism(self) -> Failure | None:
        failure = self._final_check.find_nondeterminism()
        if failure is None:
            return None
        return self._store_failure(failure.with_discovery(options=self._started_searches[-1]))
