"""Find the first failure of a run, and describe it so that it can be recognised in other runs.

The shrinker uses this to avoid slipping from one bug to another. A failure is either a failed
assertion or an *abort* of the engine, for example because a host raised an exception. It has up to
three descriptions:

- The *signature* says what failed, about which subject (often a peer), and with which error.
- The *identity* of an assertion leaves out peer ids, so it survives the removal of peers.
- The *label* goes into a scenario file's header. It has no line numbers, so it survives edits.

`first_failure` runs a scenario and returns all three in a `Reproduction`. Assertions are evaluated
as the records arrive, so that a run can stop at its failure.

Assertions are *decided* at different times. "At most one `Elected` event" fails at the second such
event, whereas "at least one" can fail only at the end. The shrinker may shorten a run only in the
first case, in which `Reproduction.decided_ns` is set.

An error in a *program* (real code in its own process) does not abort the run. It is recorded as a
`ProgramFailed` event, and fails an assertion that counts those events. Different errors thus fail
the same assertion, and `FailureSignature.error` distinguishes them.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from simharness.simulator.bundle.event_encoding import snapshot_object
from simharness.simulator.checks.claims import RULES_HOLD
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.checks.evaluation import StreamingEvaluator
from simharness.simulator.checks.named_check import NamedCheck
from simharness.simulator.engine.engine import Engine
from simharness.simulator.engine.execution import DEFAULT_LIMITS, Limits, Termination
from simharness.simulator.engine.records import EventRecord, Record, SnapshotRecord
from simharness.simulator.hosts.external import PROGRAM_FAILED
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.driver_kind import Landmarks, driver_kind
from simharness.simulator.rng.streams import RedrawnRoot
from simharness.simulator.run import engine_for
from simharness.simulator.scenario.assertions import Assertion, Verdict
from simharness.simulator.scenario.mutations import Mutation, as_table, kind_of
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import Triggered, mutation_of
from simharness.support.errors import EngineAbort

_EXCEPTION: Final = re.compile(r"(\w+).*?( \([^()]+, line \d+\))?")
"""Captures the type and place in `KeyError: 7 (kv.py, line 12)`. The message may vary between runs."""
_STEP_ERROR: Final = re.compile(r"(\w+ raised \w+)(?:.* \([^()]+, line \d+\)(: .*))?", re.DOTALL)
"""Parses the note of a state machine's failed step.

From `put raised KeyError: 7 (kv.py, line 12): del keys[key]`, it captures `put raised KeyError` and
`: del keys[key]`.
"""
_FILE_AND_LINE: Final = re.compile(r" at (\S+):(\d+)")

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
        text = f"abort {self.kind}" if self.aborts else self.kind
        if self.subject is not None:
            relation = "at a host of kind" if self.aborts else "about"
            text += f" {relation} {self.subject}"
        if self.error:
            text += f": {self.error}"
        return text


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
    """The triggered faults that fired before the run ended, or None if that is not known."""
    aimed: tuple[tuple[Triggered, Mutation], ...] = ()
    """Pairs of a triggered fault and the mutation that it became, with an actual time and target."""
    strikes: tuple[EventRecord, ...] = ()
    """The records of each fault's `strike_event` until the run ended."""
    identity: Identity | None = None
    """The identity of the failed assertion; None for an abort."""
    has_forbidden_fault: bool = False
    """Whether a fault has occurred that the scenario's test does not allow."""
    label: str = ""
    """Its name in the header of a file; see `failure_label`."""
    landmarks: Landmarks = Landmarks()


def failure_label(verdict: Verdict, program_failure: Mapping[str, Any] | None = None) -> str:
    """Return the text for the `# failure:` line of a scenario file.

    The file outlives edits of the code, so the label has no times or drawn values, and quotes a
    source line instead of giving its number.

    Args:
        verdict: A Fail.
        program_failure: The event `ProgramFailed` that has caused it, if any.
    """
    if program_failure is not None:
        return program_failure_label(program_failure)
    if verdict.kind == RULES_HOLD and (raised := _STEP_ERROR.match(str(verdict.note))):
        function_and_exception, source_line = raised.groups(default="")
        return function_and_exception + source_line
    if verdict.broken_rule:
        return f"{verdict.kind}: {verdict.broken_rule}"
    event_kind = verdict.parameters.get("event_kind")
    return f"{verdict.kind} of {event_kind}" if event_kind else verdict.kind


def program_failure_label(event: Mapping[str, Any]) -> str:
    """Return the signature in a `ProgramFailed` event, with source code in place of the line number."""
    signature = str(event.get("signature"))
    location = _FILE_AND_LINE.search(signature)
    if location is None:
        return signature
    file, line_number = location.groups()
    # Capture the source line below the frame's header. Exception groups indent it with `|`.
    frame_pattern = rf'{re.escape(file)}", line {line_number}, in .*\n[ |]+(?!File ")([^ |].*)'
    source_lines = re.findall(frame_pattern, str(event.get("traceback")))
    label = _FILE_AND_LINE.sub(r" at \1", signature)
    return f"{label}: {source_lines[-1]}" if source_lines else label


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
    watcher = _FailureWatcher(scenario)
    engine = None
    try:
        # Hosts save time by not building events that nothing reads. None asks for all events.
        wanted = watcher.evaluator.wanted_events()
        if scenario.test is not None:
            wanted = None
        elif wanted is not None:
            wanted = wanted | watcher.strike_events
        engine = engine_for(scenario, kinds, watcher, evaluator=watcher, root=root, limits=limits, wanted_events=wanted)
        end = drive(engine)
    except EngineAbort as abort:
        at_ns = 0 if engine is None else engine.now_ns  # the time in the error is that of the host's clock
        return Reproduction(
            _abort_signature(abort, scenario),
            at_ns,
            decided_ns=at_ns,
            host=abort.host_id,
            aimed=() if engine is None else engine.aimed_triggers(),
            strikes=tuple(watcher.strikes),
            label=abort_label(abort, scenario),
            has_forbidden_fault=watcher.has_forbidden_fault(at_ns),
            landmarks=watcher.landmarks(),
        )
    return _first_failed_assertion(scenario, watcher, engine, end)


