"""Turn the verdicts of a run into a `Failure`, with its headline and evidence.

The earliest Fail decides. Its wording depends on what has failed: a step of a state machine, a checker
that explains itself, a history, an external host, or any other assertion. Plugins then refine it. Aborts and nondeterminism have
no verdict, so `judge_run.py` builds their failures.
"""

import re
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from simharness.search.coverage.counters import coverage_of
from simharness.search.failures import Failure
from simharness.search.shrink.signature import failure_label
from simharness.simulator.checks.claims import (
    RULES_HOLD,
    claim_of,
    explanation_of,
    forbids_program_failures,
    milliseconds,
)
from simharness.simulator.checks.histories.proof import Proof, proof_of
from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.disk.interface import interrupted_call_note
from simharness.simulator.engine.records import CALL_INTERRUPTED, EventRecord, Record
from simharness.simulator.plugins.external_peers import external_peers
from simharness.simulator.plugins.hooks import Hook
from simharness.simulator.run import in_bundle_order, numbered_events
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.mutations import kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.raised import Raised
from simharness.support.units import seconds

_MAX_EVIDENCE_LINES: Final = 6


class FailedRun(NamedTuple):
    """A run in which an assertion has failed."""

    verdict: Verdict
    """The earliest Fail."""
    records: Sequence[Record]
    error: EventRecord | None
    """The event of an external host's error, if the assertion forbids such errors."""
    proof: Proof | None
    """The operations that prove it, if a history is wrong."""


FAILURE: Final[Hook[Callable[[Failure, FailedRun | None], Failure]]] = Hook("failure")
"""Returns a failure with better wording or more evidence. It gets no run after an abort, or if two runs differ."""


def refined_by_plugins(failure: Failure, run: FailedRun | None = None) -> Failure:
    """Pass a new failure through the plugins of its scenario."""
    for refine in FAILURE.of_scenario(failure.scenario):
        failure = refine(failure, run)
    return failure


def failure_from_verdicts(
    verdicts: Sequence[Verdict], records: Sequence[Record], *, property_name: str, scenario: Scenario, test_id: str = ""
) -> Failure | None:
    """Return the failure of a judged run, or None if no verdict is a Fail. `verdicts` are in declared order."""
    verdict = _earliest_fail(verdicts, scenario)
    if verdict is None:
        return None
    error = _program_error(verdict, records)
    run = FailedRun(verdict, records, error, proof_of(verdict, numbered_events(in_bundle_order(records))))
    failure = Failure(
        property_name=property_name,
        test_id=test_id,
        scenario=scenario,
        faults_by_hand=tuple(coverage_of(records, scenario).by_hand),
        kind=verdict.kind,
        label=failure_label(verdict, None if error is None else error.event),
        headline="",  # `_worded` has one for each case
    )
    return refined_by_plugins(_worded(failure, run), run)


def _worded(failure: Failure, run: FailedRun) -> Failure:
    """Give a failure its headline, its evidence and its exception."""
    verdict, records, error, proof = run
    when = f"at {milliseconds(verdict.failed_at_ns)} in {failure.property_name}"
    if verdict.kind == RULES_HOLD:  # the report shows the steps
        return replace(failure, headline=f"{_step_message(verdict)} {when}")

    explanation = explanation_of(verdict)
    message = f"{verdict.kind}: {explanation[0]}" if explanation else _assertion_message(verdict)
    raised = Raised.of(AssertionError(message)) if error is None else raised_in(error)
    failure = replace(failure, headline=f"{message} {when}", raised=raised)
    if explanation:
        return replace(failure, evidence=tuple(explanation[1:]), is_explained=True)

    note = _interruption_note(records, failure.scenario)
    if error is not None:
        failure = replace(failure, error_at=str(error.event.get("signature")))
    if proof:
        # The error of a workload comes at the end of its test, long after the violation.
        suffix = f" (at {seconds(verdict.failed_at_ns)} in {failure.property_name})" if error is None else ""
        return replace(failure, headline=proof.note + suffix, evidence=(*proof.lines(), *note))
    if error is not None:
        return replace(failure, headline=f"{failure.error_at}: peer {error.host_id} fails {when}", evidence=tuple(note))
    return _with_evidence(replace(failure, claim=claim_of(verdict)), verdict, records, note)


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


def raised_in(failure: EventRecord) -> Raised:
    """Return the exception of an external host. A failure without one, such as a deadlock, counts as a plain `Exception`."""
    try:
        return msgspec.convert(failure.event.get("raised"), Raised)
    except msgspec.ValidationError:
        parts = [str(failure.event[field]) for field in ("error", "crash") if field in failure.event]
        return Raised.of(Exception(": ".join(parts)))


def _program_error(verdict: Verdict, records: Sequence[Record]) -> EventRecord | None:
    """Return the event of an external host's error, if the failed assertion forbids such errors."""
    if verdict.failing is None or not forbids_program_failures(verdict.parameters):
        return None
    number = verdict.failing.event_number
    record = None if number is None else in_bundle_order(records).events[number]
    return record if isinstance(record, EventRecord) else None


def _interruption_note(records: Sequence[Record], scenario: Scenario) -> list[str]:
    """Return a note on the first call in which a disk fault has crashed a host."""
    external = external_peers(scenario)
    for record in events_of_kind(records, CALL_INTERRUPTED):
        if record.host_id not in external:  # an external host loses no events, so it needs no note
            return [f"note: {interrupted_call_note(str(record.host_id), record.virtual_time_ns)}"]
    return []


def events_of_kind(records: Sequence[Record], kind: str) -> list[EventRecord]:
    """Return the records of the events of one kind."""
    return [record for record in records if isinstance(record, EventRecord) and record.event["kind"] == kind]


def _with_evidence(failure: Failure, verdict: Verdict, records: Sequence[Record], note: Sequence[str]) -> Failure:
    """Add the note of a verdict, and the events and snapshots that it cites."""
    events = numbered_events(in_bundle_order(records))
    cited = []
    lines = [verdict.note] if verdict.note else []
    for evidence in verdict.evidence_near_failure(_MAX_EVIDENCE_LINES):
        if evidence.event_number is not None:
            cited.append(events[evidence.event_number])
        elif verdict.missed_update is not None and evidence == verdict.failing:
            lines.append(f"no event has corrected this by {milliseconds(evidence.virtual_time_ns)}")
        else:  # a snapshot is a whole file
            lines.append(f"{evidence.event_or_snapshot_ref} at {milliseconds(evidence.virtual_time_ns)}")
    return replace(failure, cited=tuple(cited), evidence=(*lines, *note))
