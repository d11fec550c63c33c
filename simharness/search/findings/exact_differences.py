"""Read from the events of a trial how it has failed, and which accepted differences it has shown."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from simharness.search.shrink.signature import program_failure_label
from simharness.simulator.engine.records import EventRecord, Record
from simharness.simulator.process_formats.consistency import (
    ACCEPTED_ERROR,
    INCONSISTENCY,
    STATE_COMPARED,
    ConsistencyTrial,
    Difference,
)
from simharness.simulator.process_formats.program_events import NO_RETURN, PROGRAM_FAILED
from simharness.simulator.process_formats.service_test import FAULTS_BEGAN, TEST_PEER


def can_be_accepted(error: Mapping[str, Any]) -> bool:
    """Tell whether a `ProgramFailed` event is a result of the application, rather than a run that could not be checked."""
    return not error.get("is_not_simulated") and error.get("signature") != NO_RETURN


def new_differences(trial: ConsistencyTrial, records: Sequence[Record]) -> tuple[Difference, ...]:
    """Return the differences and errors that have failed a trial. There are none if it has failed before its requests."""
    found = []
    has_compared_state = False
    for peer, event in _events_of_trial(records):
        if INCONSISTENCY in event:
            found += [Difference(trial.title, subject) for subject in event[INCONSISTENCY]["differences"]]
        elif event["kind"] == STATE_COMPARED:
            has_compared_state = True
        elif peer == TEST_PEER and not has_compared_state:
            continue  # such an error has prevented the comparison, so it cannot be accepted
        elif event["kind"] == PROGRAM_FAILED and can_be_accepted(event):
            found.append(Difference(trial.title, program_failure_label(event), is_error=True))
    return tuple(dict.fromkeys(found))


def accepted_differences(trial: ConsistencyTrial, records: Sequence[Record]) -> list[Difference]:
    """Return the accepted differences and errors that have occurred in a trial, whether it has passed or failed."""
    found = []
    for _, event in _events_of_trial(records):
        if INCONSISTENCY in event:
            found += [Difference(trial.title, subject) for subject in event[INCONSISTENCY]["accepted"]]
        elif event["kind"] == STATE_COMPARED:
            found += [Difference(trial.title, subject) for subject in event["accepted"]]
        elif ACCEPTED_ERROR in event:
            found.append(Difference(trial.title, event[ACCEPTED_ERROR], is_error=True))
    return found


def _events_of_trial(records: Sequence[Record]) -> Iterator[tuple[str | None, Mapping[str, Any]]]:
    has_begun = False
    for record in records:
        if isinstance(record, EventRecord):
            has_begun = has_begun or record.event["kind"] == FAULTS_BEGAN
            if has_begun:
                yield record.host_id, record.event
