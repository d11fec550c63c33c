"""Collects what happened in a run, as the input for all reports.

`record_run` builds a `RunReport` by simulating a scenario with tracing switched on.
The reports use these terms:

- A call is one invocation of a host, such as for a message or a timer. Its number is its index in
  `RunReport.calls`.
- A command is a call that a test makes on a host, and a step is one action of a stateful test.
- The evidence of a failure is the events that the failed assertion cites.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from simharness.report.story.error_report import error_report
from simharness.report.story.record_text import describe_event, is_command
from simharness.simulator.checks.claims import claim_of, explanation_of, forbids_program_failures, steps_of
from simharness.simulator.checks.histories.proof import Proof, proof_of
from simharness.simulator.engine.call_trace import (
    CallTrace,
    HostCall,
    Message,
    read_messages,
)
from simharness.simulator.engine.execution import DEFAULT_LIMITS, Limits
from simharness.simulator.engine.records import OPERATION
from simharness.simulator.hosts.external import PROGRAM_FAILED
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.run import simulate
from simharness.simulator.scenario.assertions import Evidence, MissedUpdate, Verdict
from simharness.simulator.scenario.checks import Event, Trace
from simharness.simulator.scenario.scenario import Scenario

_MAX_EVIDENCE: Final = 6
_OVERLOAD_RULES: Final = ("dispatch-budget", "pending-budget", "same-instant-loop", "program-stays-busy")
"""The values of `EngineAbort.rule` that a flood of messages can cause."""

NOT_IN_TRACE: Final = -1
"""The number of a placeholder event, which stands for a snapshot or the end of the run in the evidence."""
MESSAGE_EVENTS: Final = ("MessageSent", "MessageReceived")
NOT_DRAWN_AS_POINTS: Final = (*MESSAGE_EVENTS, OPERATION)
"""Events that a page shows as arrows or bars. A command is a point as well."""


class FailedCheck(NamedTuple):
    """A failed assertion. `at_ns` is None if no record shows the failure."""

    name: str
    claim: str
    """What should have held, or what went wrong, in one line."""
    at_ns: int | None
    evidence: Sequence[Event]
    note: str = ""
    steps: Sequence[tuple[int, str]] = ()
    """The time and the code of each step, if a rule or an invariant has failed."""
    report: Sequence[str] = ()
    """Further lines about a failed external host, or from an assertion that provides its own explanation."""
    is_explained: bool = False
    """Whether `claim` and `report` make the fields of the evidence redundant."""
    proof: Proof | None = None
    """Set if a history has failed, in a check or in a workload."""
    missed_update: MissedUpdate | None = None
    """Set if one peer never learned the truth about another."""
    is_overload: bool = False
    """Whether the run was aborted because it exceeded a limit on its work."""

    def decisive_times_ns(self, end_ns: int) -> list[int]:
        """Return the times of the proof in ascending order, or else only the time of the failure, or else `end_ns`."""
        if self.proof is not None and self.proof.operations:
            return self.proof.instants_ns
        return [end_ns if self.at_ns is None else self.at_ns]

    @property
    def first_evidence(self) -> Sequence[Event]:
        """The evidence up to the time of the failure. Later events show that the same happened again."""
        return [event for event in self.evidence if self.at_ns is None or event.at_ns <= self.at_ns]


class RunReport(NamedTuple):
    """The data of a run that its page shows."""

    trace: Trace
    calls: Sequence[HostCall]
    messages: Sequence[Message]
    """All messages, in the order in which they were sent."""
    call_of: Mapping[int, int]
    """Maps an event's number to the number of the call that recorded the event."""
    failures: Sequence[FailedCheck]
    end_ns: int
    replay: str
    """The command that repeats the run."""
    snapshots: Mapping[str, Mapping[int, dict[str, Any]]] | None = None
    """The snapshots of each host by their time, if the run cannot be repeated."""

    @property
    def first_failure(self) -> FailedCheck | None:
        """The failure that happened first; failures without a time come last."""
        return min(self.failures, key=lambda failure: (failure.at_ns is None, failure.at_ns or 0), default=None)


