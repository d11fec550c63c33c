"""Handle `epoll_wait`, `poll` and `select`, with timeouts in virtual time.

The real kernel computes the results, even for simulated sockets and timers. Each of those has a
real placeholder descriptor that mirrors its readiness, so every handler first refreshes the
placeholders with `virtual_files.update`.

The traced program must never block in the kernel. A call with a zero timeout can simply run (`RUN`).
Any other call is normally *attempted*, which makes it give up instead of blocking. The handler then
waits until a descriptor is ready and has the call restarted (`RESTART`), or returns 0 at the
deadline. A restarted call keeps its deadline. `handler.py` explains how handlers wait.
"""

import os
import select
from collections.abc import Sequence
from typing import Final

from simharness.processes.tracer import go_runtime
from simharness.processes.tracer.abi.c_types import ULONG, Int, aligned, as_int
from simharness.processes.tracer.abi.poll import PollFd
from simharness.processes.tracer.call_results import RESTART, RUN, CallAction
from simharness.processes.tracer.calls import signals
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.threads import HandlerResult, Thread, Wait, Waiting, Woken
from simharness.processes.tracer.timers import NS_PER_US
from simharness.support.units import NS_PER_MS

_BITS_PER_WORD: Final = 8 * ULONG.size


@handles("epoll_wait", "epoll_pwait")
def _epoll_wait(
    machine: Machine, thread: Thread, descriptor: Int, events_at: int, count: Int, timeout_ms: Int, mask: int
) -> HandlerResult:
    machine.virtual_files.update()
    if not timeout_ms:
        return RUN
    go_runtime.detect_poller(thread, descriptor, events_at, count)
    timeout_ms = go_runtime.poll_timeout_ms(thread, timeout_ms)
    deadline_ns = thread.deadline_after(None if timeout_ms < 0 else timeout_ms * NS_PER_MS)
    if thread.process.may_have_signal or (mask and thread.call_name == "epoll_pwait"):
        # Called for its side effect: it clears `may_have_signal` if no signal is pending any more.
        thread.has_signal()
        return _block(thread, ((descriptor, select.POLLIN),), deadline_ns)
    return _wait_for_events(thread, descriptor, deadline_ns)


def _wait_for_events(thread: Thread, descriptor: int, deadline_ns: int | None) -> Waiting[int | CallAction]:
    """Wait until an epoll set has events, and only then let the kernel run the call.

    Compared with attempting the call first, this saves two of three ptrace stops per iteration of
    an event loop.
    """
    while True:
        poll = select.poll()
        copy = thread.process.copy_descriptor(descriptor)
        poll.register(copy, select.POLLIN)
        if poll.poll(0):
            os.close(copy)
            return RUN
        # The scheduler closes the copy.
        woken = yield Wait(deadline_ns, None, ((copy, select.POLLIN),))
        if woken is Woken.TIMEOUT:
            return 0
        if thread.process.may_have_signal:
            return (yield from _block(thread, ((descriptor, select.POLLIN),), deadline_ns))


def _block(
    thread: Thread, descriptors: Sequence[tuple[int, int]], deadline_ns: int | None
) -> Waiting[int | CallAction]:
    """Run a polling call, which reports a timeout as zero ready descriptors."""
    return thread.block(descriptors, deadline_ns, on_timeout=0)


@handles("poll", "ppoll")
def _poll(machine: Machine, thread: Thread, address: int, count: Int, timeout: int) -> Waiting[int | CallAction]:
    machine.virtual_files.update()
    if thread.call_name == "poll":
        timeout_at = 0  # `poll` takes its timeout by value
        timeout_ms = as_int(timeout)
        timeout_ns = None if timeout_ms < 0 else timeout_ms * NS_PER_MS
    else:
        timeout_at = timeout
        timeout_ns = thread.read_time(timeout_at) if timeout_at else None
    if timeout_ns == 0:
        return RUN
    # arm64 has no `pause` call, so C libraries use an empty `ppoll` instead.
    if thread.call_name == "ppoll" and not address and not timeout:
        thread.call_name = "pause"
        return (yield from signals.pause(machine, thread))
    descriptors = [(entry.fd, entry.events) for entry in PollFd.read_array(thread, address, count) if entry.fd >= 0]
    deadline_ns = thread.deadline_after(timeout_ns)
    result = yield from _block(thread, descriptors, deadline_ns)
    _store_time_left(thread, timeout_at, deadline_ns, unit_ns=1)
    return result


@handles("select", "pselect6")
def _select(
    machine: Machine,
    thread: Thread,
    count: Int,
    read_set_at: int,
    write_set_at: int,
    except_set_at: int,
    timeout_at: int,
) -> Waiting[int | CallAction]:
    machine.virtual_files.update()
    unit_ns = NS_PER_US if thread.call_name == "select" else 1
    timeout_ns = thread.read_time(timeout_at, unit_ns) if timeout_at else None
    if timeout_ns == 0:
        return RUN
    size = aligned(count, _BITS_PER_WORD) // 8  # a set is an array of words, with one bit for each descriptor
    all_sets = ((read_set_at, select.POLLIN), (write_set_at, select.POLLOUT), (except_set_at, select.POLLPRI))
    sets = [(address, event) for address, event in all_sets if address and size]
    descriptors = []
    for address, event in sets:
        bits = int.from_bytes(thread.read(address, size), "little")
        descriptors += [(number, event) for number in range(min(bits.bit_length(), count)) if bits >> number & 1]
    deadline_ns = thread.deadline_after(timeout_ns)
    result: int | CallAction | None = thread.attempt()
    if result is None:
        # The scheduler waits with `poll`, which always reports a hangup, whereas `select` does so
        # only in the read set. Leave out such descriptors, or the call would restart forever.
        descriptors = [
            (number, event)
            for number, event in descriptors
            if event == select.POLLIN or not _is_ready(thread, number, event)
        ]
        result = yield from thread.wait_to_restart(descriptors, deadline_ns, on_timeout=0)
        if result is not RESTART:  # at the timeout, no descriptor is ready
            for address, _ in sets:
                thread.write(address, bytes(size))
    _store_time_left(thread, timeout_at, deadline_ns, unit_ns)
    return result


def _is_ready(thread: Thread, descriptor: int, event: int) -> bool:
    poll = select.poll()
    copy = thread.process.copy_descriptor(descriptor)
    poll.register(copy, event)
    try:
        return bool(poll.poll(0))
    finally:
        os.close(copy)


def _store_time_left(thread: Thread, address: int, deadline_ns: int | None, unit_ns: int) -> None:
    """Replace the remaining timeout, which the kernel measured in real time, with the virtual one."""
    if deadline_ns is not None:
        thread.write_time(address, max(deadline_ns - thread.scheduler.now_ns, 0), unit_ns)
