"""The five phases of `world.check_workload`.

1. **Warm-up.** Without faults, each call must succeed once, and each member must answer the final reads. So a mistake
   in the client class is reported as such, and is not taken for the effect of a fault. In an example with an *old
   start*, the clients then work for minutes.
2. **Faults.** The clients work concurrently, until the faults have ended and the system has had time to recover.
   Meanwhile, the members are polled for their status, and operator actions run.
3. **Final reads** by each client, which are repeated until its member is up to date.
4. **Judgement** of the whole history, and of the members' final statuses.
5. **Availability.** Each call must succeed again, at each member. One that refuses writes would pass every safety check.
   This phase comes last, because its writes could hide a lost one from the final reads.

Clients work in *rounds* that begin at the same instants for all of them, because operations at independent random
times would hardly ever overlap.
"""

import random
import threading
import time
import traceback
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import wait
from contextlib import AbstractContextManager, suppress
from functools import partial
from itertools import cycle, islice
from typing import Any, Final, NamedTuple, NoReturn

from simharness.processes.guest.unmocked import sleep
from simharness.processes.shared.frames import CodeOrigin, failing_line, lines_of
from simharness.processes.shared.service_events import RULES_JUDGED
from simharness.services.guest.attempts import growing_pauses
from simharness.services.guest.fault_block import FaultBlock
from simharness.services.guest.peer_channel import call as call_orchestrator
from simharness.services.guest.peer_channel import fetch_events, record
from simharness.services.guest.readiness import ServiceNotReadyError
from simharness.services.guest.rejections import NothingToJudge, raise_first, rejection_of
from simharness.services.guest.workloads.actions import Actions
from simharness.services.guest.workloads.availability import AVAILABILITY_RULE, Attempt, AvailabilityJudge
from simharness.services.guest.workloads.calls import Call
from simharness.services.guest.workloads.client_class import WHERE, ClientClass
from simharness.services.guest.workloads.connection import Connection, NoResultError
from simharness.services.guest.workloads.member_polls import MemberPolls
from simharness.services.guest.workloads.no_recovery import (
    Cause,
    after_faults,
    error_lines,
    fail_to_recover,
    symptom_of_reads,
)
from simharness.services.guest.workloads.recording_client import CallError, Recorder, RecordingClient
from simharness.services.guest.workloads.settings import WorkloadSettings
from simharness.services.guest.workloads.verdicts import checked_judgement, error_of_rule, fail, is_violation
from simharness.services.guest.workloads.workload import Workload, violation
from simharness.services.shared.service_table import USUAL_TIMEOUT_SECONDS, round_ns_for
from simharness.services.shared.world_requests import AwaitEndOfWork, ExampleInputs, FaultPeriod, GetFaultPeriods
from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.operations import Operation
from simharness.simulator.disk.corruption import FILE_CORRUPTED
from simharness.simulator.scenario.mutations import Mutation
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown
from simharness.support.units import NS_PER_S

_DEFAULT_SECONDS: Final = 4
"""How long faults may begin, if neither the test nor the scenario says so."""
_AGEING_ROUND_NS: Final = 3 * NS_PER_S
_TAIL_DIVISOR: Final = 20
"""Once no new fault begins, rounds get longer in proportion to the time, so that a long outage stays cheap."""
_MAX_STEPS_PER_ROUND: Final = 3
_COMPACT: Final = "compact"
"""The name that a preset gives to its action that discards history."""
_FOLLOWER_ADVICE: Final = "If only the leader accepts this call, pass `followers_write=False`"


class _FinalReads(NamedTuple):
    """The outcome of one client's attempts."""

    is_up_to_date: bool = False
    error: NoResultError | None = None
    """Why the last attempt got no answer."""
    has_answered: bool = False
    """Whether any attempt got one."""


