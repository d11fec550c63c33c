"""Run the threads of one machine, one at a time, on a virtual clock.

`turns.py` calls `Dispatcher.run` once per turn. A thread runs for a *slice*, until it waits or has
made a certain number of system calls. Each call goes to its handler in `calls/`. A handler that may
wait is a generator: it yields a `Wait`, and is resumed with the reason for the wake-up.

System calls advance the clock, but computation between them does not. When no thread can run, the
clock jumps to the next timer.

The dispatcher relies on every thread being in a ptrace stop, except inside `Thread.resume`. Four
cases depart from the normal cycle of resuming a thread, handling its call and advancing the clock:

- *Free* calls (`call_results.py`) and the calls of a debugger must not affect the schedule. They
  take no time, and do not count towards the slice.
- Most clock reads do not stop the thread (`clock_page.py`). They are charged at its next stop.
- A *spinning* thread loops without system calls (`spins.py`). It sleeps instead of being resumed,
  and after each sleep we check whether it has left its loop.
- A *stall* fault ends a slice early, and keeps the thread waiting for a while.
"""

import errno
import heapq
import sys
from collections.abc import Callable
from contextlib import suppress
from signal import NSIG
from types import GeneratorType
from typing import Any, Final

from simharness.processes.faults.delays import PROGRAM_STALLED
from simharness.processes.shared.outside import raise_if_disk_full, require_space
from simharness.processes.tracer import clock_page, instructions, spins
from simharness.processes.tracer.abi.native import CALL_NAMES, NUMBER, RESULT
from simharness.processes.tracer.call_results import DONE, DONE_FREE, RUN, RUN_FREE, CallAction, NotSimulatedCallError
from simharness.processes.tracer.calls import (  # noqa: F401  # importing a module registers its handlers
    children,
    descriptors,
    directories,
    file_status,
    files,
    futexes,
    identity,
    ipc,
    polling,
    processes,
    signals,
    sockets,
    timers,
)
from simharness.processes.tracer.calls.handler import HANDLERS
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.ptrace import CALL_STOP, ThreadEndedError
from simharness.processes.tracer.python_imports import TemplateImports
from simharness.processes.tracer.python_stalls import LineStalls
from simharness.processes.tracer.shared.guest_script import DUMP_GUEST
from simharness.processes.tracer.threads import CallInterruptedError, Spin, Thread, Wait, Woken

CALL_NS: Final = 1_000
"""The virtual time that a call takes. Computing between calls takes none."""
_POLLING_CALLS: Final = frozenset(
    (
        "clock_gettime",
        "gettimeofday",
        "time",
        "times",
        "getrusage",
        "poll",
        "ppoll",
        "select",
        "pselect6",
        "epoll_wait",
        "epoll_pwait",
    )
)
_POLLS_PER_DOUBLING: Final = 500
_MAX_DOUBLINGS: Final = 6
"""A thread that only polls is busy-waiting for time to pass, so its calls take longer and longer."""
SLICE_CALLS: Final = 500
"""A thread that does not wait is preempted after this many calls."""
_MAX_DRAWN_SLICE: Final = 60
"""With a random thread order, slices are short, so that threads are also preempted mid-request."""
_SLICES_PER_READINESS_CHECK: Final = 8
"""While some threads are runnable, we check the waiting threads only this often."""
_PATH_ARGUMENTS: Final = {
    **dict.fromkeys(("open", "stat", "lstat", "access", "readlink", "mkdir", "unlink", "rename", "chdir"), 0),
    **dict.fromkeys(
        ("openat", "newfstatat", "faccessat", "faccessat2", "readlinkat", "mkdirat", "unlinkat", "renameat"), 1
    ),
}
"""For each system call, the index of the argument that `_trace_call` prints as a path."""
_PRINT_AS_HEX_FROM: Final = 1 << 20


