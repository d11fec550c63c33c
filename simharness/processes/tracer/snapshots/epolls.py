"""Saves `epoll` sets, and makes new ones with the same ready list.

That list decides the order of events, and which edges are still to be reported. It also holds stale items, whose file was ready
and is not any more. They keep their place if it becomes ready again. No file of `/proc` shows the list.
"""

import ctypes
import itertools
import os
import re
import select
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final, NamedTuple

from simharness.processes.tracer.abi.c_types import ULONG
from simharness.processes.tracer.abi.epoll import EPOLL_CTL_ADD, EPOLL_CTL_MOD
from simharness.processes.tracer.abi.kcmp import KCMP_EPOLL_TFD, KcmpEpollSlot
from simharness.processes.tracer.abi.native import EpollEvent
from simharness.processes.tracer.ptrace import system_call
from simharness.processes.tracer.snapshots.descriptions import (
    ANY_TRANSFER,
    Description,
    Rebuild,
    SignalFile,
    readiness,
    set_signal_mask,
)
from simharness.processes.tracer.snapshots.guest_calls import BUFFER, call_in
from simharness.processes.tracer.threads import Process, signal_bit

Tables = dict[Process, dict[int, Description]]
"""The description of each descriptor of each process."""
_ITEM: Final = re.compile(r"tfd:\s*(\d+) events:\s*(\w+) data:\s*(\w+)")
_POLL_EVENTS: Final = 0xFFFF
"""The higher bits are modes, such as EPOLLET. An item with EPOLLONESHOT has only modes after it has fired."""


class _Item(NamedTuple):
    """A watched file, and a process that has both it and the set."""

    process: Process
    epoll_number: int
    number: int
    file: Description
    events: int
    data: int

    def is_ready(self) -> bool:
        return bool(readiness(self.file.descriptor, self.events & _POLL_EVENTS))

    def control(self, operation: int, more_events: int = 0) -> None:
        """Let the guest make the call. An item is known by its number, and a signalfd is watched for the calling process."""
        event = bytes(_event(self.events | more_events, self.data))
        call_in(self.process.threads[0], "epoll_ctl", self.epoll_number, operation, self.number, BUFFER, data=event)


def _event(events: int, data: int) -> EpollEvent:
    return EpollEvent(events=events, data=tuple(ULONG.pack(data)))


class SavedEpoll(Description):
    """An `epoll` set."""

    items: list[_Item]
    listed: list[_Item]
    """The ready list."""

    def find_items(self, tables: Tables) -> None:
        """Find the file of each item."""
        holders = {process: number for process in tables for number, file in tables[process].items() if file is self}
        self.items = []
        for number, events, data in sorted((int(a), int(b, 16), int(c, 16)) for a, b, c in _ITEM.findall(self.info)):
            found = [process for process in holders if self._watches(number, tables[process].get(number))]
            if not found:
                self.refuse("watches a closed descriptor with epoll")
            file = tables[found[0]][number]
            if isinstance(file, SavedEpoll):
                self.refuse("watches one epoll set with another")
            if isinstance(file, SignalFile) and (len(holders) > 1 or not events & _POLL_EVENTS):
                self.refuse("watches a signalfd with EPOLLONESHOT, or in an epoll set of several processes")
            if not file.can_become_ready:
                self.refuse("watches a full pipe with epoll, or inotify, or a named pipe that has had no writer")
            self.items.append(_Item(found[0], holders[found[0]], number, file, events, data))
        if any(
            len(dict.fromkeys(values)) < len(values)
            for values in zip(*[(item.file, item.data) for item in self.items], strict=True)
        ):
            self.refuse("has two items with the same file or the same data in an epoll set")

    def _watches(self, number: int, file: Description | None) -> bool:
        slot, pid = KcmpEpollSlot(efd=self.descriptor, tfd=number, toff=0), os.getpid()
        return file is not None and not system_call(
            "kcmp", pid, pid, KCMP_EPOLL_TFD, file.descriptor, slot.own_address()
        )

    def take_events(self, count: int) -> list[int]:
        """Return the data of the first ready items."""
        buffer = ctypes.create_string_buffer(count * EpollEvent.SIZE)
        taken = system_call("epoll_pwait", self.descriptor, ctypes.addressof(buffer), count, 0) if count else 0
        events = [EpollEvent.from_buffer_copy(buffer.raw, index * EpollEvent.SIZE) for index in range(taken)]
        return [int.from_bytes(bytes(event.data), "little") for event in events]

    def create(self, rebuild: Rebuild) -> int:
        """Make an empty set. See `fill`."""
        return rebuild.hold(system_call("epoll_create1"))


