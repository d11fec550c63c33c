"""Make the operations of a disk fail for a while."""

from collections.abc import Callable
from typing import NamedTuple

from simharness.simulator.disk.interface import DiskFullError, PowerLostError, SyncFailedError


class PlannedCrash(NamedTuple):
    """A loss of power just before the `nth` change from now, if that comes before `until_ns`."""

    nth: int
    until_ns: int
    kept_ppm: int


class DiskFaults:
    """The active faults of one disk. The engine installs `before_change` as the disk's hook.

    Args:
        read_now: Returns the virtual time.
        report: Called with the name of each refused operation and the reason.
    """

    def __init__(self, read_now: Callable[[], int], report: Callable[[str, str], object]) -> None:
        self._read_now = read_now
        self._report = report
        self._crash: PlannedCrash | None = None
        self._changes = 0  # disk operations since `_crash` began
        self._full_until_ns = self._syncs_fail_until_ns = 0
        self.restart_ns = 0
        """When the peer should restart if it crashes on the error that was raised last."""
        self.kept_ppm = 0
        """The fraction of unsynced bytes that survive the next power loss."""

    def crash(self, crash: PlannedCrash) -> None:
        """Plan a loss of power, in place of any earlier plan."""
        self._crash = crash
        self._changes = 0

    def refuse_writes(self, until_ns: int) -> None:
        """Treat the disk as full."""
        self._full_until_ns = max(self._full_until_ns, until_ns)

    def fail_syncs(self, until_ns: int) -> None:
        """Let each sync fail."""
        self._syncs_fail_until_ns = max(self._syncs_fail_until_ns, until_ns)

    def end_crash(self) -> int:
        """Clear any planned crash once the machine is off, and return the fraction of unsynced bytes to keep."""
        kept_ppm = self.kept_ppm
        self.kept_ppm = 0
        self._crash = None
        return kept_ppm

    def before_change(self, change: str) -> None:
        """Raise if a fault hits the operation `change`, which is the name of a `Disk` method.

        Raises:
            PowerLostError: If the machine loses its power now.
            DiskFullError: If it is a write, and the disk is full.
            SyncFailedError: If it is a sync, and syncs fail.
        """
        now_ns = self._read_now()
        crash = self._crash
        if crash is not None and now_ns < crash.until_ns:
            self._changes += 1
            if self._changes >= crash.nth:  # also if the host catches the error and continues
                self.restart_ns = crash.until_ns
                self.kept_ppm = crash.kept_ppm
                if self._changes == crash.nth:
                    self._report(change, "power_lost")
                raise PowerLostError(crash.kept_ppm)
        if change == "write" and now_ns < self._full_until_ns:
            self.restart_ns = self._full_until_ns
            self._report(change, "full")
            raise DiskFullError
        if change in {"sync", "sync_dir"} and now_ns < self._syncs_fail_until_ns:
            self.restart_ns = self._syncs_fail_until_ns
            self._report(change, "sync_failed")
            raise SyncFailedError
