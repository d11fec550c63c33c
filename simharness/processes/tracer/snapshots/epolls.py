"""Save epoll sets for a snapshot, and rebuild them with the same ready list.

An *item* is one watched descriptor. The kernel's *ready list* decides the order of events and which
edge-triggered events are still to be reported, so a copy must match it exactly. The list also holds
*stale* items, whose file is no longer ready; they keep their place if it becomes ready again.

Linux offers no way to read or set the list, so both are done by making files ready at the right
moment. `open_files.py` calls `SavedEpoll.find_items` and `ready_lists_saved` when it takes a
snapshot, and `SavedEpoll.create` and `fill` for each copy.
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
from simharness.processes.tracer.abi.epoll import EPOLL_CTL_ADD, EPOLL_CTL_MOD, EPOLLEXCLUSIVE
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
"""Each process's descriptor table."""
_ITEM: Final = re.compile(r"tfd:\s*(\d+) events:\s*(\w+) data:\s*(\w+)")
"""One item in the fdinfo of a set: the descriptor, then the events and the user data in hex."""
_POLL_EVENTS: Final = 0xFFFF
"""Selects the events in an item's mask. The higher bits are modes, such as EPOLLET."""


class _Item(NamedTuple):
    """A watched file. `process` has the set open as `epoll_number`, and the file as `number`."""

    process: Process
    epoll_number: int
    number: int
    file: Description
    events: int
    data: int

    def is_disarmed(self) -> bool:
        """Return whether this is an EPOLLONESHOT item that has fired, which clears its events."""
        return not self.events & _POLL_EVENTS

    def is_ready(self) -> bool:
        return bool(readiness(self.file.descriptor, self.events & _POLL_EVENTS))

    def control(self, operation: int, more_events: int = 0) -> None:
        """Run `epoll_ctl` for this item inside its process.

        The tracer cannot make the call itself: the kernel identifies an item by the caller's
        descriptor number, and watches a signalfd for the caller's signals.
        """
        event = bytes(_event(self.events | more_events, self.data))
        call_in(self.process.threads[0], "epoll_ctl", self.epoll_number, operation, self.number, BUFFER, data=event)


def _event(events: int, data: int) -> EpollEvent:
    return EpollEvent(events=events, data=tuple(ULONG.pack(data)))


class SavedEpoll(Description):
    """A saved epoll set. Its items have distinct data, so the data identifies an event's item."""

    items: list[_Item]
    """All items in descriptor order. Set by `find_items`."""
    ready_list: list[_Item]
    """Set by `ready_lists_saved`."""

    def find_items(self, tables: Tables) -> None:
        """Match each item to an open file, and refuse a set that `fill` could not rebuild."""
        epoll_numbers: dict[Process, int] = {}
        for process, table in tables.items():
            for number, file in table.items():
                if file is self:
                    epoll_numbers[process] = number

        entries = [(int(number), int(events, 16), int(data, 16)) for number, events, data in _ITEM.findall(self.info)]
        self.items = []
        for number, events, data in sorted(entries):
            owners = [process for process in epoll_numbers if self._watches(number, tables[process].get(number))]
            if not owners:
                self.refuse("watches a closed descriptor with epoll")
            owner = owners[0]
            item = _Item(owner, epoll_numbers[owner], number, tables[owner][number], events, data)
            self._check_item(item, is_set_shared=len(epoll_numbers) > 1)
            self.items.append(item)

        file_count = len({item.file for item in self.items})
        data_count = len({item.data for item in self.items})
        if file_count < len(self.items) or data_count < len(self.items):
            self.refuse("has two items with the same file or the same data in an epoll set")

    def _check_item(self, item: _Item, *, is_set_shared: bool) -> None:
        if isinstance(item.file, SavedEpoll):
            self.refuse("watches one epoll set with another")
        if isinstance(item.file, SignalFile) and (is_set_shared or item.is_disarmed()):
            self.refuse("watches a signalfd with EPOLLONESHOT, or in an epoll set of several processes")
        if not item.file.can_become_ready:
            self.refuse("watches a full pipe with epoll, or inotify, or a named pipe that has had no writer")

    def _watches(self, number: int, file: Description | None) -> bool:
        """Return whether item `number` refers to `file`. The descriptor may have been reused."""
        if file is None:
            return False
        slot = KcmpEpollSlot(efd=self.descriptor, tfd=number, toff=0)
        pid = os.getpid()
        return system_call("kcmp", pid, pid, KCMP_EPOLL_TFD, file.descriptor, slot.own_address()) == 0

    def take_events(self, count: int) -> list[int]:
        """Consume up to `count` events without waiting, and return their user data."""
        buffer = ctypes.create_string_buffer(count * EpollEvent.SIZE)
        taken = system_call("epoll_pwait", self.descriptor, ctypes.addressof(buffer), count, 0) if count else 0
        events = [EpollEvent.from_buffer_copy(buffer.raw, index * EpollEvent.SIZE) for index in range(taken)]
        return [int.from_bytes(bytes(event.data), "little") for event in events]

    def create(self, rebuild: Rebuild) -> int:
        """Create an empty set. `fill` adds the items once the processes have their descriptors."""
        return rebuild.hold(system_call("epoll_create1"))