def _call_ns(polls: int) -> int:
    """Return the time that a call takes if it is the last of this many consecutive polls."""
    return CALL_NS if polls < _POLLS_PER_DOUBLING else CALL_NS << min(polls // _POLLS_PER_DOUBLING, _MAX_DOUBLINGS)


class Dispatcher:
    """Takes threads from the scheduler of a machine, runs them, and passes their system calls to the handlers."""

    def __init__(self, machine: Machine, watch: spins.SpinWatch) -> None:
        self._machine = machine
        self._scheduler = machine.scheduler
        self._draw = machine.order.randrange if machine.start.thread_order == "drawn" else None
        """Draws the thread order and the slice lengths. None means FIFO order."""
        self._spin_watch = watch
        self.imports = TemplateImports(machine)
        self.line_stalls = LineStalls(machine)
        self.slowness_ns = 0
        """The delay that a `peer_slow` fault adds to the next slice."""
        self._limit_ns = 0
        self._slices = 0

    def run(self, limit_ns: int) -> int | None:
        """Run until the clock passes `limit_ns`, or nothing is left to do before then.

        Return when to run again, or None if all threads wait and no timer is set.
        """
        self._limit_ns = limit_ns
        scheduler = self._scheduler
        heap = scheduler.timers
        runnable = scheduler.runnable
        while scheduler.now_ns <= limit_ns:
            self._slices += 1
            # Readiness comes before timeouts, as in a kernel that has seen the packet during a pause.
            if not runnable or not self._slices % _SLICES_PER_READINESS_CHECK:
                self._machine.wake_ready()
            has_timer_fired = False
            while heap:
                at_ns, _, timer = heap[0]
                if at_ns > scheduler.now_ns and timer.action is not None:
                    break
                heapq.heappop(heap)
                if timer.action is not None:
                    has_timer_fired = True
                    timer.action()
            if runnable:
                if self._draw is not None and runnable[0].woken is not Woken.SIGNAL:
                    runnable.rotate(self._draw(len(runnable)))
                self._run_slice(runnable.popleft())
            elif not has_timer_fired:
                next_timer_ns = heap[0][0] if heap else None
                if next_timer_ns is None or next_timer_ns > limit_ns:
                    return next_timer_ns
                scheduler.now_ns = next_timer_ns
        return scheduler.now_ns

    def run_alone(self, thread: Thread, is_done: Callable[[], bool]) -> None:
        """Run one thread of the run queue and no other, until it is done or waits."""
        self._scheduler.runnable.remove(thread)
        self._limit_ns = -1  # each call ends the slice
        for _ in range(SLICE_CALLS):
            self._scheduler.end_wait(thread)
            self._run_slice(thread)
            if thread.has_ended or thread.call is not None or thread.spin or is_done():
                return

    def _run_slice(self, thread: Thread) -> None:
        scheduler = self._scheduler
        scheduler.running = thread
        scheduler.slice_start_ns = scheduler.now_ns
        scheduler.now_ns += self.slowness_ns
        self.slowness_ns = 0
        try:
            if not thread.has_ended and (thread.call is None or self._continue_call(thread)):
                self._run_calls(thread, SLICE_CALLS if self._draw is None else 1 + self._draw(_MAX_DRAWN_SLICE))
        except ThreadEndedError:
            thread.call = None
            self._spin_watch.forget()
            if thread.call_name != "exit":  # the whole process ends
                thread.process.reap()
        thread.process.last_ran_ns = scheduler.now_ns
        thread.process.busy_ns += scheduler.now_ns - scheduler.slice_start_ns
        scheduler.running = None

    def _run_calls(self, thread: Thread, calls_left: int) -> None:  # noqa: C901, PLR0912  # the hot loop; a helper costs time
        """Run a thread until it waits, or until its slice ends."""
        machine = self._machine
        scheduler = self._scheduler
        watch = self._spin_watch
        while True:
            # Run the thread to its next ptrace stop.
            granted_reads = self._grant_clock_reads(thread, calls_left)
            if thread.spin is None:
                signal = thread.signal
                thread.signal = 0
                has_batch = machine.may_stall and self.line_stalls.open_batch(thread)
                watch.resumed = thread
                stop = thread.resume(signal)
                watch.resumed = None
                if watch.is_watching:
                    stop = watch.follow(machine, thread, stop)
                if has_batch:
                    self.line_stalls.close_batch(thread)
            else:
                stop = spins.check_spin(machine, thread, thread.spin)
                thread.woken = None
            if granted_reads:
                calls_left -= self._charge_clock_reads(thread, granted_reads)

            # Handle a stop that is not a system call: a spin, a trapped instruction or a signal.
            if stop != CALL_STOP:
                if thread.spin is not None:
                    self._sleep_in_spin(thread, thread.spin)
                    return
                if stop == DUMP_GUEST and machine.stack_reader.is_stack_asked:
                    machine.stack_reader.read_stack(thread)
                if stop < NSIG and not instructions.emulate(thread, stop):
                    signals.deliver(machine, thread, stop)
                continue

            takes_time = self._start_call(thread)
            if machine.importer is not None:
                self.imports.note_call(thread, takes_time=takes_time)
            if not takes_time:
                continue
            if thread.time_stopped_for:
                if thread.call is not None and not self._continue_call(thread):
                    return
                continue
            if thread.process.is_warm and thread.process not in self.imports.with_effect:
                self.imports.note_effect(thread)

            # Charge the call to the clock and to the slice.
            thread.polls = thread.polls + 1 if thread.call_name in _POLLING_CALLS else 0
            scheduler.now_ns += _call_ns(thread.polls)
            scheduler.calls += thread.restarted is None
            calls_left -= 1
            if thread.call is not None and not self._continue_call(thread):
                return

            # Preemption is a wait that expires at once, unless a stall fault extends it.
            stall_ns = self._stall_ns(thread) if machine.may_stall else 0
            if stall_ns or not calls_left or scheduler.now_ns > self._limit_ns:
                # The handler expects the kernel to run the call before any other thread runs.
                if thread.is_before_call:
                    thread.run()
                scheduler.begin_wait(thread, Wait(scheduler.now_ns + stall_ns, is_interruptible=False))
                return

    def _grant_clock_reads(self, thread: Thread, calls_left: int) -> int:
        """Let a thread make the clock reads that would only advance the clock, each by the same time. Return how many."""
        machine = self._machine
        is_each_call_watched = machine.may_stall or machine.start.traces_calls or machine.importer is not None
        # A spinning thread is single-stepped. It could stop in the middle of a read, and finish it under another grant.
        if is_each_call_watched or thread.time_stopped_for or thread.restart is not None or thread.spin is not None:
            return clock_page.grant_reads(thread, 0, 0)
        next_poll = thread.polls + 1
        read_ns = _call_ns(next_poll)
        until_turn_ends = (self._limit_ns - self._scheduler.now_ns) // read_ns
        until_reads_slow_down = _POLLS_PER_DOUBLING - next_poll % _POLLS_PER_DOUBLING
        return clock_page.grant_reads(thread, min(calls_left - 1, until_turn_ends, until_reads_slow_down), read_ns)

    def _charge_clock_reads(self, thread: Thread, granted_reads: int) -> int:
        """Charge the reads that a thread has made since the grant, and return their number."""
        reads = clock_page.count_reads(thread, granted_reads)
        thread.polls += reads
        self._scheduler.now_ns += reads * _call_ns(thread.polls)
        self._scheduler.calls += reads
        return reads

    def _sleep_in_spin(self, thread: Thread, spin: Spin) -> None:
        """Put a spinning thread to sleep, or abort the turn if the spin cannot end."""
        sleep_ns = spins.sleep_ns(spin)
        can_be_released = self._scheduler.has_work() or self._machine.sigio_owners
        if sleep_ns is None or not can_be_released:
            self._machine.stack_reader.give_up(thread)
        self._scheduler.begin_wait(thread, Wait(self._scheduler.now_ns + sleep_ns))

    def _stall_ns(self, thread: Thread) -> int:
        """Return how long a thread stalls after its current call, or 0."""
        machine = self._machine
        label = f"{thread.process.name} after {thread.call_name}"
        if thread.process.stalls_itself or thread.call_name == "request":
            return 0
        if not machine.stalls.is_active(machine.turn_ns) or (hit := machine.stalls.visit(label)) is None:
            return 0
        delay_ns = hit.fault.length_ns(machine.scheduler.timers_ns(), needs_timer=False)
        name = f"thread {machine.processes.virtual_id(thread.tid)} of {thread.process.name}"
        machine.log.add(
            PROGRAM_STALLED, thread=name, line=label, nth=hit.nth, delay_ns=delay_ns, code=f"after {thread.call_name}"
        )
        return delay_ns

    def _start_call(self, thread: Thread) -> bool:
        """Call the handler.

        If that returns a generator, store it in the thread. Return whether the call takes time.
        """
        if not thread.process.call_address:
            instructions.prepare_program(thread)
        thread.restarted = thread.restart
        thread.restart = None
        registers = thread.registers
        handler = HANDLERS.get(registers[NUMBER])
        handler_result: Any
        try:
            if handler is None:
                thread.call_name = CALL_NAMES.get(registers[NUMBER], str(registers[NUMBER]))
                raise NotSimulatedCallError(f"system call {thread.call_name}")  # as any handler does
            thread.call_name = handler.name
            handler_result = handler.function(self._machine, thread, *handler.pick(handler.unpack(registers)))
        except OSError as error:
            handler_result = self._error_result(thread, error)
        if type(handler_result) is GeneratorType:
            thread.call = handler_result
            thread.woken = None
            return True
        self._end_call(thread, handler_result)
        return handler_result is not RUN_FREE and handler_result is not DONE_FREE

    def _continue_call(self, thread: Thread) -> bool:
        """Run the generator of a call. Return whether the call has ended."""
        assert thread.call is not None
        woken = thread.woken
        thread.woken = None
        try:
            wait = thread.call.send(woken)
        except StopIteration as stop:
            handler_result = stop.value
        except CallInterruptedError:
            handler_result = DONE
        except OSError as error:
            handler_result = self._error_result(thread, error)
        else:
            thread.polls = 0
            self._scheduler.begin_wait(thread, wait)
            return False
        thread.call = None
        self._end_call(thread, handler_result)
        return True

    def _end_call(self, thread: Thread, handler_result: int | CallAction) -> None:
        if isinstance(handler_result, int):
            if handler_result == -errno.ENOSPC:
                require_space(self._machine.disk.root)
            thread.finish(handler_result)
        else:
            # The thread's state, not the action, decides whether the kernel runs the call.
            # So we only check that the two agree.
            kernel_runs_call = handler_result is RUN or handler_result is RUN_FREE
            assert thread.is_before_call == kernel_runs_call, (thread.call_name, handler_result)
        if self._machine.start.traces_calls:
            _trace_call(self._machine, thread)

    def _error_result(self, thread: Thread, error: OSError) -> int:
        """Convert a handler's exception to the result of the system call."""
        assert error.errno, error
        raise_if_disk_full(error)
        if isinstance(error, NotSimulatedCallError):
            self._machine.output.report_not_simulated(thread, error.what)
        return -error.errno


def _trace_call(machine: Machine, thread: Thread) -> None:
    """Write the call that a thread has just made to standard error, with the virtual time."""
    if thread.is_before_call:
        thread.run()
    arguments = [str(value) if abs(value) < _PRINT_AS_HEX_FROM else hex(value) for value in thread.arguments[:4]]
    if (index := _PATH_ARGUMENTS.get(thread.call_name)) is not None:
        with suppress(OSError):
            arguments[index] = repr(thread.read_text(thread.arguments[index]))
    seconds, rest_ns = divmod(machine.scheduler.now_ns + machine.start.boot_ns, 1_000_000_000)
    result = "(is restarted)" if thread.restart is not None else thread.registers[RESULT]
    name = f"{machine.start.peer} {thread.process.name}[{machine.processes.virtual_id(thread.tid)}]"
    call = f"{thread.call_name}({', '.join(arguments)})"
    sys.stderr.write(f"{seconds:4}.{rest_ns // 1_000:06} {name} {call} = {result}\n")
