"""Turn the verdicts of a run into a `Failure`, with its headline and evidence.

The earliest Fail decides. Its wording depends on what has failed: a consistency check, a step of a state
machine, a checker that explains itself, a history, a program, or any other assertion. Aborts and nondeterminism have
no verdict, so `judge_run.py` builds their failures.
"""

import re
from collections.abc import Sequence
from textwrap import shorten
from typing import Final

import msgspec
from msgspec.structs import replace

from simharness.search.coverage.counters import faults_by_hand
from simharness.search.failures import Failure
from simharness.search.findings.exact_differences import new_differences
from simharness.search.program_report import failure_title, program_report, start_report
from simharness.search.shrink.signature import failure_label
from simharness.simulator.bundle.event_encoding import encode_line
from simharness.simulator.checks.claims import (
    RULES_HOLD,
    claim_of,
    explanation_of,
    forbids_program_failures,
    milliseconds,
    suggests_hang,
)
from simharness.simulator.checks.histories.proof import proof_of
from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.disk.interface import interrupted_call_note
from simharness.simulator.engine.records import CALL_INTERRUPTED, EventRecord, Record
from simharness.simulator.process_formats.consistency import INCONSISTENCY, Inconsistency
from simharness.simulator.process_formats.program_events import PROCESS_KINDS, PROGRAM_FAILED
from simharness.simulator.process_formats.service_test import TEST_PEER
from simharness.simulator.run import in_bundle_order, numbered_events
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.mutations import kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.raised import Raised
from simharness.support.units import NS_PER_MS, seconds

_MAX_EVIDENCE_LINES: Final = 6
_MAX_TITLE_LENGTH: Final = 150


def failure_from_verdicts(
    verdicts: Sequence[Verdict], records: Sequence[Record], *, property_name: str, scenario: Scenario, test_id: str = ""
) -> Failure | None:
    """Return the failure of a judged run, or None if no verdict is a Fail. `verdicts` are in declared order."""
    verdict = _earliest_fail(verdicts, scenario)
    if verdict is None:
        return None
    program_error = _program_error(verdict, records)
    when = f"at {milliseconds(verdict.failed_at_ns)} in {property_name}"
    failure = Failure(
        property_name=property_name,
        test_id=test_id,
        scenario=scenario,
        faults_by_hand=tuple(faults_by_hand(records, scenario)),
        kind=verdict.kind,
        label=failure_label(verdict, None if program_error is None else program_error.event),
        headline="",  # each case below has its own
    )
    if scenario.test is not None and scenario.test.consistency is not None:
        failure = replace(failure, differences=new_differences(scenario.test, records))

    if verdict.kind == RULES_HOLD:  # the report shows the steps, but a step may have waited for a server in vain
        events = [(record.host_id, record.event) for record in records if isinstance(record, EventRecord)]
        evidence = tuple(start_report(events, is_hang=True))
        return replace(failure, headline=f"{_step_message(verdict)} {when}", evidence=evidence)
    if program_error is not None and (inconsistent := _as_inconsistency(failure, records)) is not None:
        return inconsistent

    explanation = explanation_of(verdict)
    message = f"{verdict.kind}: {explanation[0]}" if explanation else _assertion_message(verdict)
    raised = Raised.of(AssertionError(message)) if program_error is None else _raised_in(program_error)
    failure = replace(failure, headline=f"{message} {when}", raised=raised)
    if explanation:
        return replace(failure, evidence=tuple(explanation[1:]), is_explained=True)

    context = (*_program_lines(verdict, records, scenario, program_error), *_interruption_note(records, scenario))
    if program_error is not None:
        failure = replace(failure, error_at=str(program_error.event.get("signature")))
    if proof := proof_of(verdict, numbered_events(in_bundle_order(records))):
        # The error of a workload comes at the end of its test, long after the violation.
        suffix = f" (at {seconds(verdict.failed_at_ns)} in {property_name})" if program_error is None else ""
        return replace(failure, headline=proof.note + suffix, evidence=(*proof.lines(), *context))
    if program_error is not None:  # the context has its traceback
        return replace(failure, headline=_program_headline(program_error, scenario, when), evidence=context)
    return replace(failure, claim=claim_of(verdict), evidence=(*_evidence_lines(verdict, records), *context))


def _earliest_fail(verdicts: Sequence[Verdict], scenario: Scenario) -> Verdict | None:
    """Return the Fail that was decided first. Shrinking preserves this verdict."""
    functions = {kind_of(claim) for claim in scenario.assertions if isinstance(claim, NamedCheck) and claim.is_function}

    def decided_at_ns(verdict: Verdict) -> int:
        # A check function is decided at the end of the run, whatever record it names.
        return scenario.duration_ns if verdict.kind in functions else verdict.failed_at_ns

    return min((verdict for verdict in verdicts if verdict.outcome == "Fail"), key=decided_at_ns, default=None)