@contextmanager
def ready_lists_saved(epolls: list[SavedEpoll]) -> Iterator[None]:
    """Set the `ready_list` of each epoll set when the `with` block ends.

    The block must make all watched files ready, because the kernel does not report stale items.
    That also appends other items to the lists, so a sentinel first marks where each list ended.
    """
    sentinel = system_call("eventfd2", 1)
    for epoll in epolls:
        used_data = {item.data for item in epoll.items}
        unused_data = next(data for data in itertools.count() if data not in used_data)
        event = _event(select.EPOLLIN, unused_data)
        system_call("epoll_ctl", epoll.descriptor, EPOLL_CTL_ADD, sentinel, event.own_address())
    yield
    # A signalfd is ready if the polling process, here the tracer, has a matching signal pending.
    old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGURG])
    signal.raise_signal(signal.SIGURG)
    for epoll in epolls:
        for item in epoll.items:
            if isinstance(item.file, SignalFile):
                set_signal_mask(item.file.descriptor, signal_bit(signal.SIGURG))
    for epoll in epolls:
        epoll.ready_list = _take_items_before_sentinel(epoll)
    signal.pthread_sigmask(signal.SIG_SETMASK, old_mask)  # SIGURG is ignored by default
    os.close(sentinel)


def _take_items_before_sentinel(epoll: SavedEpoll) -> list[_Item]:
    items_by_data = {item.data: item for item in epoll.items}
    items = []
    for data in epoll.take_events(len(epoll.items) + 1):
        if data not in items_by_data:
            break
        items.append(items_by_data[data])
    return items


class _ItemGroups(NamedTuple):
    """The items of one set, grouped by how `fill` must add them."""

    disarmed: list[_Item]
    """One-shot items that have fired. They are made to fire again."""
    listed: list[_Item]
    """Items that must end up on the ready list, in this order."""
    reported_edges: list[_Item]
    """Edge-triggered items whose file is ready, but whose event was already consumed."""
    idle: list[_Item]
    """All other items."""


def _group_items(epoll: SavedEpoll) -> _ItemGroups:
    disarmed = [item for item in epoll.items if item.is_disarmed()]
    listed = [item for item in epoll.ready_list if not item.is_disarmed()]
    unlisted = [item for item in epoll.items if not item.is_disarmed() and item not in listed]
    reported_edges = [item for item in unlisted if item.events & select.EPOLLET and item.is_ready()]
    idle = [item for item in unlisted if item not in reported_edges]
    return _ItemGroups(disarmed, listed, reported_edges, idle)


def fill(epolls: list[SavedEpoll]) -> None:
    """Add the saved items to the new, empty sets, and reproduce their ready lists.

    This relies on two rules of Linux. An item joins the list if its file is ready when it is added,
    and an edge-triggered item leaves the list when its event is consumed.
    """
    groups_by_epoll = {epoll: _group_items(epoll) for epoll in epolls}
    needed_ready: list[Description] = []
    for groups in groups_by_epoll.values():
        needed_ready += [item.file for item in groups.disarmed + groups.listed]

    with ExitStack() as stack:
        for file in dict.fromkeys(needed_ready):
            if not readiness(file.descriptor):
                stack.enter_context(file.made_ready())
        for epoll, groups in groups_by_epoll.items():
            for item in groups.disarmed:
                item.control(EPOLL_CTL_ADD, ANY_TRANSFER)
            epoll.take_events(len(groups.disarmed))
            # The reported edges go first, so that they can be consumed without touching the rest.
            for item in groups.reported_edges + groups.listed:
                _add_to_list(item)

    # Leaving `made_ready` may wake other files, so items that must stay off the list come last.
    for epoll, groups in groups_by_epoll.items():
        epoll.take_events(len(groups.reported_edges))
        for item in groups.idle:
            item.control(EPOLL_CTL_ADD)


def _add_to_list(item: _Item) -> None:
    """Add an item to its set in such a way that it joins the end of the ready list."""
    if isinstance(item.file, SignalFile):
        item.control(EPOLL_CTL_ADD)
        # Setting the mask, even to the same value, wakes every watcher of the process's signals.
        call_in(
            item.process.threads[0], "signalfd4", item.number, BUFFER, ULONG.size, 0, data=ULONG.pack(item.file.mask)
        )
    elif item.is_ready() or item.events & EPOLLEXCLUSIVE:  # an exclusive item cannot be changed
        item.control(EPOLL_CTL_ADD)
    else:
        # The file is ready only for other events. Ask for those too, then narrow the mask again.
        item.control(EPOLL_CTL_ADD, ANY_TRANSFER)
        item.control(EPOLL_CTL_MOD)
