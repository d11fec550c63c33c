"""Decide how long a sync of a real process takes. Programs and executables share this rule."""

from collections.abc import Callable
from typing import Final

from simharness.processes.faults.delays import PROGRAM_SYNC_DELAYED, SlowDisk
from simharness.processes.shared.process_protocol import TurnStart

SYNC_NS: Final = 100_000
"""The time of a sync without a fault, as on an SSD."""


class SyncTimes:
    """Follows the `SlowDisk` faults of one process, and passes each delayed sync to `record` as an event.

    Call `begin_turn` at the start of each turn.
    """

    def __init__(self, record: Callable[..., None]) -> None:
        self._record = record
        self._active_faults: list[SlowDisk] = []

    @property
    def delay_ns(self) -> int:
        """What faults add to a sync that begins in this turn. Of overlapping faults, the slowest counts."""
        return max([fault.delay_ns for fault in self._active_faults], default=0)

    def begin_turn(self, turn: TurnStart) -> None:
        """Add the faults that have begun, and drop those that have ended."""
        if self._active_faults or turn.faults:
            faults = [fault for fault in (*self._active_faults, *turn.faults) if isinstance(fault, SlowDisk)]
            self._active_faults = [fault for fault in faults if turn.now_ns < fault.at_ns + fault.duration_ns]

    def begin_sync(self) -> int:
        """Return the duration of a sync that begins now."""
        if self.delay_ns:
            self._record(PROGRAM_SYNC_DELAYED, delay_ns=self.delay_ns)
        return SYNC_NS + self.delay_ns
