"""The faults of one machine's disk: a loss of power during a change, and a full disk."""

from collections.abc import Callable

from simharness.model.disk import DiskFullError, PowerLostError
from simharness.model.mutations import DiskCrash, DiskFull


class DiskFaults:
    """Refuses changes of a disk, as `CrashableDisk.before_change` does.

    Args:
        read_now: Returns the virtual time.
        report: Is called with the name of the refused change and the reason.
    """

    def __init__(self, read_now: Callable[[], int], report: Callable[[str, str], object]) -> None:
        self._read_now, self._report = read_now, report
        self._crash: DiskCrash | None = None
        self._changes = 0
        self._full_until_ns = 0
        self.restart_ns = 0
        """When the peer restarts, if the last refusal has crashed it."""
        self.kept_ppm = 0
        """The share of unsynced bytes that the next loss of power keeps."""

    def add(self, fault: DiskCrash | DiskFull) -> None:
        """Begin a fault."""
        if isinstance(fault, DiskFull):
            self._full_until_ns = max(self._full_until_ns, fault.at_ns + fault.duration_ns)
        else:
            self._crash, self._changes = fault, 0

    def end_crash(self) -> int:
        """Let changes happen again, because the machine has lost its power. Return the share of unsynced bytes to keep."""
        kept_ppm, self.kept_ppm, self._crash = self.kept_ppm, 0, None
        return kept_ppm

    def before_change(self, change: str) -> None:
        """Check one change.

        Raises:
            PowerLostError: If the machine loses its power now.
            DiskFullError: If it is a write, and the disk is full.
        """
        now_ns, crash = self._read_now(), self._crash
        if crash is not None and now_ns < crash.at_ns + crash.duration_ns:
            self._changes += 1
            if self._changes >= crash.nth:  # also if the host catches the error and goes on
                self.restart_ns, self.kept_ppm = crash.at_ns + crash.duration_ns, crash.kept_ppm
                if self._changes == crash.nth:
                    self._report(change, "power_lost")
                raise PowerLostError
        if change == "write" and now_ns < self._full_until_ns:
            self.restart_ns = self._full_until_ns
            self._report(change, "full")
            raise DiskFullError
