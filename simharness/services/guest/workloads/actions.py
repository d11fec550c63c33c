"""Perform the operator actions that the nemesis asks for.

An action is a method of the client class or of the members' preset. Each runs in its own thread, so actions
overlap with each other and with faults. One more action, `replace_member`, consists of two methods.
"""

import threading
import time
from collections.abc import Callable
from typing import Final

from simharness.processes.guest.unmocked import sleep
from simharness.processes.shared.service_events import ACTION_BEGAN, ACTION_ENDED, ActionOutcome
from simharness.services.guest.peer_channel import call, record
from simharness.services.guest.workloads.calls import Call, Refused
from simharness.services.guest.workloads.client_class import ADD_MEMBER, REMOVE_MEMBER, ClientClass
from simharness.services.guest.workloads.connection import Connection, NoResultError
from simharness.services.guest.workloads.no_recovery import after_faults, fail_to_recover
from simharness.services.guest.workloads.settings import WorkloadSettings
from simharness.services.guest.workloads.verdicts import error_of_rule, fail
from simharness.services.shared.operator_faults import REPLACE_MEMBER, OperatorAction
from simharness.services.shared.world_requests import GetExitOnRemoval, GetFaultTimeLeft, ReplaceDisk
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import Mutation
from simharness.support.units import NS_PER_S

_RETRY_SECONDS: Final = 0.5
_MIN_MEMBERS_TO_REPLACE: Final = 3
"""The others must form a majority."""


class Actions:
    """The actions of one run. The client's methods take precedence over those of the preset.

    Args:
        client: The user's class.
        preset: The operator class of the members' preset, if they have one.
        settings: The options of the workload.
        connect: Returns a new connection to a member.
        inject: `World.inject`.
    """

    def __init__(
        self,
        client: ClientClass,
        preset: ClientClass | None,
        settings: WorkloadSettings,
        connect: Callable[[ClientClass, str], Connection],
        inject: Callable[[Mutation], None],
    ) -> None:
        self._settings = settings
        self._connect = connect
        self._inject = inject
        self._classes = dict.fromkeys(client.actions, client)
        """The class that performs each action."""
        if client.has(REMOVE_MEMBER):
            self._classes[REPLACE_MEMBER] = client
        if preset is not None:
            self._classes |= {name: preset for name in preset.actions if not client.mentions(name)}
            if preset.has(REMOVE_MEMBER) and not (
                client.mentions(REMOVE_MEMBER.name) or client.mentions(ADD_MEMBER.name)
            ):
                self._classes[REPLACE_MEMBER] = preset
        if len(settings.members) < _MIN_MEMBERS_TO_REPLACE or client.mentions(REPLACE_MEMBER):
            self._classes.pop(REPLACE_MEMBER, None)
        self._replacing = threading.Lock()

    @property
    def names(self) -> list[str]:
        """The actions that can be performed."""
        return list(self._classes)

    def perform(self, action: OperatorAction) -> bool:
        """Perform an action, record its outcome, and return whether it may have had an effect.

        Raises:
            ValueError: If the workload has no such action or member.
            AssertionError: If a member has exited with an error, although its removal was refused.
            ServiceNotReadyError: If a removed member cannot be added again.
        """
        if action.name not in self._classes or action.peer not in self._settings.members:
            offer = f"{', '.join(self.names) or 'no action'} at {', '.join(self._settings.members)}"
            raise ValueError(f"there is no action {action.name!r} at {action.peer}; the workload has {offer}")
        outcome = ActionOutcome.DONE
        reason = ""
        try:
            if action.name == REPLACE_MEMBER:
                self._replace(action.peer, (action.duration_ns or 0) / NS_PER_S)
            else:
                self._call(self._classes[action.name], action.peer, Call(action.name))
        except NoResultError as error:
            outcome = ActionOutcome.REFUSED if error.is_refused else ActionOutcome.UNKNOWN
            reason = str(error)
        fields = {"name": action.name, "peer": action.peer, "due_ns": action.at_ns}
        record(ACTION_ENDED, **fields, outcome=outcome.value, error=reason)
        return outcome is not ActionOutcome.REFUSED

    def _call(self, client_class: ClientClass, member: str, method: Call, *arguments: str) -> None:
        """Use a new instance, because the connection of an old one may date from before a restart."""
        connection = self._connect(client_class, member)
        try:
            connection.open()
            record(ACTION_BEGAN, peer=member)
            connection.call(method, *arguments)
        finally:
            connection.close()

    def _replace(self, member: str, seconds: float) -> None:
        """Remove a member, and add it again. Once the removal may have happened, only the end of the test stops that."""
        if not self._replacing.acquire(blocking=False):
            raise NoResultError(Refused("another member is being replaced"), is_refused=True)
        try:
            self._remove(member)
            sleep(seconds)
            rejoin_env = self._settings.rejoin_envs[member]
            if rejoin_env is not None:
                self._inject(PeerKill(peer=member))
                call(ReplaceDisk(member, dict(rejoin_env)))
            self._insist(ADD_MEMBER, member)
            if rejoin_env is not None:
                self._inject(PeerResurrect(peer=member))
        finally:
            self._replacing.release()

    def _remove(self, member: str) -> None:
        """Remove a member. If all others refuse, raise the last refusal."""
        is_refused = True
        for other in self._others(member):
            if (error := self._ask(other, REMOVE_MEMBER, member)) is None:
                return
            last_error = error
            is_refused &= error.is_refused
            if is_refused and (exit_error := call(GetExitOnRemoval(member), str)):
                note = f"{member} has exited, although {other} refused to remove it: {exit_error}"
                fail(note, error_of_rule("only_a_removed_member_exits"))
        if is_refused:
            raise last_error
        self._insist(REMOVE_MEMBER, member)

    def _insist(self, method: Call, member: str) -> None:
        """Call a method at the other members in turn, until it succeeds."""
        seconds = self._settings.recovery_seconds
        deadline = time.monotonic() + seconds  # the test's own faults leave no time
        while True:
            for other in self._others(member):
                if (error := self._ask(other, method, member)) is None:
                    return
            if time.monotonic() > deadline and not call(GetFaultTimeLeft(round(seconds * NS_PER_S)), int):
                note = f"`{method.name}({member!r})` has not succeeded {after_faults(self._settings, 'within')}"
                fail_to_recover(f"{note}. The last error: {error}", self._settings)
            sleep(_RETRY_SECONDS)

    def _others(self, member: str) -> list[str]:
        return [other for other in self._settings.members if other != member]

    def _ask(self, other: str, method: Call, member: str) -> NoResultError | None:
        try:
            self._call(self._classes[REPLACE_MEMBER], other, method, member)
        except NoResultError as error:
            return error
        return None
