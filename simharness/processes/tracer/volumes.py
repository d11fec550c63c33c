"""The *volumes* of a machine: directories that it shares with other peers.

A volume behaves like a network file system that is mounted with `sync` and has no client cache. A
change is durable and visible to all peers when its call returns, so a power cut loses nothing. The
server never fails, and the simulated network does not affect it.

All volumes of a run are stored on one `PeerDisk`, the *volume disk*, each under its guest path. That
disk belongs to no machine, but it is pooled and saved in snapshots like any other. The peers use the
same real files, so the kernel makes their locks conflict. It would also share their pipes, sockets,
memory maps and inotify events, which real machines cannot do, so the handlers refuse those.
"""

import errno
from collections.abc import Sequence
from typing import Final

from simharness.processes.containment.write_access import EscapeError
from simharness.processes.disk.disk_calls import ProgramDisk
from simharness.processes.net.errors import failure
from simharness.processes.tracer.shared.peer_disk import PeerDisk
from simharness.processes.tracer.shared.protocol import HOME, Boot

LOCK_POLL_NS: Final = 100_000_000
"""How often a waiting thread retries a lock on a volume. Nothing tells its machine when another peer unlocks."""


class Volumes:
    """The volumes that one machine has mounted. An argument `real` is a path on the real machine.

    Args:
        start: The request that started the machine.
        disk: The volume disk of the run.
    """

    def __init__(self, start: Boot, disk: PeerDisk) -> None:
        self.disk = disk
        self.root = str(disk.files)
        self._start = start
        self._calls = ProgramDisk(disk.files, disk.scratch, start.directory or HOME)

    def volume_of(self, real: str) -> str:
        """Return the guest path of the volume that has a file, or an empty string."""
        return next((path for path in self._start.volumes if f"{real}/".startswith(f"{self.root}{path}/")), "")

    def begin_change(self, own_calls: ProgramDisk) -> ProgramDisk:
        """Return the object that takes the next change of a volume. It injects the faults of the peer's own disk."""
        self._calls.before_change = own_calls.before_change
        self._calls.log.restart()  # all earlier changes are durable
        return self._calls

    def check_not_in_setup(self, call: str, real: str) -> None:
        """Refuse a change by `setup`, whose cached result is only the peer's own disk."""
        if self._start.is_setup:
            objection = f"the volume {self.volume_of(real)} starts empty in each run, so `setup` cannot write to it. "
            raise EscapeError(call, objection + "Fill it from a command, or in `prepare`")

    def check_not_mount_point(self, guest_paths: Sequence[str]) -> None:
        """Raise EBUSY if removing or renaming these paths would take a volume with them."""
        for path in guest_paths:
            if any(f"{volume}/".startswith(f"{path}/") for volume in self._start.volumes):
                raise failure(errno.EBUSY)