def _step_message(verdict: Verdict) -> str:
    """Say which rule or invariant has failed. A mistake in its code must not look like a violation of its claim."""
    function, _, raised = str(verdict.note).partition(" raised ")
    exception_name = re.split("[: ]", raised)[0]
    if exception_name in ("AssertionError", "Failed"):  # `Failed` comes from `pytest.fail`
        return f"{function} fails"
    return f"{function} raises {exception_name}"


def _assertion_message(verdict: Verdict) -> str:
    parameters = ", ".join(f"{key}={value}" for key, value in verdict.parameters.items() if key != "kind")
    return f"{verdict.kind}({parameters}) is Fail"


def _program_headline(error: EventRecord, scenario: Scenario, when: str) -> str:
    if error.host_id == TEST_PEER and scenario.test is not None:
        return shorten(failure_title(error.event), _MAX_TITLE_LENGTH)
    return f"{error.event.get('signature')}: peer {error.host_id} fails {when}"


def _as_inconsistency(failure: Failure, records: Sequence[Record]) -> Failure | None:
    """Return the failure as the finding of a consistency check, or None if the run has no such finding.

    The finding takes precedence over earlier unhandled errors, which become its evidence.
    """
    errors = _events_of_kind(records, PROGRAM_FAILED)
    finding = next((error for error in errors if INCONSISTENCY in error.event), None)
    if finding is None:
        return None
    inconsistency = msgspec.convert(finding.event[INCONSISTENCY], Inconsistency)
    others = [f"{error.host_id} also failed: {error.event['signature']}" for error in errors if error is not finding]
    return replace(
        failure,
        headline=inconsistency.headline,
        label=inconsistency.signature,
        inconsistency=inconsistency,
        evidence=tuple(dict.fromkeys(others)),
        raised=_raised_in(finding),
    )


def _raised_in(failure: EventRecord) -> Raised:
    """Return the exception of a program. A failure without one, such as a deadlock, counts as a plain `Exception`."""
    try:
        return msgspec.convert(failure.event.get("raised"), Raised)
    except msgspec.ValidationError:
        return Raised.of(Exception(failure.event.get("error")))


def _program_error(verdict: Verdict, records: Sequence[Record]) -> EventRecord | None:
    """Return the event of a program's error, if the failed assertion forbids such errors."""
    if verdict.failing is None or not forbids_program_failures(verdict.parameters):
        return None
    number = verdict.failing.event_number
    record = None if number is None else in_bundle_order(records).events[number]
    return record if isinstance(record, EventRecord) else None


def _program_lines(
    verdict: Verdict, records: Sequence[Record], scenario: Scenario, error: EventRecord | None
) -> Sequence[str]:
    """Return what the programs of the run have reported, such as their tracebacks."""
    events = [record for record in records if isinstance(record, EventRecord)]
    if error is not None:
        # The run continues after the first error, and later errors mostly follow from it.
        last_ns = error.virtual_time_ns + NS_PER_MS
        events = [item for item in events if item.event["kind"] != PROGRAM_FAILED or item.virtual_time_ns <= last_ns]
    return program_report(
        ((record.host_id, record.event) for record in events),
        with_stalls=scenario.test is None,  # the report of a test function lists stalls under `faults`
        is_hang=suggests_hang(verdict),
    )


def _interruption_note(records: Sequence[Record], scenario: Scenario) -> list[str]:
    """Return a note on the first call in which a disk fault has crashed a host."""
    programs = {peer.id for peer in scenario.peers if peer.kind in PROCESS_KINDS}
    for record in _events_of_kind(records, CALL_INTERRUPTED):
        if record.host_id not in programs:  # a program loses no events, so it needs no note
            return [f"note: {interrupted_call_note(str(record.host_id), record.virtual_time_ns)}"]
    return []


def _events_of_kind(records: Sequence[Record], kind: str) -> list[EventRecord]:
    return [record for record in records if isinstance(record, EventRecord) and record.event["kind"] == kind]


def _evidence_lines(verdict: Verdict, records: Sequence[Record]) -> list[str]:
    """Return the note of a verdict, and the events and snapshots that it cites."""
    events, _ = in_bundle_order(records)
    lines = [verdict.note] if verdict.note else []
    for evidence in verdict.evidence_near_failure(_MAX_EVIDENCE_LINES):
        reference = evidence.event_or_snapshot_ref
        if evidence.event_number is not None:
            lines.append(f"{reference}  {_quoted(events[evidence.event_number])}")
        elif verdict.missed_update is not None and evidence == verdict.failing:
            lines.append(f"no event has corrected this by {milliseconds(evidence.virtual_time_ns)}")
        else:  # a snapshot is a whole file
            lines.append(f"{reference} at {milliseconds(evidence.virtual_time_ns)}")
    return lines


def _quoted(record: Record) -> str:
    if isinstance(record, EventRecord) and record.event["kind"] == PROGRAM_FAILED:  # its traceback follows the evidence
        return f"{record.host_id} {PROGRAM_FAILED} {record.event.get('signature', '')}"
    return encode_line(record).decode().strip()  # type: ignore[arg-type]  # never a snapshot
