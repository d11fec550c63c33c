"""The first failure of a run, and its signature: what must stay the same while a scenario shrinks (ruling K10)."""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from simharness.search.service_rules.fault_blocks import BLOCK_EVENTS, forbidden_faults
from simharness.simulator.bundle.event_encoding import snapshot_object
from simharness.simulator.checks.claims import RULES_HOLD
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.checks.evaluation import StreamingEvaluator
from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.engine.engine import Engine
from simharness.simulator.engine.execution import DEFAULT_LIMITS, Limits, Termination
from simharness.simulator.engine.records import EventRecord, Record, SnapshotRecord
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.process_formats.program_events import PROGRAM_FAILED, PROGRAM_STALLED
from simharness.simulator.rng.streams import RedrawnRoot
from simharness.simulator.run import engine_for
from simharness.simulator.scenario.assertions import Assertion, Verdict
from simharness.simulator.scenario.mutations import Mutation, Triggered, as_table, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import EngineAbort

_EXCEPTION: Final = re.compile(r"(\w+).*?( \([^()]+, line \d+\))?")
"""The type and the line in the text of `describe_exception`. The message between them may hold times and ids."""
_STEP_ERROR: Final = re.compile(r"(\w+ raised \w+)(?:.* \([^()]+, line \d+\)(: .*))?", re.DOTALL)
"""The function, the type and the code in the note of `rules_hold`."""
_PLACE: Final = re.compile(r" at (\S+):(\d+)")

Identity = tuple[str, dict[str, Any]]
"""The kind of an assertion, and its identifying parameters."""


class FailureSignature(NamedTuple):
    """The fields by which two failures count as the same."""

    kind: str
    """The kind of an assertion, or the rule of an abort."""
    subject: str | None
    """The subject of the assertion, or the kind of the host at which the run was aborted."""
    aborts: bool = False
    error: str | None = None
    """The type and the line of the exception, if a host or a program raised one. Else the broken rule, if it has a name."""

    def __str__(self) -> str:
        """Return a description of the failure."""
        subject = "" if self.subject is None else f"{' at a host of kind' if self.aborts else ' about'} {self.subject}"
        return f"{'abort ' if self.aborts else ''}{self.kind}{subject}{f': {self.error}' if self.error else ''}"


class Reproduction(NamedTuple):
    """The first failure of one run."""

    signature: FailureSignature
    at_ns: int
    assertion: Assertion | None = None
    """The assertion that failed; None for an abort."""
    decided_ns: int | None = None
    """A time after which nothing could change the failure. None if only the end of the run decides it."""
    host: str | None = None
    """The host at which the run was aborted."""
    applied: tuple[Triggered, ...] | None = None
    """The faults that followed their event before the failure; None if that is not known."""
    aimed: tuple[tuple[Triggered, Mutation], ...] = ()
    """The times and targets that those faults got from their events."""
    stalls: tuple[EventRecord, ...] = ()
    """The stalls of programs until the failure."""
    identity: Identity | None = None
    """That of the assertion that failed."""
    has_forbidden_fault: bool = False
    """Whether a fault has occurred that its block of `world.faults` does not allow."""
    label: str = ""
    """Its name in the header of a file; see `failure_label`."""


def failure_label(verdict: Verdict, program_failure: Mapping[str, Any] | None = None) -> str:
    """Return the name of a failure for the line `# failure:` of a file (ruling S26).

    A file outlives edits of the code. So the name has no time and no drawn value, and the text of a line in place of its number.

    Args:
        verdict: A Fail.
        program_failure: The event `ProgramFailed` that has caused it, if any.
    """
    if program_failure is not None:
        signature = str(program_failure.get("signature"))
        if (place := _PLACE.search(signature)) is None:
            return signature
        frame = rf'{re.escape(place[1])}", line {place[2]}, in .*\n[ |]+(?!File ")([^ |].*)'
        code = re.findall(frame, str(program_failure.get("traceback")))
        return ": ".join([_PLACE.sub(r" at \1", signature), *code[-1:]])
    if verdict.kind == RULES_HOLD and (raised := _STEP_ERROR.match(str(verdict.note))):
        return raised[1] + (raised[2] or "")
    if verdict.broken_rule:
        return f"{verdict.kind}: {verdict.broken_rule}"
    event_kind = verdict.parameters.get("event_kind")
    return f"{verdict.kind} of {event_kind}" if event_kind else verdict.kind


def abort_label(abort: EngineAbort, scenario: Scenario) -> str:
    """Return the name of an abort for the line `# failure:` of a file."""
    return re.sub(r", line \d+", "", str(_abort_signature(abort, scenario)))


def signature_of(assertion: Assertion, scenario: Scenario) -> FailureSignature:
    """Return the signature of a failure of this assertion. Its subject is the host that it names, or else its first string."""
    strings = [value for name, value in as_table(assertion).items() if name != "kind" and isinstance(value, str)]
    hosts = [value for value in strings if value in scenario.host_ids]
    return FailureSignature(kind_of(assertion), next(iter(hosts or strings), None))


def identity_of(assertion: Assertion, scenario: Scenario) -> Identity:
    """Return what an assertion claims, apart from what depends on the scenario."""
    return kind_of(assertion), assertion.identifying_parameters(scenario.host_ids)


