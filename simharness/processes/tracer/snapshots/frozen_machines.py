"""Take a snapshot of all machines and disks, and make copies from it.

This is the entry point that `tracer.py` uses. It runs `frozen_processes.py`, `disks.py`, `open_files.py`
and `mappings.py` in the right order. The frozen processes are the *originals*. A *branch* is a fork of
the tracer that runs copies of them. Simulated sockets, timers and System V semaphores need no saving:
they are Python objects, so forking the tracer copies them.
"""

import os
import select
import signal
from collections.abc import Collection, Iterable
from contextlib import ExitStack, suppress

from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.shared.peer_disk import PeerDisk
from simharness.processes.tracer.snapshots.contents import Store
from simharness.processes.tracer.snapshots.descriptions import Rebuild
from simharness.processes.tracer.snapshots.disks import SavedDisk
from simharness.processes.tracer.snapshots.frozen_processes import FrozenProcess
from simharness.processes.tracer.snapshots.guest_calls import CannotCopyError
from simharness.processes.tracer.snapshots.mappings import SavedMappings
from simharness.processes.tracer.snapshots.open_files import SavedFiles, check_before_reading, own_descriptors


class FrozenMachines:
    """A snapshot of machines and disks.

    The constructor changes nothing that the programs can see, so the run can continue if it fails.
    `park` commits to the snapshot. After that, each branch calls `copy` once, and the process that
    holds the snapshot finally calls `kill_originals`.

    Args:
        machines: The machines. All their threads are stopped.
        disks: Further disks, such as the volume disk and those of machines that are down.
        directory: Where to create the temporary file for the saved contents.

    Raises:
        CannotCopyError: If the state cannot be copied exactly.
    """

    def __init__(self, machines: Collection[Machine], disks: Iterable[PeerDisk], directory: str) -> None:
        self._processes = [
            FrozenProcess(machine, process) for machine in machines for process in machine.processes.alive
        ]
        # Saving the files copies the disks, so the cheaper reasons to refuse a snapshot come first.
        tracer_links = own_descriptors()
        self._store = Store(directory)
        self._originals = ExitStack()
        """Closes the tracer's descriptors of the original files."""
        self._machines: dict[PeerDisk, tuple[SavedFiles, SavedMappings]] = {}
        try:
            for machine in machines:
                check_before_reading(machine)
            # Disks without a machine come first, because restoring a machine reopens its files on the volume disk.
            machine_disks = [machine.disk for machine in machines]
            all_disks = [disk for disk in disks if disk not in machine_disks] + machine_disks
            self._disks = {disk: SavedDisk(disk) for disk in all_disks}
            for machine in machines:
                files = SavedFiles(machine, self._disks[machine.disk], tracer_links, self._originals)
                self._machines[machine.disk] = files, SavedMappings(machine, self._disks[machine.disk], files)
            for disk in self._disks.values():
                disk.save_contents(self._store)
        except BaseException as error:
            self.discard()
            if isinstance(error, OSError):  # such as a full disk, or a sandbox that denies `kcmp`
                raise CannotCopyError(f"the files cannot be saved: {os.strerror(error.errno or 0)}") from error
            raise

    def park(self) -> None:
        """Save the remaining state, and leave the processes stopped. They can never run again."""
        for process in self._processes:
            process.take_over()
        # Some state can only be read by destroying it, so this must run before any branch is forked.
        for files, mappings in self._machines.values():
            files.release(self._store)
            mappings.release(self._store)
        for disk in self._disks.values():
            # The log looks files up by their current inode numbers, which `restore` may change.
            disk.disk.calls.log.note_result()
        self._originals.close()
        for process in self._processes:
            process.park()

    def copy(self) -> None:
        """Restore the disks, copy the processes, and point the tracer's objects at the copies.

        Raises:
            CannotCopyError: If an earlier branch has changed a mapped program or library.
        """
        for process in self._processes:
            process.fork()
        for disk, saved in self._disks.items():
            with ExitStack() as temporary:
                rebuild = Rebuild(disk, saved.restore(), temporary)
                if disk in self._machines:
                    files, mappings = self._machines[disk]
                    files.create(rebuild)
                    mapped_files = mappings.create(rebuild)
                    files.install(mapped_files, mappings.install)
                    mappings.move_futexes()
                disk.renumber(rebuild.moved)
        for process in self._processes:
            process.finish_copy()

    def discard(self) -> None:
        """Close this process's descriptors of the saved data. Forked processes keep theirs."""
        self._originals.close()
        self._store.close()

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
