"""Saves `inotify` instances, and makes new ones with the same watches.

Saving a disk reads and touches its files, but changes no name. Only watches of names are copied, because others would
report the snapshot itself. Linux cannot queue a given event, so an instance with unread events is refused too.
"""

import ctypes
import os
import re
from typing import Final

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
_MINORS: Final = 1 << 20
"""The kernel's own device numbers, unlike those of `stat`, have this many minor numbers per major one."""
_SHOWS_FLAGS: Final = [5, 19]
"""Older versions of Linux omit IN_ONESHOT from a watch's mask."""


def _watches_in(info: str) -> list[list[int]]:
    return [[int(field, 16) for field in watch] for watch in _WATCH.findall(info)]


def watches_only_names(info: str) -> bool:
    """Tell from its `/proc/PID/fdinfo` whether an instance reports only created, deleted and renamed files."""
    return not any(mask & _CONTENT_EVENTS for *_, mask in _watches_in(info))


class Inotify(Description):
    """An `inotify` instance."""

    can_become_ready = False

    def __init__(self, found: FoundFile, disk: SavedDisk) -> None:
        super().__init__(found)
        if [int(part) for part in re.findall(r"\d+", os.uname().release)] < _SHOWS_FLAGS:
            self.refuse("uses inotify on Linux before 5.19")
        if queued(self.descriptor):
            self.refuse("has unread inotify events")
        paths = {entry.key: path for path, entry in disk.entries.items()}
        self._watches: dict[int, tuple[str, int]] = {}
        for number, inode, device, mask in _watches_in(self.info):
            path = paths.get((os.makedev(*divmod(device, _MINORS)), inode))
            if path is None or not os.access(path, os.R_OK):
                self.refuse("watches a real, deleted or unreadable file with inotify")
            self._watches[number] = path, mask

    def _add_watch(self, path: str, mask: int) -> int:
        text = ctypes.create_string_buffer(os.fsencode(path))
        return system_call("inotify_add_watch", self.descriptor, ctypes.addressof(text), mask | IN_DONT_FOLLOW)

    def _skip_number(self) -> int:
        """Use up the next watch number, and return it. Linux does not reuse the number of a removed watch."""
        number = self._add_watch(os.devnull, IN_DELETE_SELF)
        system_call("inotify_rm_watch", self.descriptor, number)
        os.read(self.descriptor, queued(self.descriptor))
        return number

    def release(self, store: Store) -> None:  # noqa: ARG002  # it has no content
        """Find out the next watch number."""
        self._next_number = self._skip_number()

    def create(self, rebuild: Rebuild) -> int:
        """Make an instance without watches."""
        return rebuild.hold(system_call("inotify_init1"))

    def add_watches(self) -> None:
        """Add the watches under their old numbers. Copying other files changes names, so this comes last."""
        for number in range(1, self._next_number):
            if number in self._watches:
                self._add_watch(*self._watches[number])
            else:
                self._skip_number()
