"""Replace the `select` module with `select`, `poll` and `epoll` that wait in virtual time.

`selectors` and asyncio run on top of it unchanged. Each simulated file reports its state through
`readiness()`, as a mask with Linux's POLL* values. Real descriptors behave like regular files on
Linux: `select` and `poll` always report them ready, and `epoll` rejects them.
"""

import errno
import os
import sys
import types
from collections.abc import Callable, Iterable
from typing import Any, Final, Self, TypeVar

from simharness.processes.net.errors import failure
from simharness.processes.net.open_file import ENDED, FAILED, HUNG_UP, INVALID, READABLE, URGENT, WRITABLE, OpenFile
from simharness.processes.program.guest.blocking import block, count_poll, let_others_run, now_ns
from simharness.processes.program.guest.kernel import KERNEL

_CLOSED: Final = -1
_ONE_SHOT: Final = 1 << 30
_EDGE_TRIGGERED: Final = 1 << 31
_ALWAYS_REPORTED: Final = FAILED | HUNG_UP
_NS_PER_MS: Final = 1_000_000
_NS_PER_S: Final = 1_000_000_000
_EVENT_FLAGS: Final = {
    "IN": READABLE,
    "PRI": URGENT,
    "OUT": WRITABLE,
    "ERR": FAILED,
    "HUP": HUNG_UP,
    "RDNORM": 0x40,
    "RDBAND": 0x80,
    "WRNORM": 0x100,
    "WRBAND": 0x200,
    "MSG": 0x400,
    "RDHUP": ENDED,
}
"""Each flag is exported twice, with the prefixes POLL and EPOLL."""


T = TypeVar("T")
ReadyDescriptors = list[tuple[int, int]]
"""Descriptors with their readiness flags."""


def _to_descriptor(descriptor: Any) -> int:
    """Return the descriptor of an integer or of an object with `fileno`.

    Raises:
        TypeError: If it is neither.
        ValueError: If it is negative.
    """
    number = descriptor if isinstance(descriptor, int) else getattr(descriptor, "fileno", lambda: None)()
    if not isinstance(number, int):
        raise TypeError("argument must be an int, or have a fileno() method.")
    if number < 0:
        raise ValueError(f"file descriptor cannot be a negative integer ({number})")
    return number


def _readiness(descriptor: int) -> int:
    file = KERNEL.find(descriptor)
    if file is not None:
        return file.readiness()
    os.fstat(descriptor)  # raises EBADF if it is closed
    return READABLE | WRITABLE


def _wait_for(find: Callable[[], list[T]], timeout_ns: int | None) -> list[T]:
    """Wait until `find` returns a non-empty list, or the timeout has passed. Return its last result."""
    if timeout_ns == 0:
        let_others_run()
    ready = find()
    if ready:
        count_poll()
    if ready or timeout_ns == 0:
        return ready

    def is_ready() -> bool:
        nonlocal ready
        try:
            ready = find()
        except OSError:
            # A descriptor was closed. Any thread may be running this check, so wake the waiting
            # thread, which gets the error from its own call below.
            return True
        return bool(ready)

    block(is_ready, None if timeout_ns is None else now_ns() + timeout_ns)
    return ready or find()


def select(
    rlist: Iterable[Any], wlist: Iterable[Any], xlist: Iterable[Any], timeout: float | None = None, /
) -> tuple[list[Any], list[Any], list[Any]]:
    """Wait until at least one of the descriptors is ready. Return all that are ready."""
    wanted = [[(item, _to_descriptor(item)) for item in items] for items in (rlist, wlist, xlist)]
    if timeout is not None and timeout < 0:
        raise ValueError("timeout must be non-negative")
    flags = READABLE | _ALWAYS_REPORTED, WRITABLE | FAILED, URGENT

    def find() -> list[list[Any]]:
        ready = [
            [item for item, number in items if _readiness(number) & mask]
            for items, mask in zip(wanted, flags, strict=True)
        ]
        return ready if any(ready) else []

    ready = _wait_for(find, None if timeout is None else round(timeout * _NS_PER_S))
    reading, writing, urgent = ready or ([], [], [])
    return reading, writing, urgent


class Poll:
    """`select.poll()`."""

    def __init__(self) -> None:
        self._registered: dict[int, int] = {}

    def register(self, fd: Any, eventmask: int = READABLE | URGENT | WRITABLE, /) -> None:
        """Watch a descriptor."""
        self._registered[_to_descriptor(fd)] = eventmask

    def modify(self, fd: Any, eventmask: int, /) -> None:
        """Change the events that are watched."""
        if _to_descriptor(fd) not in self._registered:
            raise failure(errno.ENOENT)
        self._registered[_to_descriptor(fd)] = eventmask

    def unregister(self, fd: Any, /) -> None:
        """Stop watching a descriptor."""
        del self._registered[_to_descriptor(fd)]

    def poll(self, timeout: float | None = None, /) -> ReadyDescriptors:
        """Wait up to `timeout` milliseconds. Return the ready descriptors with their flags."""
        return _wait_for(self._find_ready, None if timeout is None or timeout < 0 else round(timeout * _NS_PER_MS))

    def _find_ready(self) -> ReadyDescriptors:
        ready = []
        for number, events in self._registered.items():
            try:
                flags = _readiness(number) & (events | _ALWAYS_REPORTED)
            except OSError:
                flags = INVALID
            if flags:
                ready.append((number, flags))
        return ready


