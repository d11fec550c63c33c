"""`search`: runs one search from its known failures to its verdict.

Examples that pass do not make a Pass yet. An earlier session may have found a failure that this seed misses, the examples may
have tested nothing, and a run may depend on its process. So a search replays the known failures, runs its own examples, checks
their goals, and repeats the largest in new processes. Only the last step sets Pass, so an error or an interrupt cannot leave one.
"""

from collections.abc import Collection, Iterable

from msgspec.structs import replace

from simharness.search import session_options
from simharness.search.coverage.vacuity import missed_counters, why_vacuous
from simharness.search.determinism.process_comparison import Comparison, compare_processes, uses_own_hosts
from simharness.search.distinct_failures import deciding_failure, goes_on_after, is_expected
from simharness.search.example.step import is_skip
from simharness.search.failure_text import failure_error
from simharness.search.failures import SHARED_STATE, Failure, PropertyFailedError
from simharness.search.judge_run import check_cold, divergence_failure
from simharness.search.known_failures import KnownFailures
from simharness.search.loop import Searchable, run_examples
from simharness.search.result import SearchResult, SearchVerdict
from simharness.search.session_options import Caller, Session
from simharness.simulator.run import Run
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import UnavailableError
from simharness.support.interrupts import handlers_interrupting, is_interrupt
from simharness.support.run_context.source_watch import require_same_sources, watching_sources


def search(test: Searchable) -> SearchResult:
    """Search for a failure, and return the result. The session keeps it too, also if the search ends with an exception.

    Raises:
        PropertyFailedError: If an example fails.
        DamagedRecordError: If the file of the known failures cannot be read.
    """
    __tracebackhide__ = True
    session = session_options.current()
    with handlers_interrupting(), watching_sources(), session.around_search(test) as caller:
        return _Search(test, session, caller).run()


def search_each(tests: Iterable[Searchable]) -> None:
    """Run several searches of one test. A failure that does not end its search does not end the later ones either.

    Raises:
        PropertyFailedError: If an example fails.
    """
    __tracebackhide__ = True
    session = session_options.current()
    failures: list[Failure] = []
    for test in tests:
        try:
            search(test)
        except PropertyFailedError as error:
            if not goes_on_after(error.failure, session):
                raise
            failures.append(error.failure)
        except BaseException as error:
            if not _would_hide(error, failures, session):
                raise
    if (failure := deciding_failure(failures, session)) is not None:
        raise failure_error(failure, session)


def _would_hide(error: BaseException, failures: Collection[Failure], session: Session) -> bool:
    """Tell whether an error would skip a test that has already failed, so that pytest would exit with 0."""
    if isinstance(error, UnavailableError):  # after expected failures it stands, because `--sim-no-skip` must see it
        return not all(is_expected(failure, session) for failure in failures)
    return bool(failures) and is_skip(error)


class _Search:
    """The steps of one search. Without a `Caller` it has no known failures, and starts no new processes."""

    def __init__(self, test: Searchable, session: Session, caller: Caller | None) -> None:
        self._test, self._session, self._caller = test, session, caller
        self._result = session.begin_result(test.name)
        self._result.runtime, self._result.named_faults = test.runtime, test.faults.kinds
        self._known = None if caller is None else KnownFailures(test, caller.key, session, caller.root)
        session.observer.known = self._known

    def run(self) -> SearchResult:
        __tracebackhide__ = True
        try:
            self._decide()
        except Exception as error:
            if self._known and not (is_interrupt(error) or isinstance(error, UnavailableError)):
                self._known.remember(error.failure if isinstance(error, PropertyFailedError) else None)
            raise
        finally:
            self._result.options = self._session.options.words()  # a known failure brings its own seed
        if self._known and self._result.verdict is SearchVerdict.PASS:
            self._known.forget()
        return self._result

    def _decide(self) -> None:
        __tracebackhide__ = True
        result = self._result
        if (failure := self._failing_example()) is not None:
            failure = self._with_difference(failure)
        else:
            self._check_goals()
            failure = None if result.untested else self._nondeterminism()
        if failure is not None:
            failure = failure.with_discovery(runtime=self._test.runtime)
            result.failures[failure.discovery.number] = failure
            raise failure_error(failure, self._session)
        result.is_finished = True

    def _failing_example(self) -> Failure | None:
        __tracebackhide__ = True
        try:
            try:
                if self._known:
                    self._known.run(self._session.observer.announce)
            finally:
                self._result.counts.known_examples = self._result.counts.examples
            run_examples(self._test)
        except PropertyFailedError as error:
            return error.failure
        except BaseException as error:
            if not _would_hide(error, self._result.failures.values(), self._session):
                raise
            self._result.notes.append(f"the search ended early: {error}")
        return deciding_failure(self._result.failures.values(), self._session)

    def _check_goals(self) -> None:
        result, options = self._result, self._session.options
        # A short search often has a planned fault without an effect. That is worth a line only if it changes the verdict.
        result.requires = self._test.required(sorted(result.injected) if options.fail_unreached else ())
        result.untested = why_vacuous(result.goals, result.counts.examples, is_timed=bool(options.seconds))
        if options.fail_unreached:
            result.untested += missed_counters(result.requires, result.counters, result.injected)

    def _nondeterminism(self) -> Failure | None:
        """Return a failure if the largest example differs between processes, or in a second run that is still due."""
        result, session = self._result, self._session
        largest, reference = result.determinism.largest_scenario, result.determinism.reference
        if largest is None:
            return None
        comparison = self._compare(largest, has_failed=False, known=reference and reference.run)
        # A comparison has no result if only the run of the search differs. Its snapshot may be the cause.
        if reference and (not result.determinism.second_runs or comparison.left_out):
            result.determinism.second_runs += 1
            if failure := check_cold(reference, session.kinds, session.test_id):
                return failure
        if not comparison.lines:
            return None
        failure = divergence_failure(largest, comparison.lines, test_id=self._session.test_id)
        if comparison.shares_state:
            failure = replace(failure, kind=SHARED_STATE, headline=f"hosts share state in {self._test.name}")
        return replace(failure, hash_seeds=comparison.hash_seeds)

    def _with_difference(self, failure: Failure) -> Failure:
        """Return a failure that says if its scenario differs between processes, or else the largest example, with larger sets.

        The replay of own hosts may need a hash seed, which only this finds. Programs always have the same one. To compare them
        would delay the report by the start of their servers, so that is left to the session in which the test passes.
        """
        largest = self._result.determinism.largest_scenario
        if largest is None or not (uses_own_hosts(failure.scenario) or uses_own_hosts(largest)):
            return failure
        comparison = self._compare(failure.scenario, has_failed=failure.shown_by_file)
        if comparison.lines or comparison.left_out or largest == failure.scenario:
            return replace(failure, differs=comparison.lines, hash_seeds=comparison.hash_seeds)
        lines = self._compare(largest, has_failed=False).lines
        return replace(failure, differs=(f"in a larger example, {lines[0]}", *lines[1:])) if lines else failure

    def _compare(self, scenario: Scenario, *, has_failed: bool, known: Run | None = None) -> Comparison:
        """Run an example in new processes (ruling X4). If that is impossible, the result says why."""
        if self._caller is None or not self._caller.compares_processes:
            return Comparison()
        self._session.observer.comparing(self._test.name)
        comparison = compare_processes(
            scenario, self._test.limits, has_failed=has_failed, fixtures=self._caller.fixtures, known=known
        )
        require_same_sources()
        self._result.determinism.why_not_compared = comparison.left_out
        return comparison
