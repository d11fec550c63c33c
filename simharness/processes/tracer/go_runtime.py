"""Skip the wake-ups of Go's runtime that find nothing to do. They are half of the work of an idle server.

Both savings only make a wait last longer than requested, which Linux allows too.

- The *monitor* thread (`sysmon`) starts to poll every 20 µs whenever its process wakes up. It matters
  only while another thread keeps Go's processor from the other goroutines: by blocking in a system
  call or in C code, by stalling or spinning, or by running for long. So `delay_monitor` holds it
  until one of these happens.
- The *network poller* rounds the time until the next timer down to milliseconds. It therefore wakes
  too early, and waits for one more millisecond. `poll_timeout_ms` joins the two waits.

The runtime's own waits are recognised by their calls. A wait that is not recognised counts as
blocking, so if a future Go waits differently, it only loses the savings.
"""

from functools import partial
from pathlib import Path
from typing import Final

from simharness.processes.tracer.abi.c_types import as_int
from simharness.processes.tracer.abi.native import ARGUMENTS, INSTRUCTION, STACK
from simharness.processes.tracer.symbols import has_section
from simharness.processes.tracer.threads import Thread, Wait, Waiting

_GO_SECTION: Final = ".go.buildinfo"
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


def is_monitor(thread: Thread, duration_ns: int) -> bool:
    """Tell whether a thread that calls `nanosleep` is the monitor, which is the first to sleep for 20 µs."""
    process = thread.process
    if duration_ns == _FIRST_SLEEP_NS and not process.is_checked_for_go:
        process.is_checked_for_go = True
        if has_section(Path(f"/proc/{thread.tid}/exe"), _GO_SECTION):  # this opens even a deleted file
            process.go_monitor = thread
    return thread is process.go_monitor


def delay_monitor(monitor: Thread) -> Waiting[None]:
    """Before the monitor's sleep, wait until the monitor may have work."""
    is_needed = partial(_is_monitor_needed, monitor, monitor.process.busy_ns + _GO_SLICE_NS)
    if monitor.restarted is None and not is_needed() and not monitor.has_signal():
        # A signal ends this wait too, and then interrupts the sleep itself.
        yield Wait(monitor.machine.scheduler.now_ns + _MAX_DELAY_NS, is_needed)


def _is_monitor_needed(monitor: Thread, busy_limit_ns: int) -> bool:
    now_ns = monitor.machine.scheduler.now_ns
    for thread in monitor.process.threads:
        if thread.wait is None or thread is monitor:
            continue
        if thread.call is None:
            # A preempted thread's wait ends at once. A stall or a spin lasts.
            if (thread.wait.deadline_ns or 0) > now_ns:
                return True
        elif not (_is_parked(thread, monitor) or _is_poller(thread)):
            return True
    return monitor.process.busy_ns >= busy_limit_ns


def _is_parked(thread: Thread, monitor: Thread) -> bool:
    """Tell whether a thread waits in the runtime's own `futex` function. C code can pass the same arguments."""
    distance = abs(thread.registers[INSTRUCTION] - monitor.registers[INSTRUCTION])
    return thread.call_name == "futex" and distance < _RUNTIME_CALLS_BYTES


def _is_poller(thread: Thread) -> bool:
    return thread.call_name == "epoll_pwait" and as_int(thread.registers[ARGUMENTS[0]]) == thread.process.go_poller_fd


def poll_timeout_ms(thread: Thread, descriptor: int, events_at: int, count: int, timeout_ms: int) -> int:
    """Return the timeout to use for an `epoll_wait` of any thread, given the call's arguments.

    The first call that looks like the network poller's identifies the runtime's `epoll` set. A program
    can have sets of its own, and a wait on those keeps the processor.
    """
    process = thread.process
    if process.go_monitor is None or thread.call_name != "epoll_pwait":
        return timeout_ms
    if process.go_poller_fd is None:
        has_local_array = 0 <= events_at - thread.registers[STACK] < _POLLER_FRAME_BYTES
        if count == _POLLER_EVENTS and has_local_array:
            process.go_poller_fd = descriptor
    # The poller rounds a time below one millisecond up, so a timeout of 1 may be long enough.
    return timeout_ms + 1 if timeout_ms > 1 and descriptor == process.go_poller_fd else timeout_ms