def _edge_token(file: OpenFile, events: int) -> object:
    """Return a token for edge-triggered polling, which changes whenever one of `events` occurs again.

    Return None if the file does not count its activity. It is then treated as level-triggered.
    """
    progress = file.progress()
    if progress is None:
        return None
    read_progress, write_progress = progress
    return (
        read_progress if events & READABLE else 0,
        write_progress if events & WRITABLE else 0,
        file.readiness() & (ENDED | _ALWAYS_REPORTED),
        file.options.get("SO_SNDBUF"),
    )


class Epoll(OpenFile):
    """`select.epoll()`. As on Linux, it has its own descriptor, which can be polled in turn."""

    def __init__(self, sizehint: int = -1, flags: int = 0) -> None:
        """Open a set of watched descriptors."""
        del sizehint, flags
        super().__init__()
        self._registered: dict[int, tuple[OpenFile, int]] = {}
        """The file and event mask of each descriptor.

        A one-shot entry has mask 0 after it fires. Entries for closed files stay, but are skipped.
        """
        self._reported_edges: dict[int, object] = {}
        """The state of each edge-triggered descriptor when it was last reported."""
        self._descriptor = KERNEL.open(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._descriptor == _CLOSED

    def fileno(self) -> int:
        """Return the descriptor of the set."""
        self._check_open()
        return self._descriptor

    def close(self) -> None:
        """Close the set."""
        descriptor = self._descriptor
        self._descriptor = _CLOSED
        if descriptor != _CLOSED:
            self._registered.clear()
            KERNEL.close(descriptor)

    def readiness(self) -> int:
        """Return whether a descriptor of the set is ready."""
        return READABLE if self._find_ready() else 0

    def register(self, fd: Any, eventmask: int = READABLE | URGENT | WRITABLE) -> None:
        """Watch a descriptor."""
        number, file = self._look_up_file(fd)
        if number in self._registered and self._registered[number][0] is file:
            raise failure(errno.EEXIST)
        self._reported_edges.pop(number, None)
        self._registered[number] = file, eventmask

    def modify(self, fd: Any, eventmask: int) -> None:
        """Change the events that are watched."""
        number, file = self._look_up_file(fd)
        if number not in self._registered:
            raise failure(errno.ENOENT)
        self._reported_edges.pop(number, None)
        self._registered[number] = file, eventmask

    def unregister(self, fd: Any) -> None:
        """Stop watching a descriptor."""
        number, _ = self._look_up_file(fd)
        if self._registered.pop(number, None) is None:
            raise failure(errno.ENOENT)

    def poll(self, timeout: float | None = None, maxevents: int = -1) -> ReadyDescriptors:
        """Wait up to `timeout` seconds. Return the ready descriptors with their flags."""
        self._check_open()
        if maxevents < -1 or maxevents == 0:
            raise ValueError(f"maxevents must be greater than 0, got {maxevents}")
        ready = _wait_for(self._find_ready, None if timeout is None or timeout < 0 else round(timeout * _NS_PER_S))
        if order := KERNEL.arrival_order:
            # Several packets arrived in one turn. Like Linux, report in the order of arrival.
            ready.sort(key=lambda item: order.get(item[0], len(order)))
        if maxevents > 0:
            ready = ready[:maxevents]
        for number, _ in ready:
            file, events = self._registered[number]
            if events & _EDGE_TRIGGERED:
                self._reported_edges[number] = _edge_token(file, events)
            if events & _ONE_SHOT:
                self._registered[number] = file, 0
        return ready

    def _find_ready(self) -> ReadyDescriptors:
        ready = []
        for number, (file, events) in self._registered.items():
            if not events or not file.references:
                continue
            if events == READABLE and file.is_quiet():  # fast path for idle connections
                continue
            flags = file.readiness() & (events | _ALWAYS_REPORTED)
            if not flags:
                continue
            if events & _EDGE_TRIGGERED and self._was_reported(number, _edge_token(file, events)):
                continue
            ready.append((number, flags))
        return ready

    def _was_reported(self, number: int, edge: object) -> bool:
        return edge is not None and self._reported_edges.get(number) == edge

    def _check_open(self) -> None:
        if self._descriptor == _CLOSED:
            raise ValueError("I/O operation on closed epoll object")

    def _look_up_file(self, fd: Any) -> tuple[int, OpenFile]:
        self._check_open()
        number = _to_descriptor(fd)
        file = KERNEL.find(number)
        if file is None:
            os.fstat(number)  # raises EBADF if it is closed
            raise failure(errno.EPERM)  # as Linux does for regular files
        return number, file


def install() -> None:
    """Replace the module `select`."""
    module: Any = types.ModuleType("select", __doc__)
    for name, value in _EVENT_FLAGS.items():
        setattr(module, f"POLL{name}", value)
        setattr(module, f"EPOLL{name}", value)
    module.POLLNVAL = INVALID
    module.EPOLLET = _EDGE_TRIGGERED
    module.EPOLLONESHOT = _ONE_SHOT
    module.EPOLLEXCLUSIVE = 1 << 28
    module.EPOLL_CLOEXEC = 0o2000000
    module.PIPE_BUF = 4096
    module.error = OSError
    Epoll.__name__ = "epoll"
    Epoll.__qualname__ = "epoll"
    Epoll.__module__ = "select"
    # `selectors` stores this in a class, where a plain function would become a method.
    module.select = staticmethod(select)
    module.poll = Poll
    module.epoll = Epoll
    sys.modules["select"] = module