def _first_failed_assertion(
    scenario: Scenario, watcher: "_FailureWatcher", engine: Engine, end: Termination
) -> Reproduction | None:
    """Evaluate the assertions of a run that has ended without an abort."""
    watcher.all_final(end.at_ns)
    verdicts = watcher.evaluator.close(end.at_ns, cut=end.reason == "early")
    failing = [index for index, verdict in enumerate(verdicts) if verdict.outcome == "Fail"]
    if not failing:
        return None
    index = failing[0] if watcher.first_failed is None else watcher.first_failed
    assertion = scenario.assertions[index]
    verdict = verdicts[index]
    program_failure = None
    if counts_program_failures(assertion):
        program_failure = watcher.program_failures.get(verdict.evidence[-1].event_or_snapshot_ref)
    decided_ns = None if watcher.first_failed is None else end.at_ns
    if isinstance(assertion, NamedCheck) and assertion.is_function and assertion.is_safety:
        # A check function only runs at the end, but its evidence tells when safety was violated.
        decided_ns = max(evidence.virtual_time_ns for evidence in verdict.evidence)
    error = verdict.broken_rule if program_failure is None else str(program_failure.get("signature"))
    signature = signature_of(assertion, scenario)._replace(error=error or None)
    tolerates_no_failure = getattr(assertion, "max", None) == 0
    label = failure_label(verdict, program_failure if tolerates_no_failure else None)
    return Reproduction(
        signature,
        verdict.failed_at_ns,
        assertion,
        decided_ns=decided_ns,
        applied=engine.applied_triggers(),
        aimed=engine.aimed_triggers(),
        strikes=tuple(watcher.strikes),
        identity=identity_of(assertion, scenario),
        has_forbidden_fault=watcher.has_forbidden_fault(end.at_ns),
        label=label,
        landmarks=watcher.landmarks(),
    )


def _abort_signature(abort: EngineAbort, scenario: Scenario) -> FailureSignature:
    kind = next((peer.kind for peer in scenario.peers if peer.id == abort.host_id), None)
    raised = _EXCEPTION.fullmatch(abort.detail) if abort.rule == "host-raised" else None
    type_and_line = "".join(raised.groups(default="")) if raised else None
    return FailureSignature(abort.rule, kind, aborts=True, error=type_and_line)


class _FailureWatcher:
    """Acts as the engine's record sink and evaluator, and keeps only what a `Reproduction` needs."""

    def __init__(self, scenario: Scenario) -> None:
        self.evaluator = StreamingEvaluator(scenario)
        self.observe = self.evaluator.observe
        self.first_failed: int | None = None
        """The index of the first assertion that failed during the run. Once set, it never changes."""
        self.strike_events = {event for entry in faults_of(scenario) if (event := mutation_of(entry).strike_event)}
        self.strikes: list[EventRecord] = []
        self._scenario = scenario
        self._test_events: list[EventRecord] = []
        """All events of a service test, from which its driver learns which faults are allowed."""
        self.program_failures: dict[str, Mapping[str, Any]] = {}
        """The `ProgramFailed` events, keyed as a verdict's evidence refers to them."""

    def write_record(self, record: Record) -> None:
        """Store only the failures of programs, the strikes of faults, and the events of a service test."""
        if type(record) is SnapshotRecord:
            snapshot_object(record)  # aborts as a bundle does, even if no assertion reads the snapshot
        elif type(record) is EventRecord:
            kind = record.event.get("kind")
            if kind == PROGRAM_FAILED:
                self.program_failures[f"record:{record.sequence}"] = record.event
            elif kind in self.strike_events:
                self.strikes.append(record)
            if self._scenario.test is not None:
                self._test_events.append(record)

    def has_forbidden_fault(self, end_ns: int) -> bool:
        """Tell whether a fault has occurred that the scenario's test does not allow."""
        scenario = self._scenario
        return scenario.test is not None and any(driver_kind().forbidden_faults(scenario, self._test_events, end_ns))

    def landmarks(self) -> Landmarks:
        """Return the landmarks of a service test's run."""
        return Landmarks() if self._scenario.test is None else driver_kind().landmarks(self._test_events)

    def all_final(self, now_ns: int) -> bool:
        """Tell the engine whether it may stop, which is once an assertion has failed.

        A run whose assertions have all passed must continue, because it could still abort.
        """
        self.evaluator.all_final(now_ns)  # decides the assertions that are due by now
        for index in self.evaluator.newly_final():
            verdict = self.evaluator.verdict(index)
            if self.first_failed is None and verdict is not None and verdict.outcome == "Fail":
                self.first_failed = index
        return self.first_failed is not None
