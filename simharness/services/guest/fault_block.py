"""The context manager of `world.faults`, and its options.

A block injects nothing itself. It records when it begins and ends, and the search places faults in between.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from typing import Any, Final

from simharness.processes.guest.stall_gate import STALL_GATE
from simharness.processes.guest.unmocked import sleep
from simharness.processes.shared.service_events import EVENTS_READ, FAULTS_ENDED, WORKLOAD_ENDED
from simharness.services.guest.leader_watch import LeaderWatch
from simharness.services.guest.peer_channel import call, record
from simharness.services.shared.operator_faults import REPLACE_MEMBER, OperatorAction
from simharness.services.shared.service_fault import ServiceFault
from simharness.services.shared.world_requests import BLOCK_FAULTS, GetFaultTimeLeft
from simharness.simulator.scenario.fault_arguments import checked_classes, checked_outage_ms
from simharness.simulator.scenario.faults.disks import DiskCorruption
from simharness.simulator.scenario.mutations import Mutation
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown
from simharness.support.units import NS_PER_MS, NS_PER_S

_RECOVERY_SECONDS: Final = 6
"""How long a block stays open after a fault, to test the recovery. Many clients wait five seconds to
reconnect. A run needs this time even if no second fault follows: an error in the reconnect would
otherwise come after the end of a short test."""
_OUTAGE_MS: Final = 70_000
"""The default limit on outages. It exceeds the usual leases of up to a minute."""


def read_fault_options(
    arguments: Sequence[object], outage_seconds: object, max_corrupted: object, numbers: Mapping[str, Any]
) -> tuple[list[type[Mutation]], dict[str, Any]]:
    """Return the fault classes that `world.faults` was given, and its options as fields of `FaultsBegan`."""
    fields: dict[str, Any] = {}
    if numbers or not all(isinstance(argument, type) for argument in arguments):
        from simharness.services.guest.fault_options import block_fields  # noqa: PLC0415  # it is slow to import

        arguments, fields = block_fields(arguments, numbers)
    if outage_seconds is None:
        ranges = fields.get("ranges", {})
        other_lengths_ms = [ms for name in ("down_ms", "floor_ms", "stall_ms") for ms in ranges.get(name, ())]
        outage_ms = max([*ranges.get("duration_ms", [_OUTAGE_MS]), *other_lengths_ms])
    else:
        outage_ms = checked_outage_ms(outage_seconds, where="world.faults(outage_seconds)")
    fields["outage_ns"] = outage_ms * NS_PER_MS
    if max_corrupted is not None:
        if type(max_corrupted) is not int or max_corrupted < 1:
            raise ArgumentError(
                "world.faults(max_corrupted)", f"must be a positive integer, not {shown(max_corrupted)}"
            )
        fields["max_corrupted"] = max_corrupted
    return checked_classes(arguments, offered=BLOCK_FAULTS, own_base=ServiceFault, where="world.faults(kinds)"), fields


class BlockState(Enum):
    """The life cycle of a `FaultBlock`: unused, then open, then closed or failed."""

    UNUSED = auto()
    OPEN = auto()
    CLOSED = auto()
    FAILED = auto()
    """An `AssertionError` escaped from the block, so its faults may still be active."""


class FaultBlock:
    """The context manager that `World.faults` returns.

    Args:
        open_block: Records `FaultsBegan`. It takes the kinds, and `fields` as keyword arguments.
        kinds: The fault kinds that the test has named. Empty for the default kinds.
        default_kinds: Those of a block without a workload.
        wait_for_services: Returns once the faults are over and all services are ready.
        linger_seconds: As for `World.faults`.
        fields: The options of the block, as fields of `FaultsBegan`.
        leader_watch: Asks the block's function `leader`, if it has one.
    """

    def __init__(
        self,
        open_block: Callable[..., None],
        *,
        kinds: Sequence[str],
        default_kinds: Sequence[str],
        wait_for_services: Callable[[], None],
        linger_seconds: float,
        fields: Mapping[str, Any],
        leader_watch: LeaderWatch | None,
    ) -> None:
        self._open_block = open_block
        self._kinds = list(kinds or default_kinds)
        self._allows_actions = not kinds or OperatorAction.kind in kinds
        self._wait_for_services = wait_for_services
        self._linger_seconds = linger_seconds
        self._fields = dict(fields)
        self._leader_watch = leader_watch
        self.state = BlockState.UNUSED
        if leader_watch is not None:
            self.expect_named_leader()

    def expect_named_leader(self) -> None:
        """Tell the search that `LeaderNamed` events will name the leader, so that it need not guess."""
        self._fields["has_leader"] = True

    def expect_workload(self, fields: Mapping[str, object], actions: Sequence[str]) -> None:
        """Tell the search that a workload runs in this block, and which actions it offers. `fields` go into `FaultsBegan`."""
        if DiskCorruption.kind in self._kinds:  # with one member corrupted, the loss of another may be one too many
            actions = [name for name in actions if name != REPLACE_MEMBER]
        if not self._allows_actions:
            actions = []
        if actions and OperatorAction.kind not in self._kinds:
            self._kinds.append(OperatorAction.kind)
        self._fields |= {**fields, "actions": actions}

    def __enter__(self) -> None:
        if self._leader_watch is not None:
            self._leader_watch.ask_first()
        self._open()

    def _open(self) -> None:
        if OperatorAction.kind in self._kinds and not self._fields.get("actions"):
            rule = "OperatorAction needs a workload whose client or preset has actions; see `sim.workloads.action`"
            raise ArgumentError("world.faults(kinds)", rule)
        for kind in self._fields.get("events") or ():
            record(EVENTS_READ, of=kind)  # a misspelt event must not give a Pass without plans
        self._open_block(self._kinds, **self._fields)
        self.state = BlockState.OPEN
        if self._leader_watch is not None:
            self._leader_watch.start()

    def __exit__(self, _type: object, error: object, _traceback: object) -> None:
        record(WORKLOAD_ENDED)
        if self._leader_watch is not None:
            self._leader_watch.stop()
        if error is None and self._linger_seconds:
            sleep(self._linger_seconds)
            sleep(call(GetFaultTimeLeft(_RECOVERY_SECONDS * NS_PER_S), int) / NS_PER_S)
        STALL_GATE.is_open = False
        record(FAULTS_ENDED)
        if isinstance(error, AssertionError):  # the run ends now, so that its report shows nothing that came later
            self.state = BlockState.FAILED
            return
        # Wait even after other errors: the test may catch them, and then expects a healthy system.
        self.state = BlockState.CLOSED
        self._wait_for_services()
        if error is None and self._leader_watch is not None and self._leader_watch.mistake is not None:
            raise self._leader_watch.mistake

    async def __aenter__(self) -> None:
        if self._leader_watch is not None:
            self._leader_watch.loop = asyncio.get_running_loop()
            await asyncio.to_thread(self._leader_watch.ask_first)
        self._open()

    async def __aexit__(self, *error: object) -> None:
        await asyncio.to_thread(self.__exit__, *error)  # the tasks of the test run meanwhile
