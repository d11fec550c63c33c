"""The base class of what a simulated file descriptor refers to, such as a socket or a pipe.

Python programs and traced executables share it. No method blocks: the simulated kernel checks
`readiness`, and suspends the calling thread until the file is ready.
"""

import errno
from collections.abc import Callable
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.net.multicast import MulticastGroups
from simharness.processes.net.socket_options import pair_of, set_option, value_of
from simharness.processes.net.tcp_options import SECOND

# Readiness flags, with the values that Linux uses.
READABLE: Final = 0x001  # EPOLLIN
URGENT: Final = 0x002  # EPOLLPRI
WRITABLE: Final = 0x004  # EPOLLOUT
FAILED: Final = 0x008  # EPOLLERR
HUNG_UP: Final = 0x010  # EPOLLHUP
INVALID: Final = 0x020  # POLLNVAL
ENDED: Final = 0x2000  # EPOLLRDHUP

_TIMEOUTS: Final = {"SO_RCVTIMEO": READABLE, "SO_SNDTIMEO": WRITABLE}


class OpenFile:
    """An open file description. Subclasses implement `readiness`, and the operations that they support."""

    def __init__(self) -> None:
        self.references = 0
        """The number of descriptors. Only the kernel of a `program` maintains it, and calls `close` when it drops to 0."""
        self.is_blocking = True
        self.options: dict[str, int | bytes] = {}
        """The socket options that the program has set, by name."""
        self.timeouts_ns: dict[int, int] = {}
        """How long a blocking call waits for `READABLE` or `WRITABLE` (SO_RCVTIMEO, SO_SNDTIMEO); 0 for no limit."""
        self.on_ready: Callable[[], None] = lambda: None
        """The callback that was given to `watch`."""

    def watch(self, on_ready: Callable[[], None]) -> None:
        """Have `on_ready` called whenever a packet, a timer or another file may have made this file ready."""
        self.on_ready = on_ready

    def set_option(self, name: str, value: int | bytes, groups: MulticastGroups) -> None:
        """Set a socket option. Multicast options change `groups`, the memberships of the machine.

        Raises:
            OSError: If Linux refuses the value.
        """
        set_option(self, self.options, name, value, groups)
        if name in _TIMEOUTS:
            seconds, microseconds = pair_of(self.options, name)
            self.timeouts_ns[_TIMEOUTS[name]] = seconds * SECOND + microseconds * 1_000
        self.apply_options()

    def apply_options(self) -> None:
        """React to a change of `options`. Subclasses override this hook."""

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
        """Return two counters for edge-triggered epoll, or None if the file keeps none.

        The first changes when data arrives, and the second when space is freed for writing.
        """
        return None

    def is_quiet(self) -> bool:
        """Return True only if there is certainly no data, EOF or error. This is cheaper than `readiness`."""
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
