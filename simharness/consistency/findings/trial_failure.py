"""The failure of one trial of a consistency check."""

from collections.abc import Sequence

import msgspec
from msgspec.structs import asdict, replace

from simharness.consistency.findings.exact_differences import new_differences
from simharness.consistency.findings.trial_cause import Cause
from simharness.consistency.formats import Difference, Inconsistency
from simharness.processes.shared.service_events import INCONSISTENCY
from simharness.search.failures import Failure
from simharness.search.verdict_failure import FailedRun, events_of_kind, raised_in
from simharness.services.shared.service_table import table_of, trial_of
from simharness.simulator.engine.records import Record
from simharness.simulator.hosts.external import PROGRAM_FAILED


class TrialFailure(Failure, frozen=True, kw_only=True):
    """A failed trial. After an abort, or if two runs differ, it has none of these fields."""

    inconsistency: Inconsistency | None = None
    """How its state or its answers are wrong."""
    differences: tuple[Difference, ...] = ()
    """The exact differences and errors that have failed it."""
    cause: Cause | None = None
    """Its likely cause."""

    @property
    def is_trial(self) -> bool:
        """True, so it is not shrunk. A trial has at most one fault, and each candidate would need its own serial runs."""
        return True


def refine_failure(failure: Failure, run: FailedRun | None) -> Failure:
    """Implement the hook `failure`: add to the failure of a trial what the check has found.

    This hook runs last, so a finding replaces the headline and the evidence that `processes` has given.
    """
    if trial_of(failure.scenario) is None:
        return failure
    trial = TrialFailure(**asdict(failure))
    if run is None:
        return trial
    trial = replace(trial, differences=new_differences(table_of(failure.scenario), run.records))
    return trial if run.error is None else _with_inconsistency(trial, run.records)


def _with_inconsistency(failure: TrialFailure, records: Sequence[Record]) -> TrialFailure:
    """Word a failure as the finding of its check, if the run has one. Earlier unhandled errors become its evidence."""
    errors = events_of_kind(records, PROGRAM_FAILED)
    finding = next((error for error in errors if INCONSISTENCY in error.event), None)
    if finding is None:
        return failure
    inconsistency = msgspec.convert(finding.event[INCONSISTENCY], Inconsistency)
    others = [f"{error.host_id} also failed: {error.event['signature']}" for error in errors if error is not finding]
    return replace(
        failure,
        headline=inconsistency.headline,
        label=inconsistency.signature,
        error_at="",
        inconsistency=inconsistency,
        evidence=tuple(dict.fromkeys(others)),
        raised=raised_in(finding),
    )
