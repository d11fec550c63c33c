"""Replaces the module `select`: `select`, `poll` and `epoll` over simulated descriptors. Real descriptors are always ready."""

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

_ONE_SHOT: Final = 1 << 30
_EDGE_TRIGGERED: Final = 1 << 31
_ALWAYS_REPORTED: Final = FAILED | HUNG_UP
_MILLISECOND: Final = 1_000_000
_SECOND: Final = 1_000_000_000
_CONSTANTS: Final = {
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


T = TypeVar("T")
ReadyDescriptors = list[tuple[int, int]]
"""Descriptors with their readiness flags."""


def number_of(descriptor: Any) -> int:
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
        # a descriptor was closed: `find` raises the error in the waiting thread below, not in the thread that checks here
        except OSError:
            return True
        return bool(ready)

    block(is_ready, None if timeout_ns is None else now_ns() + timeout_ns)
    return ready or find()


def select(
    rlist: Iterable[Any], wlist: Iterable[Any], xlist: Iterable[Any], timeout: float | None = None, /
) -> tuple[list[Any], list[Any], list[Any]]:
    """Wait until at least one of the descriptors is ready. Return all that are ready."""
    wanted = [[(item, number_of(item)) for item in items] for items in (rlist, wlist, xlist)]
    if timeout is not None and timeout < 0:
        raise ValueError("timeout must be non-negative")
    flags = READABLE | _ALWAYS_REPORTED, WRITABLE | FAILED, URGENT

    def find() -> list[list[Any]]:
        ready = [
            [item for item, number in items if _readiness(number) & mask]
            for items, mask in zip(wanted, flags, strict=True)
        ]
        return ready if any(ready) else []

    ready = _wait_for(find, None if timeout is None else round(timeout * _SECOND))
    reading, writing, urgent = ready or ([], [], [])
    return reading, writing, urgent


class Poll:
    """`select.poll()`."""

    def __init__(self) -> None:
        self._registered: dict[int, int] = {}

    def register(self, fd: Any, eventmask: int = READABLE | URGENT | WRITABLE, /) -> None:
        """Watch a descriptor."""
        self._registered[number_of(fd)] = eventmask

    def modify(self, fd: Any, eventmask: int, /) -> None:
        """Change the events that are watched."""
        if number_of(fd) not in self._registered:
            raise failure(errno.ENOENT)
        self._registered[number_of(fd)] = eventmask

    def unregister(self, fd: Any, /) -> None:
        """Stop watching a descriptor."""
        del self._registered[number_of(fd)]

    def poll(self, timeout: float | None = None, /) -> ReadyDescriptors:
        """Wait up to `timeout` milliseconds. Return the ready descriptors with their flags."""
        return _wait_for(self._ready, None if timeout is None or timeout < 0 else round(timeout * _MILLISECOND))

    def _ready(self) -> ReadyDescriptors:
        ready = []
        for number, events in self._registered.items():
            try:
                flags = _readiness(number) & (events | _ALWAYS_REPORTED)
            except OSError:
                flags = INVALID
            if flags:
                ready.append((number, flags))
        return ready


def _edge_of(file: OpenFile, events: int) -> object:
    """Return a value that changes with each of these events of a file. None if the file does not count them."""
    progress = file.progress()
    if progress is None:
        return None
    ends = file.readiness() & (ENDED | _ALWAYS_REPORTED)
    return events & READABLE and progress[0], events & WRITABLE and progress[1], ends, file.options.get("SO_SNDBUF")


class Epoll(OpenFile):
    """`select.epoll()`."""

    def __init__(self, sizehint: int = -1, flags: int = 0) -> None:
        """Open a set of watched descriptors."""
        del sizehint, flags
        super().__init__()
        self._registered: dict[int, tuple[OpenFile, int]] = {}
        self._reported: dict[int, object] = {}
        """The state of each edge-triggered descriptor when it was last reported."""
        self._descriptor = KERNEL.open(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._descriptor == -1

    def fileno(self) -> int:
        """Return the descriptor of the set."""
        self._check_open()
        return self._descriptor

    def close(self) -> None:
        """Close the set."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor != -1:
            self._registered.clear()
            KERNEL.close(descriptor)

    def readiness(self) -> int:
        """Return whether a descriptor of the set is ready."""
        return READABLE if self._ready() else 0

    def register(self, fd: Any, eventmask: int = READABLE | URGENT | WRITABLE) -> None:
        """Watch a descriptor."""
        number, file = self._find(fd)
        if number in self._registered and self._registered[number][0] is file:
            raise failure(errno.EEXIST)
        self._reported.pop(number, None)
        self._registered[number] = file, eventmask

    def modify(self, fd: Any, eventmask: int) -> None:
        """Change the events that are watched."""
        number, file = self._find(fd)
        if number not in self._registered:
            raise failure(errno.ENOENT)
        self._reported.pop(number, None)
        self._registered[number] = file, eventmask

    def unregister(self, fd: Any) -> None:
        """Stop watching a descriptor."""
        number, _ = self._find(fd)
        if self._registered.pop(number, None) is None:
            raise failure(errno.ENOENT)

    def poll(self, timeout: float | None = None, maxevents: int = -1) -> ReadyDescriptors:
        """Wait up to `timeout` seconds. Return the ready descriptors with their flags."""
        self._check_open()
        if maxevents < -1 or maxevents == 0:
            raise ValueError(f"maxevents must be greater than 0, got {maxevents}")
        ready = _wait_for(self._ready, None if timeout is None or timeout < 0 else round(timeout * _SECOND))
        if order := KERNEL.arrival_order:
            ready.sort(key=lambda item: order.get(item[0], len(order)))
        if maxevents > 0:
            ready = ready[:maxevents]
        for number, _ in ready:
            file, events = self._registered[number]
            if events & _EDGE_TRIGGERED:
                self._reported[number] = _edge_of(file, events)
            if events & _ONE_SHOT:
                self._registered[number] = file, 0
        return ready

    def _ready(self) -> ReadyDescriptors:
        ready = []
        for number, (file, events) in self._registered.items():
            if events and file.references and not (events == READABLE and file.is_quiet()):
                flags = file.readiness() & (events | _ALWAYS_REPORTED)
                if flags and not (events & _EDGE_TRIGGERED and self._was_reported(number, _edge_of(file, events))):
                    ready.append((number, flags))
        return ready

    def _was_reported(self, number: int, edge: object) -> bool:
        return edge is not None and self._reported.get(number) == edge

    def _check_open(self) -> None:
        if self._descriptor == -1:
            raise ValueError("I/O operation on closed epoll object")

    def _find(self, fd: Any) -> tuple[int, OpenFile]:
        self._check_open()
        number = number_of(fd)
        file = KERNEL.find(number)
        if file is None:
            os.fstat(number)
            raise failure(errno.EPERM)  # as Linux does for regular files
        return number, file


def install() -> None:
    """Replace the module `select`."""
    module: Any = types.ModuleType("select", __doc__)
    for name, value in _CONSTANTS.items():
        setattr(module, f"POLL{name}", value)
        setattr(module, f"EPOLL{name}", value)
    module.POLLNVAL = INVALID
    module.EPOLLET, module.EPOLLONESHOT, module.EPOLLEXCLUSIVE, module.EPOLL_CLOEXEC = (
        _EDGE_TRIGGERED,
        _ONE_SHOT,
        1 << 28,
        0o2000000,
    )
    module.PIPE_BUF = 4096
    module.error = OSError
    Epoll.__name__ = Epoll.__qualname__ = "epoll"
    Epoll.__module__ = "select"
    module.select = staticmethod(
        select
    )  # `selectors` stores it in a class, where a plain function would become a method
    module.poll, module.epoll = Poll, Epoll
    sys.modules["select"] = module