class WorkloadRun:
    """One run of a workload. Call `check` once.

    Args:
        workload: As for `World.check_workload`.
        client: As for `World.check_workload`.
        operator: The operator class of the members' preset, if they have one.
        settings: The other options.
        inputs: What the search has chosen.
        inject: `World.inject`.
    """

    def __init__(
        self,
        workload: object,
        client: Callable[[str], Any],
        operator: Callable[[str], Any] | None,
        *,
        settings: WorkloadSettings,
        inputs: ExampleInputs,
        inject: Callable[[Mutation], None],
    ) -> None:
        if not isinstance(workload, Workload):
            rule = f"must be an instance of a workload, such as `sim.workloads.Register()`, not {shown(workload)}"
            raise ArgumentError(f"{WHERE}(workload)", rule)
        if not workload.calls or not all(isinstance(call, Call) for call in workload.calls):
            raise ArgumentError(WHERE, f"{type(workload).__name__}.calls must be a list of `sim.workloads.Call`")
        self._workload = workload
        self._client_class = client_class = ClientClass(client, workload.calls)
        self._settings = settings
        self._inputs = inputs
        self._timeout_seconds = settings.timeout_seconds or USUAL_TIMEOUT_SECONDS
        self._doubts: dict[str, str] = {}
        self._recorder = Recorder()
        self._errors: list[BaseException] = []
        """The errors of other threads that must end the test."""
        self._connections: list[Connection] = []
        self._all_members = members = settings.members
        connections = [self._connect(client_class, member) for member in islice(cycle(members), settings.clients)]
        self._clients = [
            RecordingClient(f"c{number}", each, self._recorder) for number, each in enumerate(connections, 1)
        ]
        self._preset = None if operator is None else ClientClass(operator, ())
        if self._preset is not None and not workload.allows_compaction:
            self._preset.actions = [name for name in self._preset.actions if name != _COMPACT]
        self._polls = MemberPolls(client_class, self._preset, settings, self._connect)
        self.actions = Actions(client_class, self._preset, settings, self._new_connection, inject)
        self._is_stopped = threading.Event()
        self._is_work_over = threading.Event()
        """Set when no new fault begins, and when the clients stop."""

    def check(self, faults: object) -> None:
        """Run all phases, and raise if the example does not pass.

        Raises:
            ArgumentError: If the warm-up shows a mistake in the client class or the workload.
            AssertionError: If the history violates the workload's claim, or the checker gives up.
            ServiceNotReadyError: If a member does not recover, or a call no longer succeeds.
            NothingToJudge: If too few operations have succeeded.
        """
        if not isinstance(faults, AbstractContextManager):
            rule = f"must be a context manager, such as `world.faults(sim.fault.Partition)`, not {shown(faults)}"
            raise ArgumentError(f"{WHERE}(faults)", rule)
        self._warm_up()
        if self._inputs.pace.age_ns:
            self._age(self._inputs.pace.age_ns)
        warm_up_count = len(self._recorder.operations)
        self._work_during(faults)
        work_end_ns = time.monotonic_ns()
        during_faults = self._recorder.operations[warm_up_count:]
        work_count = len(self._recorder.operations)
        tried_calls = {operation.call for operation in during_faults} or set(self._client_class.calls)
        lagging_members = self._read_finally()
        try:
            judgement = self._judge()
            if lagging_members:
                self._fail_to_recover(lagging_members[0], f"{lagging_members[0]} {self._workload.lag_symptom}")
            self._polls.check_end(self._settings.members)
            claims = self._check_claim_of_availability(range(warm_up_count, work_count), work_end_ns)
            self._check_availability(tried_calls, since=work_count)
        finally:
            closing = [connection.close() for connection in self._connections]
            wait(filter(None, closing), self._timeout_seconds)
        raise_first(self._errors)
        timeouts = sum(error.is_timeout for error in self._recorder.errors.values())
        counts = {"operations": len(self._recorder.operations), "timeouts": timeouts}
        record(RULES_JUDGED, rules=self._polls.judged_rules | claims, doubts=self._doubts, **counts)

        if missing := [call for call in self._missing_calls(during_faults) if call in tried_calls]:
            reason = self._why_no_success(missing[0], "during the faults and the recovery")
            raise NothingToJudge(f"{reason}. Raise `seconds`, or allow shorter faults")
        if judgement is not None and not judgement:  # a vacuous judgement rejects the example instead
            raise AssertionError(str(judgement))

    def _connect(self, client_class: ClientClass, member: str) -> Connection:
        """Return a connection that lasts until the end, and follows `_set_timeouts`."""
        self._connections.append(self._new_connection(client_class, member))
        return self._connections[-1]

    def _new_connection(self, client_class: ClientClass, member: str) -> Connection:
        return Connection(client_class, member, self._timeout_seconds, self._errors.append)

    def _start(self, function: Callable[..., object], *arguments: object) -> threading.Thread:
        """Start a thread, whose error stops all clients and is kept for the main thread."""

        def run() -> None:
            try:
                function(*arguments)
            except BaseException as error:  # noqa: BLE001  # `raise_first` raises it again
                self._errors.append(error)
                self._is_stopped.set()
                self._is_work_over.set()

        thread = threading.Thread(target=run, name="workload", daemon=True)
        thread.start()
        return thread

    def _join(self, threads: Sequence[threading.Thread]) -> None:
        for thread in threads:
            thread.join()
        raise_first(self._errors)

    # --- the warm-up -----------------------------------------------------------------------------------------------

    def _warm_up(self) -> None:
        try:
            problem = self._try_each_call() or self._polls.warm_up()
            remedy = problem and self._remedy_of_warm_up()
        except Exception as error:
            if isinstance(error, AssertionError) or rejection_of(error):
                raise
            summary = "".join(traceback.format_exception_only(error)).strip()
            line = failing_line(lines_of(error))
            raise ArgumentError(
                WHERE, summary if line.origin is CodeOrigin.SIMULATOR else f"{line}: {summary}"
            ) from None
        if problem:
            raise ArgumentError(WHERE, f"{problem.rstrip('.')}. {remedy}")

    def _remedy_of_warm_up(self) -> str:
        """Try once more, with longer timeouts, to find out whether a limit has made the warm-up fail."""
        seconds = self._settings.raised("timeout_seconds")
        self._set_timeouts(seconds)
        if self._try_each_call() or self._polls.warm_up():
            return f"A second try, with {seconds:g} s for each call, fails too. Correct {self._client_class.name} or the service"
        lengths_ns = [each.end - each.start for each in self._recorder.operations if each.is_ok and each.end]
        if (longest := max(lengths_ns) / NS_PER_S) > self._timeout_seconds:
            return f"Such a call succeeds after {longest:.1f} s, so raise `timeout_seconds`"
        return "It succeeds later, so raise `recovery_seconds`"

    def _try_each_call(self) -> str:
        """Work until each call has succeeded and each member has answered. Return what is missing at the deadline."""
        waiting = list(self._clients)
        problem = ""
        for pause in growing_pauses(self._settings.recovery_seconds, first=0.001):
            for client in self._clients:
                with suppress(NoResultError):
                    self._workload.step(client)
                if not self._missing_calls(self._recorder.operations):
                    break
            for client in list(waiting):
                try:
                    self._finish(client)
                except NoResultError:
                    continue
                waiting.remove(client)
            if not waiting:
                missing = self._missing_calls(self._recorder.operations)
                if not missing:
                    return ""
                problem = self._why_no_success(missing[0], "even without faults")
            sleep(pause)
        if waiting:
            errors = self._errors_of(waiting[:1], since=0)[waiting[0].member]
            return f"even without faults, {symptom_of_reads(waiting[0].member, errors).text}"
        return problem

    def _errors_of(self, clients: Sequence[RecordingClient], since: int) -> dict[str, list[CallError]]:
        """Return the errors of some clients' operations from the id `since` on, by member."""
        errors: dict[str, list[CallError]] = {client.member: [] for client in clients}
        askers = [(client.name, client.member) for client in clients]
        for number, error in self._recorder.errors.items():
            operation = self._recorder.operations[number]
            if number >= since and (operation.client, operation.member) in askers:
                errors[str(operation.member)].append(error)
        return errors

    def _missing_calls(self, operations: Sequence[Operation]) -> list[str]:
        succeeded = [operation.call for operation in operations if operation.is_ok]
        return [name for name in self._client_class.calls if name not in succeeded]

    def _why_no_success(self, call: str, when: str) -> str:
        if errors := self._recorder.last_errors.get(call):
            member, error = [*errors.items()][-1]
            return f"no `{call}` has succeeded {when}. The last error: {error} (at {member})"
        return f"the workload has not called `{call}` {when}"

    def _age(self, age_ns: int) -> None:
        """Work without faults, at a low rate."""
        began_ns = time.monotonic_ns()
        actions = [partial(self._take_steps, client) for client in self._clients]
        threads = [self._start(self._repeat_in_rounds, action, began_ns, _AGEING_ROUND_NS) for action in actions]
        self._is_stopped.wait(age_ns / NS_PER_S)
        self._is_stopped.set()
        self._join(threads)
        self._is_stopped.clear()

    # --- the faults ------------------------------------------------------------------------------------------------

    def _work_during(self, faults: AbstractContextManager[object]) -> None:
        pace = self._inputs.pace
        if isinstance(faults, FaultBlock):
            faults.expect_workload(self._settings.block_fields(), self.actions.names)
            if self._polls.names_leader:
                faults.expect_named_leader()
        if self._settings.available is not None:
            # Longer timeouts would hide an outage, and the shorter ones of the pace would turn a slow write into one.
            self._set_timeouts(min(self._timeout_seconds, self._settings.available.seconds))
        elif pace.timeout_ns and self._settings.timeout_seconds is None:
            self._set_timeouts(min(self._timeout_seconds, pace.timeout_ns / NS_PER_S))
        steps = [partial(self._take_steps, client) for client in self._clients]
        round_ns = pace.round_ns or round_ns_for(round((self._settings.seconds or 0) * NS_PER_S))
        threads = []
        try:
            with faults:  # its exit waits for the recovery, while the clients continue
                began_ns = time.monotonic_ns()
                threads = [self._start(self._repeat_in_rounds, step, began_ns, round_ns) for step in steps]
                # Between two rounds, the members are most likely at the same position, so their data can be compared.
                first_poll_ns = began_ns + round_ns // 2
                threads += [
                    self._start(self._repeat_in_rounds, poll, first_poll_ns, round_ns) for poll in self._polls.polls
                ]
                self._await_end_of_work()
                raise_first(self._errors)
        finally:
            self._is_stopped.set()
            raise_first(self._errors)  # a client's error must not be hidden by one of the block
        self._join(threads)
        self._set_timeouts(self._timeout_seconds)

    def _set_timeouts(self, seconds: float) -> None:
        for connection in self._connections:
            connection.timeout_seconds = seconds

    def _await_end_of_work(self) -> None:
        def ask() -> None:
            call_orchestrator(AwaitEndOfWork())
            self._is_work_over.set()

        if self._settings.seconds is None and self._inputs.has_own_length:
            self._start(ask)
            self._is_work_over.wait()
        else:
            self._is_work_over.wait(self._settings.seconds or _DEFAULT_SECONDS)
        self._is_work_over.set()

    def _repeat_in_rounds(self, action: Callable[[], None], began_ns: int, round_ns: int) -> None:
        """Call `action` at the start of each round, until the clients stop. Skip the rounds that a slow call misses."""
        round_start_ns = 0
        self._is_stopped.wait(max(0, began_ns - time.monotonic_ns()) / NS_PER_S)
        while not self._is_stopped.is_set():
            with suppress(NoResultError):
                action()
            elapsed_ns = time.monotonic_ns() - began_ns
            while round_start_ns <= elapsed_ns:
                may_slow_down = self._is_work_over.is_set() and self._settings.available is None
                slowed_ns = round_start_ns // _TAIL_DIVISOR if may_slow_down else 0
                round_start_ns += max(round_ns, slowed_ns)
            self._is_stopped.wait((round_start_ns - elapsed_ns) / NS_PER_S)

    def _take_steps(self, client: RecordingClient) -> None:
        for _ in range(random.randint(1, _MAX_STEPS_PER_ROUND)):
            if not self._is_stopped.is_set():
                self._workload.step(client)

    # --- the final reads and the judgement -------------------------------------------------------------------------

    def _read_finally(self) -> list[str]:
        """Return the members that answer, but are not up to date. Raise if a member's last attempt got no answer."""
        since = len(self._recorder.operations)
        if self._inputs.raised_limit == "timeout_seconds":
            self._set_timeouts(self._settings.raised("timeout_seconds"))
        outcomes = self._read_with(self._clients)
        # A member that has answered with missing data has not refused to work.
        stale = [client.member for client, reads in outcomes.items() if reads.has_answered and not reads.is_up_to_date]
        if silent := [client for client, reads in outcomes.items() if reads.error and client.member not in stale]:
            outcomes |= self._read_with(self._leave_corrupted_members(silent))
        if failing := [client for client, reads in outcomes.items() if reads.error]:
            errors = self._errors_of(failing, since)
            first, *others = sorted(symptom_of_reads(member, of_member) for member, of_member in errors.items())
            text = first.text + (
                f". The reads also fail at {', '.join(each.member for each in others)}" if others else ""
            )
            details = error_lines("the final reads", errors)
            self._fail_to_recover(first.member, text, details=details, may_be_slow=first.cause is Cause.SLOW)
        return [client.member for client, reads in outcomes.items() if not reads.is_up_to_date]

    def _read_with(self, clients: Sequence[RecordingClient]) -> dict[RecordingClient, _FinalReads]:
        """Let clients make their final reads at the same time, and return the outcome of each."""
        outcomes = dict.fromkeys(clients, _FinalReads())

        def read(client: RecordingClient) -> None:
            connection = client._connection  # noqa: SLF001  # no API for users
            outcomes[client] = _read_until_up_to_date(
                partial(self._finish, client), connection, self._settings.recovery_seconds
            )

        self._join([self._start(read, client) for client in clients])
        self._set_timeouts(self._timeout_seconds)
        return outcomes

    def _leave_corrupted_members(self, silent: Sequence[RecordingClient]) -> list[RecordingClient]:
        """Move the clients of silent members with a corrupted file to another member, and return those clients.

        Such a member may refuse to work. The others must still have all data.
        """
        corrupted = [event["peer"] for event in fetch_events(FILE_CORRUPTED)]
        refusing = [client.member for client in silent if client.member in corrupted]
        members = [member for member in self._settings.members if member not in refusing]
        if not members:  # rejecting the example would hide a violation in its history
            note = f"{refusing[0]} does not answer after the corruption of a file, and no other member has its data"
            self._fail(violation(note, *self._recorder.operations[-1:]), ServiceNotReadyError)
        self._settings = self._settings._replace(members=members)
        moving = [client for client in self._clients if client.member in refusing]
        for client in moving:
            client._connection = self._connect(self._client_class, members[0])  # noqa: SLF001  # as above
            client.member = members[0]
        return moving

    def _finish(self, client: RecordingClient) -> bool:
        is_up_to_date: object = self._workload.finish(client)
        if not isinstance(is_up_to_date, bool):
            raise TypeError(f"`finish` of the workload must return True or False, not {shown(is_up_to_date)}")
        return is_up_to_date

    def _fail_to_recover(self, member: str, symptom: str, **options: Any) -> NoReturn:
        at_member = [operation for operation in self._recorder.operations if operation.member == member]
        # An operation without an outcome is the usual cause, such as a lost `release`.
        unanswered = [operation for operation in self._recorder.operations if operation.end is None]
        judgement = violation(f"{after_faults(self._settings)}, {symptom}", *unanswered[-1:], *at_member[-1:])
        fail_to_recover(
            judgement.note, self._settings, operations=self._recorder.ids_of(judgement.operations), **options
        )

    def _judge(self) -> Judgement | None:
        """Return the workload's judgement, unless it is a `Fail`."""
        judgement = checked_judgement(self._workload.judge(list(self._recorder.operations)), "judge")
        if judgement is not None and is_violation(judgement):
            self._fail(judgement, AssertionError)
        return judgement

    def _fail(self, judgement: Judgement, error_class: type[Exception]) -> NoReturn:
        ids = self._recorder.ids_of(judgement.operations)
        fail(judgement.note, error_class, operations=ids, reasons=judgement.reasons)

    # --- the availability ------------------------------------------------------------------------------------------

    def _check_claim_of_availability(self, ids: range, end_ns: int) -> dict[str, bool]:
        """Judge the operations of the second phase, which has lasted until `end_ns`. Return an entry of `RulesJudged`."""
        settings = self._settings
        if settings.available is None:
            return {}
        attempts = []
        for number in ids:
            operation = self._recorder.operations[number]
            error = self._recorder.errors.get(number)
            ended_ns = error.end_ns if error else operation.end or end_ns
            attempts.append(Attempt(operation, ended_ns, self._workload.is_write(operation)))
        faults = call_orchestrator(GetFaultPeriods(time.monotonic_ns()), list[FaultPeriod])
        judge = AvailabilityJudge(settings.available.seconds, self._all_members, settings.expendable, faults)
        if (judgement := judge.violation(attempts)) is not None:
            self._fail(judgement, error_of_rule(AVAILABILITY_RULE))
        writes_ns = [attempt.operation.start for attempt in attempts if attempt.is_write]
        if writes_ns and (doubt := judge.doubt(attempts, writes_ns[-1])):
            self._doubts[AVAILABILITY_RULE] = doubt
        return {AVAILABILITY_RULE: bool(writes_ns) and judge.has_applied(attempts[0].operation.start, writes_ns[-1])}

    def _check_availability(self, calls: Collection[str], since: int) -> None:
        """Work until each of `calls` has succeeded at each member, counting from the operation with the id `since`.

        If followers do not write, one success at any member is enough.
        """

        def missing_calls(member: str | None) -> list[str]:
            counts_all = member is None or not self._settings.followers_write
            operations = [each for each in self._recorder.operations[since:] if counts_all or each.member == member]
            return [call for call in self._missing_calls(operations) if call in calls]

        def work(client: RecordingClient) -> None:
            for pause in growing_pauses(self._settings.recovery_seconds, first=0.001):
                if not missing_calls(client.member):
                    return
                with suppress(NoResultError):
                    self._workload.step(client)
                sleep(pause)

        self._join([self._start(work, client) for client in self._clients])
        # A call that the workload has not made again says nothing about the system.
        missing_at = {member: missing_calls(member) for member in self._settings.members}
        failures = [
            each for each in self._recorder.operations[since:] if each.call in missing_at.get(str(each.member), ())
        ]
        if not failures:
            return
        failure = failures[-1]
        when = after_faults(self._settings, "within")
        if failure.call in missing_calls(None):
            note = self._why_no_success(failure.call, when)
        else:
            error = self._recorder.last_errors[failure.call][str(failure.member)].rstrip(".")
            note = f"no `{failure.call}` has succeeded at {failure.member} {when}, unlike at other members. "
            note += f"The last error: {error}. {_FOLLOWER_ADVICE}"
        details = error_lines("these calls", self._errors_of(self._clients, since))
        fail_to_recover(note, self._settings, details=details, operations=self._recorder.ids_of([failure]))


