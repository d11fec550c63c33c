"""Reuse the directories that store peers' files, because resetting a disk is faster than copying its image.

The tracer forks itself for snapshots, so several processes may know the same disk. Exactly one of
them *owns* the disk, and only the owner may reuse or delete it.
"""

from pathlib import Path
from typing import Final

from simharness.processes.tracer.shared import peer_disk
from simharness.processes.tracer.shared.peer_disk import PeerDisk
from simharness.processes.tracer.shared.protocol import Image

_MAX_SPARE_DISKS: Final = 16


class DiskPool:
    """The disks that this process owns. A disk is in use from `acquire` to `release`, and a spare afterwards."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._owned_disks: list[PeerDisk] = []
        self._spare_disks: list[PeerDisk] = []
        """The owned disks that are not in use, in the order of their release."""
        self.disks_made = 0
        """The number in the name of the newest directory."""

    def acquire(self, image: Image) -> PeerDisk:
        """Return a disk with the contents of `image`, reusing a spare if possible."""
        disk = next((disk for disk in self._spare_disks if disk.image == image), None)
        if disk is None:
            self.disks_made += 1
            # Branches share the directory but not the counter, so a name may be taken.
            while (root := self._directory / f"{self.disks_made:04x}").exists():
                self.disks_made += 1
            disk = PeerDisk(root, image)
            self._owned_disks.append(disk)
        else:
            self._spare_disks.remove(disk)
        disk.restore()
        return disk

    def release(self, disk: PeerDisk | None) -> None:
        """Make a disk a spare, if this process owns it."""
        if disk is not None and disk in self._owned_disks:
            self._spare_disks.append(disk)
        if len(self._spare_disks) > _MAX_SPARE_DISKS:
            self._remove_spare(self._spare_disks[0])

    def _remove_spare(self, disk: PeerDisk) -> None:
        self._spare_disks.remove(disk)
        self._owned_disks.remove(disk)
        peer_disk.remove(str(disk.root))

    def remove_editable_spares(self) -> None:
        """Keep only the spares that hold the result of a `setup` step, because no edit changes those images."""
        for disk in [disk for disk in self._spare_disks if not disk.image.attributes]:
            self._remove_spare(disk)

    def disown(self, disks: list[PeerDisk]) -> None:
        """Leave these disks, which must be in use, to another process."""
        self._owned_disks = [disk for disk in self._owned_disks if disk not in disks]

    def disown_all(self) -> list[PeerDisk]:
        """Empty the pool after a fork, without deleting anything. Return the disks that it owned."""
        disks = self._owned_disks
        self._owned_disks = []
        self._spare_disks = []
        return disks

    def close(self) -> None:
        """Delete all owned disks."""
        for disk in self._owned_disks:
            peer_disk.remove(str(disk.root))
