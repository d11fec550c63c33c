"""The engine's side of a block of `world.check_consistency` in one run. The peer's side is `guest/consistency/block.py`."""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import msgspec

from simharness.processes.shared.table_changes import State
from simharness.services.consistency.request_recorder import RequestRecorder
from simharness.services.consistency.states import Mask, differences, matching_patterns, without_ignored
from simharness.services.shared.consistency_script import (
    CHECK,
    CheckOptions,
    HttpAnswer,
    HttpRequest,
    Script,
    is_failure,
    is_success,
)
from simharness.services.shared.world_requests import (
    BeginCheck,
    CheckRequest,
    EndCheck,
    GetScript,
    IsCutOff,
    ReportState,
    StateReply,
)
from simharness.simulator.engine.records import EventRecord, Record
from simharness.simulator.process_formats.consistency import INCONSISTENCY, Inconsistency, SerialResult, TrialFault
from simharness.simulator.process_formats.interactions import Interaction, Site, interaction_of
from simharness.simulator.process_formats.program_events import PROGRAM_ERROR_TOLERATED, PROGRAM_FAILED, Excuse
from simharness.simulator.process_formats.service_test import (
    FAULTS_BEGAN,
    TEST_PEER,
    TEST_REJECTED,
    TEST_RETURNED,
    Rejection,
)
from simharness.support.units import NS_PER_MS

MAX_READS: Final = 4
"""The state is read after each `settle_seconds`. This many periods allow for a lease that must expire first."""
_MAX_ROWS: Final = 20
_FRAME: Final = re.compile(r'File ".+", line \d+')


class UnhandledError(NamedTuple):
    """Identifies an error across runs. A signature is not enough: all callers of a helper such as `query` share its line."""

    signature: str
    frames: tuple[str, ...]


class Visit(NamedTuple):
    """An interaction during a script."""

    interaction: Interaction
    nth: int
    after_ms: int


@dataclass
class Observation:
    """The observations of one run."""

    options: CheckOptions | None = None
    """None if the test has not entered a block."""
    requests: dict[int, HttpRequest] = field(default_factory=dict)
    """This and the next field are those of `RequestRecorder`."""
    other_servers: list[str] = field(default_factory=list)
    answers: list[HttpAnswer] = field(default_factory=list)
    states: list[State] = field(default_factory=list)
    ignored: list[str] = field(default_factory=list)
    """The entries of `ignore` that have matched a change."""
    block: Mapping[str, Any] = field(default_factory=dict)
    """The event `FaultsBegan` of the script."""
    visits: list[Visit] = field(default_factory=list)
    """The interactions of the services that may write, and their replies."""
    errors: list[UnhandledError] = field(default_factory=list)
    failure: str = ""
    """Why the run has ended early."""

    @property
    def statuses(self) -> list[int]:
        """The status of each answer."""
        return [answer.status for answer in self.answers]


class Allowed(NamedTuple):
    """The state after some requests of a trial, one after the other. `order` is as in `SerialResult`."""

    order: tuple[int, ...]
    state: State


class Oracle(NamedTuple):
    """The states and errors that the serial runs allow in one trial."""

    title: str
    names: list[str]
    fault: TrialFault | None
    allowed: list[Allowed]
    masks: dict[Mask, None]
    errors: list[UnhandledError]
    serves_retries: bool = False
    """Whether a repeat of the only request gets an answer below 500 without a fault. Then the last retry must get one too."""

    def _applies(self, order: tuple[int, ...], statuses: Sequence[int]) -> bool:
        if len(self.names) > 1:  # a refused or failed request may have had no effect
            return all(index in order or not is_success(status) for index, status in enumerate(statuses))
        if len(statuses) > 1:  # POST does not promise idempotence
            return 0 < len(order) <= len(statuses)
        return len(order) == 1 or not (order or is_success(statuses[0]))

    def judge(self, state: State, statuses: list[int], accept: Sequence[str]) -> Inconsistency | list[str]:
        """Return how a state is inconsistent, or else the entries of `accept` that it needs."""

        def labels(result: SerialResult, *, are_accepted: bool = False) -> list[str]:
            subjects = dict.fromkeys(subject for row in result.rows for subject in row.subjects)
            return [subject for subject in subjects if (f"{self.title}: {subject}" in accept) == are_accepted]

        results = [
            SerialResult(order=list(order), rows=differences(state, expected, self.masks))
            for order, expected in self.allowed
            if self._applies(order, statuses)
        ]
        results.sort(key=lambda result: (len(labels(result)), len(result.rows)))
        if not (subjects := labels(results[0])):
            return [f"{self.title}: {subject}" for subject in labels(results[0], are_accepted=True)]
        by_order: dict[tuple[int, ...], SerialResult] = {}
        for result in results:
            rows = [row for row in result.rows if any(subject in labels(result) for subject in row.subjects)]
            by_order.setdefault(tuple(result.order), SerialResult(order=result.order, rows=rows[:_MAX_ROWS]))
        return Inconsistency(
            requests=self.names,
            statuses=statuses,
            fault=self.fault,
            serial=list(by_order.values()),
            differences=[f"{self.title}: {subject}" for subject in subjects],
            signature=f"{self.title}: {', '.join(subjects)}",
        )


