"""Finds the cause of a failed trial.

`trial_log.py` lists the trial's calls, `steps.py` chooses those that a report shows, and `anomalies.py` names
the plain cases. Any other trial gets a title that only says what is wrong.
"""

from typing import Final

from simharness.consistency.findings.anomalies import find_pattern
from simharness.consistency.findings.steps import steps_of
from simharness.consistency.findings.trial_cause import Cause, Rank, best_steps
from simharness.consistency.findings.trial_log import TrialLog, read_trial, table_name
from simharness.processes.protocols.packet_reading import requests_of
from simharness.search.failures import Failure
from simharness.simulator.engine.call_trace import CallTrace, read_messages
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.run import simulate
from simharness.support.errors import OperationalError
from simharness.support.run_context.debugging import debugging
from simharness.support.run_context.recording import from_recording

_MAX_STEPS: Final = 16


@debugging(None)  # a `breakpoint()` in the user's code must not stop the replay
def diagnose(failure: Failure, kinds: KindRegistry) -> Cause:
    """Return the cause of a failed trial. This replays `failure.recording`, and runs processes only without one."""

    def replay() -> TrialLog | None:
        calls = CallTrace()
        run = simulate(failure.scenario, kinds, call_trace=calls, limits=failure.limits, catch_abort=True)
        return read_trial(run.trace, requests_of(read_messages(calls.messages, failure.scenario)))

    try:
        log = from_recording(failure.recording, replay)
    except OperationalError:  # only the extra run was disturbed, so the failure is still valid
        log = None
    if log is None:
        return Cause(anomaly=None, title=failure.signature)
    return cause_of(log)


def cause_of(log: TrialLog) -> Cause:
    """Return the conflicting statements of a trial, under the name of their anomaly if that is plain."""
    if pattern := find_pattern(log):
        steps = [step for step in steps_of(log, pattern.calls) if step.rank <= Rank.LOCK]
        return Cause(
            anomaly=pattern.anomaly,
            tables=pattern.tables,
            title=pattern.title,
            steps=best_steps(steps, _MAX_STEPS),
            usual_fix=pattern.usual_fix,
        )
    steps = [step for step in steps_of(log) if step.rank is not Rank.REST]
    tables = _differing_tables(log)
    return Cause(anomaly=None, tables=tables, title=_plain_title(log, tables), steps=best_steps(steps, _MAX_STEPS))


def _differing_tables(log: TrialLog) -> tuple[str, ...]:
    """Prefer the tables that a statement writes. Others, such as a response, often just follow from those."""
    tables = sorted({row.table for row in log.differences})
    written = {table for call in log.calls if call.sql for table in call.sql.written_tables}
    return tuple([table for table in tables if table_name(table) in written] or tables)


def _plain_title(log: TrialLog, tables: tuple[str, ...]) -> str:
    if log.found and log.found.answers and not log.found.has_wrong_state:  # a wrong state says more
        subject = log.found.answers.subject.capitalize()
    elif tables:
        subject = f"Unexpected state of {tables[0]}"
    elif log.errors:
        error_class, _, _ = log.errors[0].text.partition(":")
        _, _, class_name = error_class.rpartition(".")
        is_exception = class_name.isidentifier()  # and not an assertion such as `always("...") is false`
        subject = f"Unhandled {class_name}" if is_exception else error_class
    else:
        subject = f"Failure of {' and '.join(dict.fromkeys(log.request_names)) or 'a request'}"
    return f"{subject} {'in a race' if log.trial.is_race else 'after a fault'}"
