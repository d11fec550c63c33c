"""The context manager of `world.faults`.

A block injects nothing itself. It records when it begins and ends, and the search places faults in between.
"""

import asyncio
from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import Any, Final

from simharness.processes.guest.stall_gate import STALL_GATE
from simharness.processes.guest.unmocked import sleep
from simharness.processes.shared.service_events import EVENTS_READ, FAULTS_ENDED, WORKLOAD_ENDED
from simharness.services.guest.leader_watch import LeaderWatch
from simharness.services.guest.peer_channel import call, record
from simharness.services.shared.world_requests import GetFaultTimeLeft
from simharness.support.units import NS_PER_S

_RECOVERY_SECONDS: Final = 6
"""How long a block stays open after a fault, to test the recovery. Many clients wait five seconds to
reconnect. A run needs this time even if no second fault follows: an error in the reconnect would
otherwise come after the end of a short test."""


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
        open_block: Records `FaultsBegan`. It takes `fields` as keyword arguments.
        wait_for_services: Returns once the faults are over and all services are ready.
        linger_seconds: As for `World.faults`.
        fields: The options of the block, as fields of `FaultsBegan`.
        leader_watch: Asks the block's function `leader`, if it has one.
    """

    def __init__(
        self,
        open_block: Callable[..., None],
        wait_for_services: Callable[[], None],
        linger_seconds: float,
        fields: Mapping[str, Any],
        leader_watch: LeaderWatch | None,
    ) -> None:
        self._open_block = open_block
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

    def __enter__(self) -> None:
        if self._leader_watch is not None:
            self._leader_watch.ask_first()
        self._open()

    def _open(self) -> None:
        for kind in self._fields.get("events") or ():
            record(EVENTS_READ, of=kind)  # a misspelt event must not give a Pass without plans
        self._open_block(**self._fields)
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
