"""Add to a failure what its programs have reported, such as their tracebacks."""

from collections.abc import Sequence
from textwrap import shorten
from typing import Final

from msgspec.structs import replace

from simharness.processes.report.program_report import failure_title, program_report, start_report
from simharness.processes.shared.service_events import TEST_PEER
from simharness.search.failures import Failure
from simharness.search.verdict_failure import FailedRun
from simharness.simulator.checks.claims import RULES_HOLD, suggests_hang
from simharness.simulator.engine.records import EventRecord, MutationRecord, Record
from simharness.simulator.hosts.external import PROGRAM_FAILED
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.faults.peers import PeerResurrect
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_MS

_MAX_TITLE_LENGTH: Final = 150


def refine_failure(failure: Failure, run: FailedRun | None) -> Failure:
    """Implement the hook `failure`."""
    if run is None or failure.is_explained:
        return failure
    if failure.kind == RULES_HOLD:  # a step may have waited for a server in vain
        events = [(record.host_id, record.event) for record in run.records if isinstance(record, EventRecord)]
        return replace(failure, evidence=tuple(start_report(events, is_hang=True)))
    error = run.error
    if error is not None and error.host_id == TEST_PEER and failure.scenario.test is not None and not run.proof:
        failure = replace(failure, headline=shorten(failure_title(error.event), _MAX_TITLE_LENGTH))
    elif error is not None and (crash := error.event.get("crash")):
        failure = replace(failure, headline=f"{shorten(crash, _MAX_TITLE_LENGTH)} ({failure.headline})")
    lines = _program_lines(run.verdict, run.records, failure.scenario, error)
    return replace(failure, evidence=(*failure.evidence, *lines))


def _program_lines(
    verdict: Verdict, records: Sequence[Record], scenario: Scenario, error: EventRecord | None
) -> Sequence[str]:
    """Return what the programs of the run have reported, such as their tracebacks."""
    events = [
        record
        for record in records
        if isinstance(record, EventRecord)
        or (isinstance(record, MutationRecord) and isinstance(record.mutation, PeerResurrect))  # to count restarts
    ]
    if error is not None:
        # The run continues after the first error, and later errors mostly follow from it.
        last_ns = error.virtual_time_ns + NS_PER_MS
        events = [item for item in events if item.event["kind"] != PROGRAM_FAILED or item.virtual_time_ns <= last_ns]
    return program_report(
        ((record.host_id, record.event) for record in events),
        with_fault_effects=scenario.test is None,  # the report of a test function lists them under `faults`
        is_hang=suggests_hang(verdict),
    )
