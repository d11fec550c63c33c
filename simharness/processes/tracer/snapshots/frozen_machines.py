"""Take a snapshot of all machines and disks, and make copies from it.

This is the entry point that `tracer.py` uses. It interleaves the work on processes
(`frozen_processes.py`) with the work on their files and shared memory (`resources.py`). The frozen
processes are the *originals*. A *branch* is a fork of the tracer that runs copies of them.
"""

import select
import signal
from collections.abc import Collection, Iterable
from contextlib import suppress

from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.shared.peer_disk import PeerDisk
from simharness.processes.tracer.snapshots.frozen_processes import FrozenProcess
from simharness.processes.tracer.snapshots.resources import SavedResources


class FrozenMachines:
    """A snapshot of machines and disks.

    The constructor changes nothing that the programs can see, so the run can continue if it fails.
    `park` commits to the snapshot. After that, each branch calls `copy` once, and the process that
    holds the snapshot finally calls `kill_originals`.

    Raises:
        CannotCopyError: If the state cannot be copied exactly.
    """

    def __init__(self, machines: Collection[Machine], disks: Iterable[PeerDisk], directory: str) -> None:
        self._processes = [
            FrozenProcess(machine, process) for machine in machines for process in machine.processes.alive
        ]
        self._resources = SavedResources(machines, disks, directory)

    def park(self) -> None:
        """Save the remaining state, and leave the processes stopped. They can never run again."""
        for process in self._processes:
            process.take_over()
        self._resources.release()
        for process in self._processes:
            process.park()

    def copy(self) -> None:
        """Restore the disks, copy the processes, and point the tracer's objects at the copies."""
        for process in self._processes:
            process.fork()
        self._resources.restore()
        for process in self._processes:
            process.finish_copy()

    def discard(self) -> None:
        """Close this process's descriptors of the saved data. Forked processes keep theirs."""
        self._resources.close()

    def kill_originals(self) -> None:
        """Kill the originals, and wait until they have ended."""
        pidfds = [frozen.process.pidfd for frozen in self._processes]
        for pidfd in pidfds:
            with suppress(ProcessLookupError):
                system_call("pidfd_send_signal", pidfd, signal.SIGKILL)
        # A pidfd becomes readable when its process exits.
        for pidfd in pidfds:
            poll = select.poll()
            poll.register(pidfd, select.POLLIN)
            poll.poll()