def counts_program_failures(assertion: Assertion) -> bool:
    """Tell whether an assertion counts the failures of programs."""
    return isinstance(assertion, EventCount) and assertion.event_kind == PROGRAM_FAILED


def first_failure(
    scenario: Scenario,
    kinds: KindRegistry,
    *,
    root: RedrawnRoot | None = None,
    drive: Callable[[Engine], Termination] = Engine.run,
    limits: Limits = DEFAULT_LIMITS,
) -> Reproduction | None:
    """Run a scenario and return its first failure, or None.

    The first failure is an abort or the first assertion that is decided as Fail. Assertions that only the end of the run decides
    come after those, in declared order. So do checks, which are called once.

    Args:
        scenario: With `early_terminate_on_all_assertions_resolved`, the run ends at its first failure.
        kinds: The host kinds.
        root: The source of random numbers; None for that of the scenario's seed.
        drive: Runs the engine to its end.
        limits: The limits after which the run is aborted.
    """
    judge, engine = _Judge(scenario), None
    try:
        wanted = judge.evaluator.wanted_events()  # hosts need not build the others (ruling H7)
        wanted = None if wanted is None else wanted | {PROGRAM_STALLED} | BLOCK_EVENTS
        engine = engine_for(scenario, kinds, judge, evaluator=judge, root=root, limits=limits, wanted_events=wanted)
        end = drive(engine)
    except EngineAbort as abort:
        at_ns = 0 if engine is None else engine.now_ns  # the time in the error is that of the host's clock
        return Reproduction(
            _abort_signature(abort, scenario),
            at_ns,
            decided_ns=at_ns,
            host=abort.host_id,
            aimed=() if engine is None else engine.aimed_triggers(),
            stalls=tuple(judge.stalls),
            label=abort_label(abort, scenario),
            has_forbidden_fault=any(forbidden_faults(scenario, judge.of_blocks, at_ns)),
        )
    judge.all_final(end.at_ns)
    verdicts = judge.evaluator.close(end.at_ns, cut=end.reason == "early")
    failing = [index for index, verdict in enumerate(verdicts) if verdict.outcome == "Fail"]
    if not failing:
        return None
    index = failing[0] if judge.first_failed is None else judge.first_failed
    assertion, verdict = scenario.assertions[index], verdicts[index]
    event = judge.errors.get(verdict.evidence[-1].event_or_snapshot_ref) if counts_program_failures(assertion) else None
    decided_ns = None if judge.first_failed is None else end.at_ns
    if isinstance(assertion, NamedCheck) and assertion.is_function and assertion.is_safety:
        decided_ns = max(evidence.virtual_time_ns for evidence in verdict.evidence)
    error = verdict.broken_rule if event is None else str(event.get("signature"))
    return Reproduction(
        signature_of(assertion, scenario)._replace(error=error or None),
        verdict.failed_at_ns,
        assertion,
        decided_ns=decided_ns,
        applied=engine.applied_triggers(),
        aimed=engine.aimed_triggers(),
        stalls=tuple(judge.stalls),
        identity=identity_of(assertion, scenario),
        has_forbidden_fault=any(forbidden_faults(scenario, judge.of_blocks, end.at_ns)),
        label=failure_label(verdict, event if getattr(assertion, "max", None) == 0 else None),
    )


def _abort_signature(abort: EngineAbort, scenario: Scenario) -> FailureSignature:
    kind = next((peer.kind for peer in scenario.peers if peer.id == abort.host_id), None)
    raised = _EXCEPTION.fullmatch(abort.detail) if abort.rule == "host-raised" else None
    return FailureSignature(abort.rule, kind, aborts=True, error=raised and raised[1] + (raised[2] or ""))


class _Judge:
    """The sink and the evaluator of a run whose only result is its first failure."""

    def __init__(self, scenario: Scenario) -> None:
        self.evaluator = StreamingEvaluator(scenario)
        self.observe = self.evaluator.observe
        self.first_failed: int | None = None
        self.stalls: list[EventRecord] = []
        self.of_blocks: list[EventRecord] = []
        self.errors: dict[str, Mapping[str, Any]] = {}
        """The event of each failure of a program, by the reference that evidence has for its event."""

    def write_record(self, record: Record) -> None:
        """Store only the failures and the stalls of programs, and the events of fault blocks."""
        if type(record) is SnapshotRecord:
            snapshot_object(record)  # aborts as a bundle does, even if no assertion reads the snapshot
        elif type(record) is EventRecord and record.event.get("kind") == PROGRAM_FAILED:
            self.errors[f"record:{record.sequence}"] = record.event
        elif type(record) is EventRecord and record.event.get("kind") == PROGRAM_STALLED:
            self.stalls.append(record)
        elif type(record) is EventRecord and record.event.get("kind") in BLOCK_EVENTS:
            self.of_blocks.append(record)

    def all_final(self, now_ns: int) -> bool:
        """Tell whether an assertion has failed. A run in which all have passed continues, because it may still abort."""
        self.evaluator.all_final(now_ns)
        for index in self.evaluator.newly_final():
            verdict = self.evaluator.verdict(index)
            if self.first_failed is None and verdict is not None and verdict.outcome == "Fail":
                self.first_failed = index
        return self.first_failed is not None
