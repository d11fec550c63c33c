"""Finds the cause of a failed trial.

`trial_log.py` lists the trial's statements. `races.py` and `partial_writes.py` look for the pattern of each
anomaly in that log. A wrong name is worse than none, so a trial that fits no pattern gets a plain title.
"""

from simharness.search.failures import Failure
from simharness.search.findings import races
from simharness.search.findings.partial_writes import partial_write
from simharness.search.findings.trial_log import TrialLog, read_trial
from simharness.search.trial_cause import Cause
from simharness.simulator.engine.call_trace import CallTrace, read_messages, requests_of
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.run import simulate
from simharness.support.errors import OperationalError
from simharness.support.run_context.debugging import debugging
from simharness.support.run_context.recording import from_recording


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
        return Cause(anomaly=None, table="", title=failure.signature)
    return cause_of(log)


def cause_of(log: TrialLog) -> Cause:
    """Return the most specific cause that the log proves."""
    if not log.trial.is_race:
        return partial_write(log) or _unnamed_cause(log)
    missed = races.missed_writes(log)
    return (
        races.deadlock(log)
        or races.lost_update(log, missed)
        or races.check_then_insert(log, missed)
        or races.stale_read(log, missed)
        or _unnamed_cause(log)
    )


def _unnamed_cause(log: TrialLog) -> Cause:
    table = ""
    if log.differences:
        table = log.differences[0].table
        subject = f"Unexpected state of {table}"
    elif log.found and log.found.answers:
        subject = log.found.answers.subject.capitalize()
    elif log.errors:
        error_class, _, _ = log.errors[0].text.partition(":")
        _, _, class_name = error_class.rpartition(".")
        subject = f"Unhandled {class_name}"
    else:
        subject = f"Failure of {' and '.join(dict.fromkeys(log.request_names)) or 'a request'}"
    title = f"{subject} {'in a race' if log.trial.is_race else 'after a fault'}"
    return Cause(anomaly=None, table=table, title=title)
