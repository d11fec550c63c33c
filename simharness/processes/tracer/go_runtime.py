"""Skip the wake-ups of Go's runtime that find nothing to do. Such wake-ups are half the work of an idle server.

A thread of a Go program needs a *P*, a context of Go's scheduler, to run goroutines. A simulated
machine has one CPU, so there is normally a single P. Two optimisations follow, and both only make a
wait last longer than requested, which Linux may do too.

- The *monitor* thread (`sysmon`) takes the P from a thread that holds it for too long: in a blocking
  system call, in C code, in a stall or a spin, or just by running. To notice that, the monitor polls
  every 20 µs whenever its process wakes up. `delay_monitor` lets it sleep until one of these cases
  occurs or a thread is preempted, or for at most a second.
- The *network poller* rounds the time until the next timer down to milliseconds. It therefore wakes
  too early, and waits for one more millisecond. `poll_timeout_ms` joins the two waits.

`detect_monitor` recognises a Go program, and only then can `detect_poller` find its `epoll` set. Any
wait that is not recognised counts as holding the P. So if a future Go waits differently, the
simulation is slower, but still correct.
"""

from functools import partial
from pathlib import Path
from typing import Final

from simharness.processes.tracer.abi.c_types import as_int
from simharness.processes.tracer.abi.native import ARGUMENTS, INSTRUCTION, STACK
from simharness.processes.tracer.symbols import has_section
from simharness.processes.tracer.threads import Thread, Wait, Waiting

GO_SECTION: Final = ".go.buildinfo"
"""Every program of Go 1.13 or later has this section, even if it is stripped."""
_FIRST_SLEEP_NS: Final = 20_000
_GO_SLICE_NS: Final = 10_000_000
"""The monitor preempts a goroutine that has run for this long."""
_MAX_DELAY_NS: Final = 1_000_000_000
"""The monitor also has periodic duties, such as starting a garbage collection every two minutes."""
_RUNTIME_CALLS_BYTES: Final = 4_096
"""The runtime's `futex` and `nanosleep` instructions are in one assembly file, whose code is smaller than this."""
_POLLER_EVENTS: Final = 128
_POLLER_FRAME_BYTES: Final = 4_096
"""The network poller receives its events in a local array, within this distance of the stack pointer."""


def detect_monitor(thread: Thread, duration_ns: int) -> None:
    """Note a thread that calls `nanosleep` as the monitor, if it is the first of a Go program to sleep for 20 µs."""
    process = thread.process
    if duration_ns == _FIRST_SLEEP_NS and not process.is_checked_for_go:
        process.is_checked_for_go = True
        if has_section(Path(f"/proc/{thread.tid}/exe"), GO_SECTION):  # this opens even a deleted file
            process.go_monitor = thread


def delay_monitor(monitor: Thread) -> Waiting[None]:
    """Before the monitor's sleep, wait until the monitor may have work."""
    if monitor.restarted is not None:  # the sleep has been delayed already, and keeps its deadline
        return
    if any(thread.wait is None for thread in monitor.process.threads if thread is not monitor):
        return  # once awake, the monitor polls as usual until the other threads wait
    is_needed = partial(_is_monitor_needed, monitor, monitor.process.busy_ns + _GO_SLICE_NS)
    if not is_needed() and not monitor.has_signal():
        # A signal ends this wait too, and then interrupts the sleep itself.
        yield Wait(monitor.scheduler.now_ns + _MAX_DELAY_NS, is_needed)


def _is_monitor_needed(monitor: Thread, busy_limit_ns: int) -> bool:
    for thread in monitor.process.threads:
        if thread.wait is None or thread is monitor:
            continue
        # A wait outside a call is a stall, a spin or a preemption. The last matters too: the monitor
        # may then take the P in a short call, which interleaves goroutines and so exposes their races.
        if thread.call is None or not (_is_parked(thread, monitor) or _is_poller(thread)):
            return True
    return monitor.process.busy_ns >= busy_limit_ns


def _is_parked(thread: Thread, monitor: Thread) -> bool:
    """Tell whether a thread waits in the runtime's own `futex` function, where it holds no P.

    The monitor is stopped in the runtime's `nanosleep`, so a `futex` call near that address is the
    runtime's too. The arguments cannot tell, because C code can pass the same ones.
    """
    distance = abs(thread.registers[INSTRUCTION] - monitor.registers[INSTRUCTION])
    return thread.call_name == "futex" and distance < _RUNTIME_CALLS_BYTES


def _is_poller(thread: Thread) -> bool:
    return thread.call_name == "epoll_pwait" and as_int(thread.registers[ARGUMENTS[0]]) == thread.process.go_poller_fd


def detect_poller(thread: Thread, descriptor: int, events_at: int, count: int) -> None:
    """Note the runtime's `epoll` set, if this is the first wait of a Go program that looks like the network poller's.

    A program can have sets of its own. A wait on those holds the P, so it needs the monitor.
    """
    process = thread.process
    if process.go_monitor is None or process.go_poller_fd is not None:
        return
    has_local_array = 0 <= events_at - thread.registers[STACK] < _POLLER_FRAME_BYTES
    if thread.call_name == "epoll_pwait" and count == _POLLER_EVENTS and has_local_array:
        process.go_poller_fd = descriptor


def poll_timeout_ms(thread: Thread, timeout_ms: int) -> int:
    """Return the timeout to use for the current `epoll_wait` of any thread."""
    # Go rounds a delay below 1 ms up, so a timeout of 1 may not wake early. Leave it unchanged.
    return timeout_ms + 1 if timeout_ms > 1 and _is_poller(thread) else timeout_ms
