"""The machines and disks of a snapshot, and the order in which their parts are frozen and copied."""

import select
import signal
from collections.abc import Collection, Iterable
from contextlib import suppress

from simharness.processes.tracer.machine import ExecutableMachine
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.shared.peer_disk import PeerDisk
from simharness.processes.tracer.snapshots.frozen_processes import FrozenProcess
from simharness.processes.tracer.snapshots.resources import SavedResources


class FrozenMachines:
    """Reads the state of machines and disks. That changes nothing, so a run can go on after an error.

    Raises:
        CannotCopyError: If a copy would differ.
    """

    def __init__(self, machines: Collection[ExecutableMachine], disks: Iterable[PeerDisk], directory: str) -> None:
        self._processes = [FrozenProcess(process) for machine in machines for process in machine.processes.alive]
        self._resources = SavedResources(machines, disks, directory)

    def park(self) -> None:
        """Turn the processes into originals. They never run again."""
        for process in self._processes:
            process.take_over()
        self._resources.release()
        for process in self._processes:
            process.park()

    def copy(self) -> None:
        """In a new branch: restore the disks, and let the objects of the tracer stand for new copies of the processes."""
        for process in self._processes:
            process.fork()
        self._resources.restore()
        for process in self._processes:
            process.finish_copy()

    def discard(self) -> None:
        """Close what this process holds for the copies."""
        self._resources.close()

    def kill_originals(self) -> None:
        """Kill the originals, and wait until they have ended."""
        pidfds = [frozen.process.pidfd for frozen in self._processes]
        for pidfd in pidfds:
            with suppress(ProcessLookupError):
                system_call("pidfd_send_signal", pidfd, signal.SIGKILL)
        for pidfd in pidfds:
            poll = select.poll()
            poll.register(pidfd, select.POLLIN)
            poll.poll()
