"""Save and restore the disks, open files and shared memory of a snapshot's machines.

`FrozenMachines` calls this module, which runs `disks.py`, `open_files.py` and `mappings.py` in the
right order. The frozen processes are the *originals*, and a *branch* is a fork of the tracer that
runs copies of them. Simulated sockets, timers and System V semaphores need no saving: they are
Python objects, so forking the tracer copies them.
"""

import os
from collections.abc import Iterable
from contextlib import ExitStack

from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.shared.peer_disk import PeerDisk
from simharness.processes.tracer.snapshots.contents import Store
from simharness.processes.tracer.snapshots.descriptions import Rebuild
from simharness.processes.tracer.snapshots.disks import SavedDisk
from simharness.processes.tracer.snapshots.guest_calls import CannotCopyError
from simharness.processes.tracer.snapshots.mappings import SavedMappings
from simharness.processes.tracer.snapshots.open_files import SavedFiles, check_before_reading, own_descriptors


class SavedResources:
    """The saved resources of all machines.

    The constructor changes nothing that the programs can see, so the run can continue after an
    error or `close`. It copies the disks, so check cheaper reasons to refuse a snapshot first.
    `release` commits to the snapshot, and each branch then calls `restore` once.

    Args:
        machines: The machines. All their threads are stopped.
        disks: Further disks, such as the volume disk and those of machines that are down.
        directory: Where to create the temporary file for the saved contents.

    Raises:
        CannotCopyError: If something cannot be copied exactly.
    """

    def __init__(self, machines: Iterable[Machine], disks: Iterable[PeerDisk], directory: str) -> None:
        machines = list(machines)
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
            self.close()
            if isinstance(error, OSError):  # such as a full disk, or a sandbox that denies `kcmp`
                raise CannotCopyError(f"the files cannot be saved: {os.strerror(error.errno or 0)}") from error
            raise

    def release(self) -> None:
        """Take all files, locks and shared memory from the originals, which must accept `call_in`.

        Some state can only be read by destroying it, so this must run before any branch is forked.
        """
        for files, mappings in self._machines.values():
            files.release(self._store)
            mappings.release(self._store)
        for disk in self._disks.values():
            # The log looks files up by their current inode numbers, which `restore` may change.
            disk.disk.calls.log.note_result()
        self._originals.close()

    def restore(self) -> None:
        """Reset the disks, and give the copies their files and shared memory.

        Each `Process` must already refer to its copy, whose main thread must accept `call_in`.

        Raises:
            CannotCopyError: If an earlier branch has changed a mapped program or library.
        """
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

    def close(self) -> None:
        """Close this process's descriptors. The saved data lives on while a fork has it open."""
        self._originals.close()
        self._store.close()
