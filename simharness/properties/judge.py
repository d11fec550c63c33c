"""`Judge`: gives each example of a search its verdict, keeps the statistics, and shrinks a failure."""

from collections.abc import Callable
from dataclasses import dataclass
from operator import itemgetter

from hypothesis import event
from msgspec.structs import replace

from simharness.checks.typo_hint import bounded_kind, recordable
from simharness.model.debugging import debugging
from simharness.model.execution import Limits
from simharness.model.interrupts import runner_exceptions
from simharness.model.scenario import Scenario
from simharness.model.units import NS_PER_MS
from simharness.properties import _hypothesis
from simharness.properties.failures import Failure, failure_error
from simharness.properties.faults.kinds import FAULTS
from simharness.properties.goals import CLAIM
from simharness.properties.judge_run import Example, ExampleResult, add_to_stats, judge_example
from simharness.properties.session_options import PropertyStats, Session
from simharness.properties.shrinking import shrink_failure
from simharness.scenario.emit import emit
from simharness.shrink.origin import Origin


@dataclass(frozen=True, kw_only=True)
class Judge:
    """Judges the examples of one search, inside a test of Hypothesis. All its state is in the statistics of the session."""

    name: str
    """The name of the property or the service test."""
    session: Session
    max_examples: int
    """The size of the search, for the display of its progress."""
    shrinks: bool = True
    prints_blob: bool = False
    """Whether the report of a failure has a line with `@reproduce_failure`."""
    machine: str = ""
    """The name of the class, for the code in the report of a failure."""

    @property
    def _stats(self) -> PropertyStats:
        return self.session.stats(self.name)

    def judge(self, example: Example, origin: Callable[[], Origin], *, twice: bool = False) -> None:
        """Add a finished example to the statistics. If it has failed, shrink it and raise its failure.

        Args:
            example: The run, with its goals.
            origin: Returns what could have been drawn in place of the example. Only a failure needs it.
            twice: Run the example again to check determinism. The first example of a search always runs twice.

        Raises:
            PropertyFailedError: If the example fails.
        """
        __tracebackhide__ = True
        session, stats, run = self.session, self._stats, example.run
        twice |= session.options.twice or stats.diverged or stats.examples == 0
        if run.abort is None:
            stats.reruns += twice
            stats.records += len(run.records)
            stats.largest = max(stats.largest, (len(run.records), run.scenario), key=itemgetter(0))
        result = judge_example(example, session.kinds, twice=twice, test_id=session.test_id)
        failure = result.failure
        # Hypothesis repeats a failure; it counts once.
        if failure is None or emit(failure.scenario) not in stats.shrunk:
            self._count(example, result)
        for counter in result.counters:
            if counter in FAULTS:
                event(f"{counter} had an effect")
        if failure is not None:
            with runner_exceptions():  # a smaller example that skips the test must not hide the failure
                small = self._shrunk(failure, origin, example.limits)
            # Hypothesis would repeat a nondeterministic example, and report it as flaky in place of our evidence.
            raise failure_error(small, session, ends_search=failure.kind == "nondeterminism") from None
        session.observer.searching(self.name, self.max_examples, stats)

    def abandon(self) -> None:
        """Count an example that `assume` has ended."""
        self._stats.abandoned += 1

    def _count(self, example: Example, result: ExampleResult) -> None:
        stats, scenario, failure = self._stats, example.run.scenario, result.failure
        stats.examples += 1
        stats.virtual_ns += example.run.termination.at_ns
        _hypothesis.report_if_verbose(
            f"example {stats.examples}: {len(scenario.peers)} peers, {len(scenario.mutations)} mutations, "
            f"{scenario.duration_ns // NS_PER_MS} ms: {'no failure' if failure is None else failure.headline}"
        )
        if failure is None and example.goals.get(CLAIM):  # the `assert` statements of the steps count as one assertion
            stats.outcomes["Pass"] += 1
        add_to_stats(stats, scenario.seed, result)
        self._note_bounds(scenario, result)

    def _note_bounds(self, scenario: Scenario, result: ExampleResult) -> None:
        """Store the event kinds that a Pass has limited, and the kinds that the hosts may record, to find misspelt names (C10)."""
        named = [kind for verdict in result.verdicts if (kind := bounded_kind(verdict)) is not None]
        if named:
            tags = dict.fromkeys(peer.kind for peer in scenario.peers)
            known, complete = recordable(self.session.kinds.get(tag) for tag in tags)
            bounded = self._stats.bounded
            for kind in named:
                before, all_known = bounded.get(kind, ((), True))
                bounded[kind] = tuple(dict.fromkeys((*before, *known))), all_known and complete

    @debugging(None)
    def _shrunk(self, failure: Failure, get_origin: Callable[[], Origin], limits: Limits) -> Failure:
        """Report a failure at once, then return it with the smallest scenario that is found."""
        stats, text = self._stats, emit(failure.scenario)
        if text not in stats.shrunk:
            origin = get_origin()
            failure = replace(
                failure,
                scenario=origin.with_limits(failure.scenario),
                machine=self.machine,
                blob=_hypothesis.reproduce_failure_line() if self.prints_blob else "",
                examples=stats.examples,
            )
            self.session.observer.failed(failure)
            stats.shrunk[text] = shrink_failure(failure, origin, self.session, limits, shrinks=self.shrinks)
        stats.failures[failure.kind] = small = stats.shrunk[text]
        return small  # type: ignore[no-any-return]  # a `Failure`