@dataclass(kw_only=True)
class TrialConductor:
    """Records the block of one run. With a script, it also cuts the function off, and takes the states that follow."""

    script: Script | None = None
    cut_at: int | None = None
    """As in `RequestRecorder`."""
    reads: int = 1
    """How often the state is read. With an oracle, so many reads in a row must be allowed."""
    oracle: Oracle | None = None
    is_trial: bool = False
    """Whether the scenario asks for a trial. It must not pass without one."""
    is_vacuous: bool = False
    """Whether the requests of a saved trial have no effect any more, as after a failed login. That is not a fix."""

    def __post_init__(self) -> None:
        self._recorder = RequestRecorder(self.cut_at)
        self._seen = Observation()
        self.forward = self._recorder.forward
        self._allowed_in_a_row = 0
        self._inconsistency: Inconsistency | None = None

    def serve(self, request: CheckRequest) -> object:
        """Return the reply to a request of the block."""
        recorder = self._recorder
        match request:
            case BeginCheck(options):
                self._seen.options = options
                recorder.is_recording = True
                return None
            case IsCutOff():
                return recorder.has_cut and recorder.is_recording
            case EndCheck():
                recorder.is_recording = False
                return recorder.refusal
            case GetScript():
                return self.script
            case ReportState(answers, state):
                self._seen.answers = answers
                return self._take(msgspec.json.decode(state, type=State))

    def _take(self, state: State) -> StateReply:
        seen = self._seen
        assert seen.options is not None
        seen.ignored += matching_patterns(state, seen.options.ignore)
        seen.states.append(without_ignored(state, seen.options.ignore))
        if self.oracle is None:
            return StateReply(is_final=len(seen.states) >= self.reads)
        verdict = self.oracle.judge(seen.states[-1], seen.statuses, seen.options.accept)
        if not isinstance(verdict, Inconsistency):
            self._allowed_in_a_row += 1
            # A state that has become allowed only by now may change again.
            needed = self.reads if self._allowed_in_a_row == len(seen.states) else 2
            is_stuck = self.oracle.serves_retries and is_failure(seen.statuses[-1])
            stuck = self.oracle.names[0] if is_stuck else None
            return StateReply(is_final=self._allowed_in_a_row >= needed, accepted=verdict, stuck_request=stuck)
        self._allowed_in_a_row = 0
        self._inconsistency = verdict if len(seen.states) >= MAX_READS else None
        return StateReply(is_final=bool(self._inconsistency), inconsistency=self._inconsistency)

    def _why_untested(self) -> str:
        if self.is_trial and not self._seen.states:
            return f"the test no longer sends these requests inside `{CHECK}`"
        if self.is_vacuous and not self._has_new_error:
            return f"these requests no longer change the state. They answered {self._seen.statuses}"
        return ""

    @property
    def _has_new_error(self) -> bool:
        """Whether a service has had an unhandled error that no serial run has."""
        return self.oracle is not None and any(error not in self.oracle.errors for error in self._seen.errors)

    def review(self, peer: str, event: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the event to record in place of this one."""
        kind = event["kind"]
        found = self._inconsistency
        if peer == TEST_PEER and kind == TEST_RETURNED and (reason := self._why_untested()):
            return {"kind": TEST_REJECTED, "cause": Rejection.NOTHING_TO_JUDGE.value, "reason": reason}
        if kind not in (PROGRAM_FAILED, PROGRAM_ERROR_TOLERATED) or not self._recorder.has_cut:
            return event
        if peer == TEST_PEER and self._recorder.is_recording:
            return {**event, "kind": PROGRAM_ERROR_TOLERATED, "excuse": Excuse.CUT_OFF.value}
        if kind == PROGRAM_FAILED and peer == TEST_PEER and found:
            return {**event, INCONSISTENCY: msgspec.to_builtins(found)}
        if kind == PROGRAM_FAILED and peer != TEST_PEER:
            error = UnhandledError(event["signature"], tuple(_FRAME.findall(event.get("traceback", ""))))
            self._seen.errors.append(error)
            if self.oracle and error in self.oracle.errors:
                return {**event, "kind": PROGRAM_ERROR_TOLERATED, "excuse": Excuse.ALSO_SERIAL.value}
        return event

    def is_race(self) -> bool:
        """Tell whether two requests overlap in this run."""
        return self.script is not None and self.script.overlap_ms is not None

    def outlasts_failure_of(self, peer: str) -> bool:
        """Tell whether the run continues after a failure. An unhandled error must not hide a difference in the data."""
        return peer != TEST_PEER and self._recorder.has_cut

    def observation(self, records: Sequence[Record]) -> Observation:
        """Return what the finished run has shown."""
        seen = self._seen
        visits = Counter[Site]()
        began_ns = 0
        seen.requests = dict(sorted(self._recorder.requests.items()))
        seen.other_servers = list(self._recorder.other_servers)
        if self._recorder.has_cut and self._recorder.is_recording:
            seen.failure = "the block does not end after a connection error. Limit the retries of its client"
        for record in [record for record in records if isinstance(record, EventRecord)]:
            event = record.event
            if event["kind"] == FAULTS_BEGAN:
                seen.block = event
                began_ns = record.virtual_time_ns
            elif event["kind"] == PROGRAM_FAILED and not self.outlasts_failure_of(str(record.host_id)):
                seen.failure = seen.failure or f"{event['signature']}: {event['error']}"
            elif event["kind"] == TEST_REJECTED:
                seen.failure = event["reason"] or event["cause"]
            elif (visit := interaction_of(event)) is not None:
                visits[visit.site] += 1
                is_state = not visit.site.is_file or (
                    seen.options and seen.options.observes
                )  # only `observe` can show a file
                if visit.effect.can_write and visit.client != TEST_PEER and is_state:
                    after_ms = (record.virtual_time_ns - began_ns) // NS_PER_MS
                    seen.visits.append(Visit(visit, visits[visit.site], after_ms))
        return seen
