"""All that frozen machines have apart from processes and threads: disks, open files, working directories and shared memory.

Virtual sockets, timers and semaphores of System V are objects of the tracer, so its `fork` copies them.
"""

import os
from collections.abc import Iterable
from contextlib import ExitStack
from typing import TYPE_CHECKING

from simharness.processes.tracer.shared.peer_disk import PeerDisk
from simharness.processes.tracer.snapshots.contents import Store
from simharness.processes.tracer.snapshots.descriptions import Rebuild
from simharness.processes.tracer.snapshots.disks import SavedDisk
from simharness.processes.tracer.snapshots.guest_calls import CannotCopyError
from simharness.processes.tracer.snapshots.mappings import SavedMappings
from simharness.processes.tracer.snapshots.open_files import SavedFiles, check_before_reading, own_descriptors

if TYPE_CHECKING:
    from simharness.processes.tracer.machine import ExecutableMachine


class SavedResources:
    """Saves the resources of machines. That changes nothing that a guest can see, so the run can still go on after `close`.

    It copies the disks, so other reasons to refuse a snapshot should be checked first.

    Args:
        machines: The machines. All their threads are stopped.
        disks: Further disks, such as those of machines that are down.
        directory: The real directory of the tracer.

    Raises:
        CannotCopyError: If something cannot be copied exactly.
    """

    def __init__(self, machines: Iterable["ExecutableMachine"], disks: Iterable[PeerDisk], directory: str) -> None:
        machines, own = list(machines), own_descriptors()
        self._store = Store(directory)
        self._originals = ExitStack()
        """Closes the tracer's descriptors of the original files."""
        self._machines: dict[PeerDisk, tuple[SavedFiles, SavedMappings]] = {}
        try:
            for machine in machines:
                check_before_reading(machine)
            self._disks = {disk: SavedDisk(disk) for disk in (*[machine.disk for machine in machines], *disks)}
            for machine in machines:
                files = SavedFiles(machine, self._disks[machine.disk], own, self._originals)
                self._machines[machine.disk] = files, SavedMappings(machine, self._disks[machine.disk], files)
            for disk in self._disks.values():
                disk.save_contents(self._store)
        except BaseException as error:
            self.close()
            if isinstance(error, OSError):  # such as a full disk, or a sandbox that denies `kcmp`
                raise CannotCopyError(f"the files cannot be saved: {os.strerror(error.errno or 0)}") from error
            raise

    def release(self) -> None:
        """Take all files, locks and shared memory from the originals, which can never run again. It uses `call_in`.

        Some state can only be read by destroying it. So this must come before the tracer forks for a branch.
        """
        for files, mappings in self._machines.values():
            files.release(self._store)
            mappings.release(self._store)
        for disk in self._disks.values():
            disk.disk.calls.log.note_result()  # it looks at the present inode numbers
        self._originals.close()

    def restore(self) -> None:
        """Reset the disks, and give the copies their files and shared memory. It uses `call_in`, and runs once in a branch.

        Each `Process` must already stand for its copy, and have a main thread.

        Raises:
            CannotCopyError: If an earlier branch has spoiled the snapshot.
        """
        for disk, saved in self._disks.items():
            with ExitStack() as temporary:
                rebuild = Rebuild(disk, saved.restore(), temporary)
                if disk in self._machines:
                    files, mappings = self._machines[disk]
                    files.create(rebuild)
                    files.install(mappings.create(rebuild), mappings.install)
                    mappings.move_futexes()
                disk.renumber(rebuild.moved)

    def close(self) -> None:
        """Close this process's descriptors of what was saved. The contents go away with the last process that has them."""
        self._originals.close()
        self._store.close()