@contextmanager
def ready_lists_saved(epolls: list[SavedEpoll]) -> Iterator[None]:
    """Read the ready lists. The block must make all other files ready, so that stale items show too.

    An item of the tracer marks the present end of each list.
    """
    last, by_data = system_call("eventfd2", 1), [{item.data: item for item in epoll.items} for epoll in epolls]
    for epoll, items in zip(epolls, by_data, strict=True):
        event = _event(select.EPOLLIN, next(data for data in itertools.count() if data not in items))
        system_call("epoll_ctl", epoll.descriptor, EPOLL_CTL_ADD, last, event.own_address())
    yield
    # A signalfd is ready if the process that asks has a signal for it.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGURG])
    signal.raise_signal(signal.SIGURG)
    for item in [item for epoll in epolls for item in epoll.items if isinstance(item.file, SignalFile)]:
        set_signal_mask(item.file.descriptor, signal_bit(signal.SIGURG))
    for epoll, items in zip(epolls, by_data, strict=True):
        epoll.listed = [
            items[data] for data in itertools.takewhile(items.__contains__, epoll.take_events(len(items) + 1))
        ]
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)  # the tracer ignores that signal
    os.close(last)


def fill(epolls: list[SavedEpoll]) -> None:
    """Add the items to the new sets. Linux lists an item if its file is ready then, and unlists an edge when it reports it."""
    fired = {epoll: [item for item in epoll.items if not item.events & _POLL_EVENTS] for epoll in epolls}
    listed = {epoll: [item for item in epoll.listed if item not in fired[epoll]] for epoll in epolls}
    unlisted = {
        epoll: [item for item in epoll.items if item not in (*fired[epoll], *listed[epoll])] for epoll in epolls
    }
    edges = {
        epoll: [item for item in unlisted[epoll] if item.events & select.EPOLLET and item.is_ready()]
        for epoll in epolls
    }
    with ExitStack() as stack:
        for file in dict.fromkeys(item.file for epoll in epolls for item in (*fired[epoll], *listed[epoll])):
            if not readiness(file.descriptor):
                stack.enter_context(file.made_ready())
        for epoll in epolls:
            for item in fired[epoll]:
                item.control(EPOLL_CTL_ADD, ANY_TRANSFER)
            epoll.take_events(len(fired[epoll]))
            for item in (*edges[epoll], *listed[epoll]):
                _add_to_list(item)
    # The end of `made_ready` may wake other files. So the items that must not be listed are removed or added only now.
    for epoll in epolls:
        epoll.take_events(len(edges[epoll]))
        for item in unlisted[epoll]:
            if item not in edges[epoll]:
                item.control(EPOLL_CTL_ADD)


def _add_to_list(item: _Item) -> None:
    if isinstance(item.file, SignalFile):
        item.control(EPOLL_CTL_ADD)
        # Setting the mask wakes all that watch the signals of the process.
        call_in(
            item.process.threads[0], "signalfd4", item.number, BUFFER, ULONG.size, 0, data=ULONG.pack(item.file.mask)
        )
    elif item.is_ready() or item.events & select.EPOLLEXCLUSIVE:  # an exclusive item cannot be changed
        item.control(EPOLL_CTL_ADD)
    else:
        item.control(EPOLL_CTL_ADD, ANY_TRANSFER)
        item.control(EPOLL_CTL_MOD)
