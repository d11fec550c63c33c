"""Poll each member of a workload for its status, record the answers, and fail if they break a rule.

The status comes from the client's `status`, or else from the members' preset. The client's `is_leader` gives only
the role, which aims faults and is not judged: it cannot say which group it means.
"""

import re
import socket
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NoReturn

import msgspec
from msgspec.structs import replace

from simharness.processes.guest.unmocked import sleep
from simharness.processes.shared.service_events import LEADER_NAMED, MEMBERS_AGREE
from simharness.services.guest.attempts import growing_pauses
from simharness.services.guest.peer_channel import call, fetch_events, record
from simharness.services.guest.workloads.client_class import IS_LEADER, STATUS, ClientClass
from simharness.services.guest.workloads.connection import Connection, NoResultError
from simharness.services.guest.workloads.no_recovery import after_faults, fail_to_recover
from simharness.services.guest.workloads.settings import WorkloadSettings
from simharness.services.guest.workloads.status import Status, checked_statuses
from simharness.services.guest.workloads.status_rules import Rule, StatusRules, Violation, lost_group
from simharness.services.guest.workloads.verdicts import checked_judgement, error_of_rule, fail, is_violation
from simharness.services.shared.world_requests import GetUptime, Uptime
from simharness.simulator.checks.histories.operations import Operation
from simharness.simulator.disk.corruption import FILE_CORRUPTED
from simharness.simulator.hosts.external import STATUS_EVENT
from simharness.support.run_context.checker_results import mark_read

_PRESET_SECONDS: Final = 2
"""How long the warm-up waits for a preset's status. The clients already work by then."""


class _LeaderClaims:
    """Records each change of one group's leader as a `LeaderNamed` event, for the nemesis and the report.

    A leader that is isolated or paused may still claim its role after the others have elected a new one.
    So the leader is the member whose claim is the newest.
    """

    def __init__(self, group: str) -> None:
        self._group_field = {"group": group} if group else {}
        self._claimants: list[str] = []
        """The members whose latest answer was yes, in the order in which they began to say so."""
        self._leader: str | None = None

    def add_answer(self, member: str, *, is_leader: bool) -> None:
        """Take a member's answer. It stands until that member answers again."""
        if not is_leader:
            self._claimants = [claimant for claimant in self._claimants if claimant != member]
            if member == self._leader:
                self._name(None)
            return
        if member not in self._claimants:
            self._claimants.append(member)
        if member == self._claimants[-1] and member != self._leader:
            self._name(member)

    def _name(self, leader: str | None) -> None:
        self._leader = leader
        record(LEADER_NAMED, leader=leader, **self._group_field)


