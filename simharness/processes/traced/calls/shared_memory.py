"""Shared memory of System V (`sysvipc(7)`). Its keys belong to one machine, and no segment can outlive the tracer."""

import errno
import struct
from typing import Final, NamedTuple

from simharness.processes.net.errors import failure
from simharness.processes.traced.calls.handler import Int, Outcome, handles
from simharness.processes.traced.instructions import USER_ID
from simharness.processes.traced.ptrace import system_call
from simharness.processes.traced.threads import Thread

_CREATE, _EXCLUSIVE, _HUGE_PAGES = 0o1000, 0o2000, 0o4000
_REMOVE, _STATUS = 0, 2
_STATUS_LAYOUT: Final = struct.Struct("=i5I24xQ32xQ16x")
"""`struct shmid_ds`: the key, four owners, the mode, the size, and the number of attachments."""


class Segment(NamedTuple):
    """A segment, and the address at which the tracer has attached it."""

    key: int
    size: int
    real_id: int
    address: int


class SharedMemory:
    """The segments of one machine, by the ids that guests know."""

    def __init__(self, first_id: int) -> None:
        self.segments: dict[int, Segment] = {}
        self._last_id = first_id

    def create(self, key: int, size: int) -> int:
        """Return the id of a new segment."""
        real_id = system_call("shmget", 0, size, _CREATE | 0o600)
        try:
            address = system_call("shmat", real_id)
        finally:
            # Linux lets guests attach a removed segment, and frees it with its last user, even after a crash.
            system_call("shmctl", real_id, _REMOVE)
        self._last_id += 1
        self.segments[self._last_id] = Segment(key, size, real_id, address)
        return self._last_id

    def segment(self, number: int) -> Segment:
        """Return a segment, or raise EINVAL."""
        if number not in self.segments:
            raise failure(errno.EINVAL)
        return self.segments[number]

    def remove(self, number: int) -> None:
        """Remove a segment. It stays in the guests that have attached it."""
        system_call("shmdt", self.segments.pop(number).address)

    def close(self) -> None:
        """Remove all segments."""
        for number in list(self.segments):
            self.remove(number)


@handles("shmget")
def _shmget(thread: Thread, key: Int, size: int, flags: Int) -> Outcome:
    memory = thread.machine.shared_memory
    for number, segment in memory.segments.items():
        if key and segment.key == key:
            is_refused = flags & _CREATE and flags & _EXCLUSIVE
            return -errno.EEXIST if is_refused else -errno.EINVAL if size > segment.size else number
    if key and not flags & _CREATE:
        return -errno.ENOENT
    return -errno.ENOMEM if flags & _HUGE_PAGES else memory.create(key, size)


@handles("shmat")
def _shmat(thread: Thread, number: Int) -> Outcome:
    thread.process.shared_maps = None
    return thread.run(thread.machine.shared_memory.segment(number).real_id)


@handles("shmctl")
def _shmctl(thread: Thread, number: Int, command: Int, address: int) -> Outcome:
    memory = thread.machine.shared_memory
    segment = memory.segment(number)
    if command == _REMOVE:
        memory.remove(number)
    elif command & 0xFF != _STATUS:
        raise failure(errno.EPERM)
    elif result := thread.run(segment.real_id):
        return result
    else:
        attached = _STATUS_LAYOUT.unpack(thread.read(address, _STATUS_LAYOUT.size))[-1] - 1  # without the tracer
        thread.write(address, _STATUS_LAYOUT.pack(segment.key, *[USER_ID] * 4, 0o600, segment.size, attached))
    return 0