def record_run(
    scenario: Scenario,
    kinds: KindRegistry,
    replay: str,
    limits: Limits = DEFAULT_LIMITS,
    *,
    cites_first_error: bool = False,
) -> tuple[RunReport, str]:
    """Run a scenario; return what happened, and the digest of its events.

    With `cites_first_error`, the first error of an external host heads the report even if a fault explains it.

    Raises:
        InputError: If a kind is not known.
    """
    calls = CallTrace()
    run = simulate(scenario, kinds, call_trace=calls, limits=limits, catch_abort=True)
    call_of = {
        number: calls.call_of_record[record.sequence]
        for number, record in enumerate(run.ordered.events)
        if record.sequence in calls.call_of_record
    }
    last_calls = {(call.host, call.at_ns): number for number, call in enumerate(calls.calls)}
    for event in run.events:  # the engine records a command before the call that handles it
        if is_command(event) and event.host is not None and (event.host, event.at_ns) in last_calls:
            call_of.setdefault(event.number, last_calls[event.host, event.at_ns])
    trace = Trace(run.scenario, run.events)
    failures = failed_checks(trace, run.verdicts, cites_first_error=cites_first_error)
    end_ns = run.termination.at_ns
    if run.abort is not None:
        is_overload = run.abort.rule in _OVERLOAD_RULES
        failures.insert(0, FailedCheck("aborted", str(run.abort), end_ns, (), is_overload=is_overload))
    messages = read_messages(calls.messages, scenario)
    return RunReport(trace, calls.calls, messages, call_of, failures, end_ns, replay), run.digest


def calls_before(run: RunReport) -> set[int]:
    """Return the calls that show the first failure, and all earlier ones that can have influenced them.

    That is Lamport's happens-before ("Time, Clocks, and the Ordering of Events in a Distributed System", 1978): a call follows the
    one that sent its message or set its timer, and the previous call of its host.
    """
    failure = run.first_failure
    pending = [] if failure is None else list(_last_calls(run, failure))
    calls = set(pending)
    while pending:
        causes = [call for call in run.calls[pending.pop()].after if call not in calls]
        calls.update(causes)
        pending += causes
    return calls


def failed_checks(trace: Trace, verdicts: Sequence[Verdict], *, cites_first_error: bool = False) -> list[FailedCheck]:
    """Convert the failing verdicts of a run. `cites_first_error` is as in `record_run`."""
    errors = error_report(trace, verdicts, is_brief=False, cites_first_error=cites_first_error)
    fails = [verdict for verdict in errors.verdicts if verdict.outcome == "Fail"]
    return [_failed_check(verdict, trace.events, errors.lines) for verdict in fails]


def _failed_check(verdict: Verdict, events: Sequence[Event], error_lines: Sequence[str]) -> FailedCheck:
    """Convert a failing verdict, using the most specific description that is available."""
    steps = steps_of(verdict)
    at_ns = verdict.failed_at_ns
    evidence = [_cited_event(item, events) for item in verdict.evidence_near_failure(_MAX_EVIDENCE)]
    if verdict.missed_update is not None and evidence and evidence[-1].number == NOT_IN_TRACE:
        evidence[-1] = Event(NOT_IN_TRACE, at_ns, None, "no event has corrected this", {})
    if steps:  # for a stateful property, show the commands of the last step and their answers
        last_step_ns, _ = steps[-1]
        recent = [event for event in events if is_command(event) and last_step_ns <= event.at_ns <= at_ns]
        evidence = recent[-_MAX_EVIDENCE:]
    note = verdict.note or ""
    failed = FailedCheck(
        verdict.name, claim_of(verdict), at_ns, evidence, note, steps, missed_update=verdict.missed_update
    )
    if lines := explanation_of(verdict):
        return failed._replace(claim=lines[0], note="", report=lines[1:], is_explained=True)
    if proof := proof_of(verdict, events):
        return failed._replace(claim=proof.note, report=proof.lines(), proof=proof)
    if forbids_program_failures(verdict.parameters) and evidence and evidence[0].kind == PROGRAM_FAILED:
        return failed._replace(claim=f"{evidence[0].host} fails: {describe_event(evidence[0])}", report=error_lines)
    return failed


def _cited_event(item: Evidence, events: Sequence[Event]) -> Event:
    """Return the event that a verdict cites. A snapshot, or the end of the run, appears as an event without fields."""
    if item.event_number is not None:
        return events[item.event_number]
    file = item.event_or_snapshot_ref
    if "/" in file:  # snapshots/<host>/...
        host = file.split("/")[1]
        return Event(NOT_IN_TRACE, item.virtual_time_ns, host, "snapshot", {})
    return Event(NOT_IN_TRACE, item.virtual_time_ns, None, "end of the run", {})


def _last_calls(run: RunReport, failure: FailedCheck) -> Iterable[int]:
    """Return the calls that recorded the evidence. For a snapshot, this is its host's preceding call."""
    if failure.steps:  # a step may have read any host
        return _last_call_by_host(run, until_ns=failure.at_ns or 0).values()
    calls = []
    for event in failure.first_evidence:
        if event.number in run.call_of:
            calls.append(run.call_of[event.number])
        elif event.number == NOT_IN_TRACE and event.host is not None:
            preceding = _last_call_by_host(run, until_ns=event.at_ns - 1)
            if event.host in preceding:
                calls.append(preceding[event.host])
    return calls


def _last_call_by_host(run: RunReport, until_ns: int) -> dict[str, int]:
    return {call.host: number for number, call in enumerate(run.calls) if call.at_ns <= until_ns}
