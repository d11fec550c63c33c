"""Save inotify instances for a snapshot, and recreate them with the same watches.

Only watches for created, deleted and renamed files are supported. Saving a disk reads its files and
sets their times, so any other watch would report the snapshot itself. An instance with unread
events is refused too, because Linux offers no way to put an event back into the queue.
"""

import ctypes
import os
import re
from typing import Final, NamedTuple

from simharness.processes.tracer.abi.inotify import (
    IN_ACCESS,
    IN_ATTRIB,
    IN_CLOSE,
    IN_DELETE_SELF,
    IN_DONT_FOLLOW,
    IN_MODIFY,
    IN_OPEN,
)
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.snapshots.contents import Store
from simharness.processes.tracer.snapshots.descriptions import Description, FoundFile, Rebuild, queued
from simharness.processes.tracer.snapshots.disks import SavedDisk

LINK: Final = "anon_inode:inotify"
_WATCH: Final = re.compile(r"inotify wd:(\w+) ino:(\w+) sdev:(\w+) mask:(\w+)")
_CONTENT_EVENTS: Final = IN_ACCESS | IN_ATTRIB | IN_CLOSE | IN_MODIFY | IN_OPEN
_MINORS_PER_MAJOR: Final = 1 << 20
"""fdinfo shows device numbers in the kernel's internal encoding, which differs from `stat`."""
_MIN_KERNEL_VERSION: Final = [5, 19]
"""Older versions of Linux omit IN_ONESHOT from a watch's mask."""


class _Watch(NamedTuple):
    """One watch, as listed in `/proc/PID/fdinfo`."""

    number: int
    inode: int
    device: int
    mask: int


def _parse_watches(fdinfo: str) -> list[_Watch]:
    watches = []
    for fields in _WATCH.findall(fdinfo):
        number, inode, kernel_device, mask = (int(field, 16) for field in fields)
        major, minor = divmod(kernel_device, _MINORS_PER_MAJOR)
        watches.append(_Watch(number, inode, os.makedev(major, minor), mask))
    return watches


def watches_only_names(fdinfo: str) -> bool:
    """Return whether an instance reports only created, deleted and renamed files."""
    return not any(watch.mask & _CONTENT_EVENTS for watch in _parse_watches(fdinfo))


class Inotify(Description):
    """A saved inotify instance. After `create`, call `add_watches` to complete the copy."""

    can_become_ready = False

    def __init__(self, found: FoundFile, disk: SavedDisk) -> None:
        super().__init__(found)
        kernel_version = [int(part) for part in re.findall(r"\d+", os.uname().release)]
        if kernel_version < _MIN_KERNEL_VERSION:
            self.refuse("uses inotify on Linux before 5.19")
        if queued(self.descriptor):
            self.refuse("has unread inotify events")
        paths = {entry.key: path for path, entry in disk.entries.items()}
        self._watches: dict[int, tuple[str, int]] = {}
        """The path and event mask for each watch number."""
        for watch in _parse_watches(self.info):
            path = paths.get((watch.device, watch.inode))
            if path is None or not os.access(path, os.R_OK):
                self.refuse("watches a real, deleted or unreadable file with inotify")
            self._watches[watch.number] = path, watch.mask

    def _add_watch(self, path: str, mask: int) -> int:
        text = ctypes.create_string_buffer(os.fsencode(path))
        return system_call("inotify_add_watch", self.descriptor, ctypes.addressof(text), mask | IN_DONT_FOLLOW)

    def _skip_number(self) -> int:
        """Use up the next watch number, and return it. Linux does not reuse the number of a removed watch."""
        number = self._add_watch(os.devnull, IN_DELETE_SELF)
        system_call("inotify_rm_watch", self.descriptor, number)
        # Discard the IN_IGNORED event that the removal has queued.
        os.read(self.descriptor, queued(self.descriptor))
        return number

    def release(self, store: Store) -> None:  # noqa: ARG002  # it has no content
        """Find out the next watch number."""
        self._next_number = self._skip_number()

    def create(self, rebuild: Rebuild) -> int:
        """Make an instance without watches."""
        return rebuild.hold(system_call("inotify_init1"))

    def add_watches(self) -> None:
        """Add the watches under their old numbers.

        Call this after all other files are rebuilt, or the watches would report that work.
        """
        for number in range(1, self._next_number):
            if number in self._watches:
                self._add_watch(*self._watches[number])
            else:
                self._skip_number()
