"""An open file of a simulated kernel, and its readiness."""

import errno
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.net.multicast import MulticastGroups
from simharness.processes.net.socket_options import pair_of, set_option, value_of
from simharness.processes.net.tcp_options import SECOND

READABLE: Final = 0x001
URGENT: Final = 0x002
WRITABLE: Final = 0x004
FAILED: Final = 0x008
HUNG_UP: Final = 0x010
INVALID: Final = 0x020
ENDED: Final = 0x2000
"""Readiness flags of descriptors, with the values of EPOLLIN, EPOLLPRI, EPOLLOUT, EPOLLERR, EPOLLHUP, POLLNVAL, EPOLLRDHUP."""
_TIMEOUTS: Final = {"SO_RCVTIMEO": READABLE, "SO_SNDTIMEO": WRITABLE}


class OpenFile:
    """An open file. One or several descriptors refer to it."""

    def __init__(self) -> None:
        self.references = 0
        self.is_blocking = True
        self.options: dict[str, int | bytes] = {}
        """The socket options that the program has set, by name."""
        self.timeouts_ns: dict[int, int] = {}
        """How long a blocking call waits for `READABLE` or `WRITABLE` (SO_RCVTIMEO, SO_SNDTIMEO); 0 for no limit."""

    def set_option(self, name: str, value: int | bytes, groups: MulticastGroups) -> None:
        """Set a socket option. `groups` are those of the machine.

        Raises:
            OSError: If Linux refuses the value.
        """
        set_option(self, self.options, name, value, groups)
        if name in _TIMEOUTS:
            seconds, microseconds = pair_of(self.options, name)
            self.timeouts_ns[_TIMEOUTS[name]] = seconds * SECOND + microseconds * 1_000
        self.apply_options()

    def apply_options(self) -> None:
        """Let a change of `options` take effect."""

    def option(self, name: str) -> int | bytes:
        """Return the value of a socket option."""
        return value_of(self.options, name)

    def unread(self) -> int:
        """Return how many bytes the next read can return (FIONREAD)."""
        return 0

    def unsent(self) -> int:
        """Return how many written bytes are not acknowledged (SIOCOUTQ)."""
        return 0

    def progress(self) -> tuple[int, int] | None:
        """Return two numbers that change when data arrives, and when room is freed. None if the file does not count that."""
        return None

    def is_quiet(self) -> bool:
        """Tell quickly that a reader has nothing to learn from `readiness`. False if in doubt."""
        return False

    def readiness(self) -> int:
        """Return the readiness flags of the file."""
        raise NotImplementedError

    def read(self, size: int) -> bytes:
        """Return and remove up to `size` bytes. Call it only when the file is readable."""
        del size
        raise failure(errno.EBADF)

    def write(self, data: memoryview) -> int:
        """Write as much of `data` as fits, and return how much. Call it only when the file is writable."""
        del data
        raise failure(errno.EBADF)

    def close(self) -> None:
        """Release the file after its last descriptor was closed."""
