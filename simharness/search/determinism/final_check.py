"""Check at the end of a search that its runs do not depend on the process they ran in.

New processes are expensive, so after a passing search `runner.py` checks just the *largest example*,
the one with the most records. A difference then becomes the test's failure. If the search has
already failed, a difference only adds a warning to the report.

`compare_processes` does the runs. Its `Comparison` has `lines` if the runs differ, `left_out` if it
reached no conclusion, and neither if there is nothing to report. A *cold* run starts its programs
from scratch instead of resuming them from a snapshot.
"""

from dataclasses import dataclass

from msgspec.structs import replace

from simharness.search.determinism.process_comparison import Comparison, compare_processes, uses_own_hosts
from simharness.search.failures import SHARED_STATE, Failure
from simharness.search.judge_run import check_cold, divergence_failure
from simharness.search.known_failures import KnownFailures
from simharness.search.loop import Searchable
from simharness.search.result import DeterminismChecks
from simharness.search.session_options import Caller, Session
from simharness.simulator.run import Run
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.run_context.attachments import Attachments
from simharness.support.run_context.source_watch import require_same_sources


@dataclass(frozen=True, kw_only=True)
class FinalCheck:
    """Compares an example of the latest search loop between processes."""

    test: Searchable
    session: Session
    caller: Caller | None
    """The calling pytest test. Without one, no new process is started."""
    known_failures: KnownFailures | None
    checks: DeterminismChecks
    """Holds the largest example. Only searches with real processes under a quick profile keep its run as `reference`."""

    def find_nondeterminism(self) -> Failure | None:
        """Rerun the largest example of the latest search, and return a failure if its events differ."""
        session = self.session
        checks = self.checks
        largest = checks.largest_scenario
        if largest is None:
            return None
        reference = checks.reference
        known = reference.run if reference else None
        comparison = self._compare(largest, has_failed=False, known=known, attachments=checks.largest_attachments)
        if reference and (checks.second_runs == 0 or reference.snapshots.is_reused or comparison.left_out):
            checks.second_runs += 1
            # A new process that agrees has been the second run. Otherwise rerun in this process, which
            # tells whether the snapshot or the system is to blame.
            is_confirmed = self._compares_processes and not (comparison.lines or comparison.left_out)
            if not is_confirmed and (failure := check_cold(reference, session.kinds, session.test_id)):
                return failure
        if not comparison.lines:
            return None
        failure = divergence_failure(largest, comparison.lines, test_id=session.test_id)
        if comparison.shares_state:
            failure = replace(failure, kind=SHARED_STATE, headline=f"hosts share state in {self.test.name}")
        return replace(failure, hash_seeds=comparison.hash_seeds)

    def with_process_difference(self, failure: Failure) -> Failure:
        """Add a warning to a failure if the test behaves differently in different processes.

        A failure of user-defined hosts may replay only with a certain hash seed, which this finds.
        Programs always get the same hash seed, and starting their servers would delay the report,
        so they are compared only once the test passes.
        """
        if not failure.shown_by_file and failure.discovery.examples == 0:
            return failure  # it comes from `find_nondeterminism`, which has compared already
        largest = self.checks.largest_scenario
        if largest is None or not (uses_own_hosts(failure.scenario) or uses_own_hosts(largest)):
            return failure
        comparison = self._compare(failure.scenario, has_failed=failure.shown_by_file)
        if comparison.lines or comparison.left_out or largest == failure.scenario:
            return replace(failure, differs=comparison.lines, hash_seeds=comparison.hash_seeds)
        # The sets in a shrunk example may be too small for their order to vary.
        lines = self._compare(largest, has_failed=False).lines
        if not lines:
            return failure
        return replace(failure, differs=(f"in a larger example, {lines[0]}", *lines[1:]))

    @property
    def _compares_processes(self) -> bool:
        return self.caller is not None and self.caller.compares_processes

    def _compare(
        self, scenario: Scenario, *, has_failed: bool, known: Run | None = None, attachments: Attachments | None = None
    ) -> Comparison:
        """Call `compare_processes`, unless the calling test has opted out."""
        if self.caller is None or not self._compares_processes:
            return Comparison()
        self.session.observer.comparing(self.test.name)
        comparison = compare_processes(
            scenario,
            self.test.limits,
            has_failed=has_failed,
            fixtures=self.caller.fixtures,
            known=known,
            attachments=attachments,
        )
        require_same_sources()
        self.checks.why_not_compared = comparison.left_out
        if comparison.left_out and self.known_failures:  # a skipped check must not clear a known failure
            self.known_failures.keep_uncompared()
        return comparison