def _read_until_up_to_date(finish: Callable[[], bool], connection: Connection, recovery_seconds: float) -> _FinalReads:
    """Repeat one client's final reads until its member is up to date, or the time is over.

    `finish` makes one attempt, through `connection`.

    Reading all that a long example has written may just take longer. So an attempt after a timeout gets twice the time,
    and the time that has sufficed for an answer stays. But a longer attempt may also have missed the recovery, so an
    ordinary attempt follows it, even at the deadline.
    """
    ordinary_seconds = connection.timeout_seconds
    deadline = time.monotonic() + recovery_seconds
    pauses = growing_pauses(recovery_seconds)
    pause = next(pauses, 0)
    reads = _FinalReads()
    while True:
        timeouts = connection.timeouts
        try:
            reads = _FinalReads(is_up_to_date=finish(), has_answered=True)
            ordinary_seconds = connection.timeout_seconds
        except NoResultError as error:
            reads = reads._replace(error=error)
        if reads.is_up_to_date:
            return reads
        sleep(pause)
        was_long = connection.timeout_seconds > ordinary_seconds
        factor = 2 if connection.timeouts > timeouts else 1
        longer_seconds = min(factor * connection.timeout_seconds, deadline - time.monotonic())
        connection.timeout_seconds = max(ordinary_seconds, longer_seconds)
        pause = next(pauses, 0)
        if not (pause or was_long):
            return reads