class MemberPolls:
    """The polls of one run. Call `warm_up`, then `polls` repeatedly, and in the end `check_end`.

    Args:
        client: The user's class.
        preset: The operator class of the members' preset, if they have one.
        settings: The options of the workload.
        connect: Returns a new connection to a member.
    """

    def __init__(
        self,
        client: ClientClass,
        preset: ClientClass | None,
        settings: WorkloadSettings,
        connect: Callable[[ClientClass, str], Connection],
    ) -> None:
        self._settings = settings
        source = client if preset is None or client.mentions(STATUS.name) else preset
        self._is_from_preset = source is preset
        self._status_connections = [connect(source, member) for member in settings.members if source.has(STATUS)]
        self._role_connections = [connect(client, member) for member in settings.members if client.has(IS_LEADER)]
        self._rules = StatusRules(_may_fall, has_one_member=len(settings.members) == 1)
        self._polls: list[Operation] = []
        """The `id` of a poll is its index."""
        self._latest: dict[str, list[Operation]] = {}
        """The latest polls of each member whose latest attempt got an answer."""
        self._first: dict[str, list[Operation]] = {}
        """The same after the warm-up."""
        self._claims: dict[str, _LeaderClaims] = {}
        self._names = {socket.gethostbyname(peer): peer for peer in settings.peers} if source.has(STATUS) else {}
        self._agree = True
        self._has_failed = False
        self._judged_own_rules: list[str] = []
        self._lock = threading.Lock()

    @property
    def names_leader(self) -> bool:
        """Whether the members say who leads."""
        return bool(self._role_connections or self._claims)

    @property
    def polls(self) -> list[Callable[[], None]]:
        """A function for each connection, which asks once. They may run in different threads, and raise `NoResultError`."""
        polls = [partial(self._poll_status, connection) for connection in self._status_connections]
        return [*polls, *[partial(self._ask_role, connection) for connection in self._role_connections]]

    @property
    def judged_rules(self) -> dict[str, bool]:
        """Whether each rule has had something to judge."""
        built_in = {rule.value: rule in self._rules.judged for rule in Rule}
        return built_in | {name: name in self._judged_own_rules for name in self._settings.rules}

    def warm_up(self) -> str:
        """Ask a healthy system, and return what is wrong with the client, if anything."""
        if self._is_from_preset:
            self._try_preset()
        elif errors := self._ask_until_answered(self._settings.recovery_seconds):
            member, error = next(iter(errors.items()))
            return f"{member} does not answer `status` even without faults. The last error: {error}"
        if self._settings.rules and not self._status_connections:
            return "`rules` would judge nothing, because there are no statuses. Give the client a method `status`"
        self._first = dict(self._latest)
        polls = self._latest_polls(self._settings.members)
        has_roles = any(poll.result.is_leader is not None for poll in polls)
        # Of a preset's several groups, only the client knows which one matters.
        if has_roles and not (self._is_from_preset and len({poll.result.group for poll in polls}) > 1):
            self._role_connections = []
        self._add_claims(polls)
        return self._try_is_leader()

    def _try_preset(self) -> None:
        """Do without a preset that reaches none of its servers, as if they need TLS or a password."""
        self._ask_until_answered(_PRESET_SECONDS)
        if not self._latest:
            self._status_connections = []

    def _ask_until_answered(self, seconds: float) -> dict[str, NoResultError]:
        """Return the last error of each member that has not answered in time."""
        errors: dict[str, NoResultError] = {}
        for pause in growing_pauses(seconds):
            errors = self._ask_each([each for each in self._status_connections if each.member not in self._latest])
            if not errors:
                break
            sleep(pause)
        return errors

    def _ask_each(self, connections: Sequence[Connection]) -> dict[str, NoResultError]:
        errors = {}
        for connection in connections:
            try:
                self._ask_status(connection)
            except NoResultError as error:
                errors[connection.member] = error
        return errors

    def _try_is_leader(self) -> str:
        for pause in growing_pauses(self._settings.recovery_seconds):
            errors = []
            for connection in self._role_connections:
                try:
                    self._ask_role(connection)
                except NoResultError as error:
                    errors.append(error)
            if not errors or len(errors) < len(self._role_connections):
                return ""
            sleep(pause)
        return f"no `is_leader` has succeeded even without faults. The last error: {errors[-1]}"

    def _ask_role(self, connection: Connection) -> None:
        is_leader = bool(connection.call(IS_LEADER))
        with self._lock:
            self._claims_of("").add_answer(connection.member, is_leader=is_leader)

    def _claims_of(self, group: str) -> _LeaderClaims:
        return self._claims.setdefault(group, _LeaderClaims(group))

    def _poll_status(self, connection: Connection) -> None:
        """Ask again at once if a restart may have broken the connection. The next writes could hide what the member has lost."""
        if connection.member in self._latest:
            with suppress(NoResultError):
                self._ask_status(connection)
                return
        self._ask_status(connection)

    def _ask_status(self, connection: Connection) -> None:
        member = connection.member
        start_ns = time.monotonic_ns()
        try:
            result = connection.call(STATUS)
        except NoResultError:
            with self._lock:
                self._latest.pop(member, None)
                self._note_agreement()
            raise
        method = f"{connection.client_class.name}.status"
        statuses = [self._with_host_name(status, method) for status in checked_statuses(result, method)]
        request: dict[str, Any] = {"client": "poll", "member": member, "call": STATUS.name}
        polls = [Operation(**request, result=status, start=start_ns, end=time.monotonic_ns()) for status in statuses]
        with self._lock:
            self._add(member, polls)

    def _with_host_name(self, status: Status, method: str) -> Status:
        host = re.sub(r":\d+$", "", status.follows or "")
        follows = self._names.get(host, host or None)
        if follows is not None and follows not in self._settings.peers:
            choices = ", ".join(self._settings.peers)
            raise TypeError(
                f"{method} returns `follows={status.follows!r}`; give None, or the name or address of {choices}"
            )
        return replace(status, follows=follows)

    def _add(self, member: str, polls: list[Operation]) -> None:
        self._latest[member] = polls
        for poll in polls:
            record(STATUS_EVENT, id=len(self._polls), member=member, status=msgspec.to_builtins(poll.result))
            self._polls.append(poll)
        self._add_claims(polls)
        for poll in polls:
            if (violation := self._rules.add(poll)) and not self._has_failed:
                self._fail(violation)
        self._note_agreement()

    def _add_claims(self, polls: Sequence[Operation]) -> None:
        for poll in polls:
            if poll.result.is_leader is not None and not self._role_connections:
                self._claims_of(poll.result.group).add_answer(str(poll.member), is_leader=poll.result.is_leader)

    def _note_agreement(self) -> None:
        agree = self._rules.disagreement(self._latest_polls(self._settings.members)) is None
        if agree != self._agree:
            self._agree = agree
            record(MEMBERS_AGREE, agree=agree)

    def _latest_polls(self, members: Collection[str]) -> list[Operation]:
        return [poll for member in members for poll in self._latest.get(member, ())]

    def check_end(self, members: Collection[str]) -> None:
        """Wait until these members agree on their leaders and have caught up. Then apply the user's rules.

        Raises:
            AssertionError: If a rule is broken.
            ServiceNotReadyError: If a member does not answer.
        """
        if connections := [connection for connection in self._status_connections if connection.member in members]:
            self._await_settling(connections, members)
        for name, rule in self._settings.rules.items():
            if connections and self._is_judged_by(name, rule(list(self._polls))):
                self._judged_own_rules.append(name)

    def _await_settling(self, connections: Sequence[Connection], members: Collection[str]) -> None:
        seconds = self._settings.recovery_seconds
        targets: dict[str, list[Operation]] = {}
        for _ in _attempts(seconds):
            errors = self._ask_each(connections)
            targets = self._latest | targets
            target_polls = [poll for member in members for poll in targets.get(member, ())]
            violation = self._rules.unsettled(self._latest_polls(members), target_polls)
            answers = {member: polls for member, polls in self._latest.items() if member in members}
            violation = violation or lost_group(self._first, answers)
            if not errors and violation is None:
                return
        when = after_faults(self._settings)
        for member, error in errors.items():
            fail_to_recover(f"{when}, {member} does not answer `status` ({error})", self._settings)
        assert violation is not None
        cited = self._ids_of(violation.polls)
        fail_to_recover(f"{when}, {violation.note}", self._settings, _error_of(violation), statuses=cited)

    def _is_judged_by(self, name: str, result: object) -> bool:
        """Raise unless the result of a user's rule passes or is vacuous. Return whether it passes."""
        judgement = checked_judgement(result, name)
        if judgement is None:
            return True
        if judgement.is_vacuous:
            mark_read(judgement)
            return False
        if is_violation(judgement):
            fail(judgement.note, error_of_rule(name), statuses=self._ids_of(judgement.operations))
        if not judgement:
            raise AssertionError(str(judgement))
        return True

    def _fail(self, violation: Violation) -> NoReturn:
        self._has_failed = True
        fail(violation.note, _error_of(violation), statuses=self._ids_of(violation.polls))

    def _ids_of(self, polls: Sequence[Operation]) -> list[int]:
        with suppress(ValueError):
            return [self._polls.index(poll) for poll in polls]
        raise ValueError("the judgement of a rule cites an operation that is not one of its polls")


def _error_of(violation: Violation) -> type[AssertionError]:
    # A loss of data breaks either rule, depending on whether a poll or a write comes next. It must shrink as one failure.
    is_loss = violation.rule in (Rule.REVISION, Rule.EQUAL_DATA)
    return error_of_rule("members keep their data" if is_loss else violation.rule)


def _attempts(seconds: float) -> Iterator[None]:
    """Yield at once, and then after growing pauses until the time is over."""
    yield
    for pause in growing_pauses(seconds):
        sleep(pause)
        yield


def _may_fall(field: str, earlier: Operation, later: Operation) -> bool:
    """Tell whether the member has lost, between two polls, the state that holds a field."""
    uptime: Uptime = call(GetUptime(str(later.member)), Uptime)
    elapsed_ns = time.monotonic_ns() - earlier.start
    if uptime.of_disk_ns <= elapsed_ns:
        return True
    is_corrupted = any(event["peer"] == later.member for event in fetch_events(FILE_CORRUPTED))
    return uptime.of_process_ns <= elapsed_ns and (field == "index" or is_corrupted)
