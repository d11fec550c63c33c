"""Read from the events of a trial how it has failed, and which accepted differences it has shown.

A `Difference` is one way in which a trial departs from the serial runs, or one error. Its *subject* is the
string that names it. A user can *accept* a difference in a committed file, so that it no longer fails the
trial. That file contains subjects, so changing the format of `error_subject` invalidates its accepted errors.

Four shapes of event matter here. `TrialConductor.review` adds the fields `inconsistency` and `accepted_error`.

- `ProgramFailed` with `inconsistency`: the comparison with the serial runs has failed. The field has
  two lists of subjects, the new `differences` and the `accepted` ones.
- `StateCompared`: the comparison has passed. `accepted` is a list of subjects.
- Any other `ProgramFailed`: an error, with a `signature` and possibly a `traceback`.
- An event with `accepted_error`: it replaces the `ProgramFailed` of an accepted error. The field is the subject.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any, Final

from simharness.consistency.formats import ACCEPTED_ERROR, Difference
from simharness.processes.shared.program_events import NO_RETURN, is_excusable
from simharness.processes.shared.service_events import FAULTS_BEGAN, INCONSISTENCY, STATE_COMPARED, TEST_PEER
from simharness.search.shrink.signature import program_failure_label
from simharness.services.shared.service_table import ConsistencyTrial, ServiceTestDecl
from simharness.simulator.engine.records import EventRecord, Record
from simharness.simulator.hosts.external import PROGRAM_FAILED

_FRAME: Final = re.compile(r'File "([^"\n]*/)?[^"/\n]*", line \d+, in .*\n[ |]+(?!File ")([^ |].*)')
"""Captures the folder and the source line of a frame in a traceback."""


def can_be_accepted(error: Mapping[str, Any]) -> bool:
    """Tell whether a `ProgramFailed` event is an error of the application. A violation or an unchecked run is not."""
    return is_excusable(error) and error.get("signature") != NO_RETURN


def error_subject(error: Mapping[str, Any], service: str | None) -> str:
    """Name the error of a `ProgramFailed` event by its service, its class, its source line and the line that has called it.

    `service` is None for the test peer. Services may share their code, and an error that is harmless in one
    need not be so in another.

    The caller tells apart the users of a helper such as `query`. A caller in another folder is
    probably a framework, whose lines change with each version, so it is left out.

    For example, an error with the signature `KeyError at app/db.py:2` and the traceback

        File "app/views.py", line 9, in view
          add_tag()
        File "app/db.py", line 2, in sql
          run(text)

    has the subject `web: KeyError at app/db.py: run(text), called by add_tag()`.
    """
    label = program_failure_label(error)
    if service is not None:
        label = f"{service}: {label}"
    frames = _FRAME.findall(str(error.get("traceback")))
    for (caller_folder, caller_source), (folder, source) in reversed(list(pairwise(frames))):
        if label.endswith(f": {source}"):
            return f"{label}, called by {caller_source}" if caller_folder == folder else label
    return label


def new_differences(test: ServiceTestDecl, records: Sequence[Record]) -> tuple[Difference, ...]:
    """Return the differences and errors that have failed a trial. There are none if it has failed before its requests."""
    trial = test.consistency
    assert trial is not None
    found = []
    has_compared_state = False
    for peer, event in _events_of_trial(records):
        if INCONSISTENCY in event:  # comes first, because its kind is `ProgramFailed` too
            found += [Difference(trial.title, subject) for subject in event[INCONSISTENCY]["differences"]]
        elif event["kind"] == STATE_COMPARED:
            has_compared_state = True
        elif event["kind"] == PROGRAM_FAILED:
            # An error of the test peer ends the run. Accepting an early one would pass a trial without a comparison.
            has_prevented_comparison = peer == TEST_PEER and not has_compared_state
            if not has_prevented_comparison and can_be_accepted(event):
                subject = error_subject(event, test.service_by_peer().get(str(peer)))
                found.append(Difference(trial.title, subject, is_error=True))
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
    """Yield the peer and the fields of each event from the start of the trial on."""
    has_begun = False
    for record in records:
        if isinstance(record, EventRecord):
            has_begun = has_begun or record.event["kind"] == FAULTS_BEGAN
            if has_begun:
                yield record.host_id, record.event
