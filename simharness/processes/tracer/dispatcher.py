"""Run the threads of one machine, one at a time, on a virtual clock.

The machine calls `Scheduler.run` once per turn. A thread runs for a *slice*, until it waits or has
made a certain number of system calls. Each call goes to its handler in `calls/`. A handler that may
wait is a generator: it yields a `Wait`, and is resumed with the reason for the wake-up.

System calls advance the clock, but computation between them does not. When no thread can run, the
clock jumps to the next timer.

The scheduler relies on every thread being in a ptrace stop, except inside `Thread.resume`. Four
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
import os
import select
from collections import deque
from collections.abc import Callable
from signal import NSIG
from types import GeneratorType
from typing import TYPE_CHECKING, Any, Final

from simharness.processes.shared.outside import raise_if_disk_full, require_space
from simharness.processes.tracer import clock_page, instructions, spins
from simharness.processes.tracer.abi.native import CALL_NAMES, NUMBER
from simharness.processes.tracer.call_results import DONE, DONE_FREE, RUN, RUN_FREE, CallAction
from simharness.processes.tracer.calls import signals
from simharness.processes.tracer.calls.handler import HANDLERS, NotSimulatedCallError
from simharness.processes.tracer.output import trace_call
from simharness.processes.tracer.ptrace import CALL_STOP, ThreadEndedError
from simharness.processes.tracer.shared.guest_script import DUMP_GUEST
from simharness.processes.tracer.threads import CallInterruptedError, Process, Spin, Thread, Wait, Woken

if TYPE_CHECKING:
    from simharness.processes.tracer.machine import Machine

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


def _call_ns(polls: int) -> int:
    """Return the time that a call takes if it is the last of this many consecutive polls."""
    return CALL_NS if polls < _POLLS_PER_DOUBLING else CALL_NS << min(polls // _POLLS_PER_DOUBLING, _MAX_DOUBLINGS)


class SteadyTimer:
    """A callback at a time on the monotonic clock. Set `action` to None to cancel it."""

    __slots__ = ("action", "at_ns")

    def __init__(self, at_ns: int, action: Callable[[], object]) -> None:
        self.at_ns = at_ns
        self.action: Callable[[], object] | None = action


class Scheduler:
    """The clock, timers and run queue of a machine. All times are on its monotonic clock.

    A scheduled thread is either `running`, in `runnable`, or waiting. A waiting thread has
    `thread.wait` set, and each part of that `Wait` is registered in `_timeouts`, `_conditions` or
    `_threads_by_descriptor`. Only `_begin_wait` and `end_wait` change these three.

    Args:
        machine: The machine whose threads to run.
        now_ns: The initial time.
        draw: A seeded `randrange` for thread order and slice lengths, or None for FIFO order.
        watch: Detects threads that spin without making system calls.
    """

    def __init__(
        self, machine: "Machine", now_ns: int, draw: Callable[[int], int] | None, watch: spins.SpinWatch
    ) -> None:
        self._machine = machine
        self._draw = draw
        self._spin_watch = watch
        self.now_ns: int = now_ns
        self.calls = 0
        """Counts process exits and the calls that took time. A restart is not a new call."""
        self.runnable: deque[Thread] = deque()
        self.running: Thread | None = None
        self._limit_ns = 0
        self._slice_start_ns = 0
        self._slices = 0
        self._timer_sequence = 0
        self._timers: list[tuple[int, int, SteadyTimer]] = []
        """A heap of (time, sequence number, timer). Cancelled timers stay until they reach the top."""
        self._timeouts: dict[Thread, SteadyTimer] = {}
        self._conditions: dict[Thread, Callable[[], object]] = {}
        self._poll = select.poll()
        self._threads_by_descriptor: dict[int, Thread] = {}

    def set_timer(self, at_ns: int, action: Callable[[], object]) -> SteadyTimer:
        """Call a function at a time, between two slices."""
        timer = SteadyTimer(at_ns, action)
        self._timer_sequence += 1
        heapq.heappush(self._timers, (at_ns, self._timer_sequence, timer))
        return timer

    def timers_ns(self) -> list[int]:
        """Return the times until the timers expire, the earliest first."""
        return sorted(at_ns - self.now_ns for at_ns, _, timer in self._timers if timer.action is not None)

    def wake(self, thread: Thread, why: Woken = Woken.READY) -> None:
        """Make a waiting thread runnable."""
        self.end_wait(thread)
        thread.woken = why
        if why is Woken.SIGNAL:
            # Run it first, or another thread of its process could take the signal.
            self.runnable.appendleft(thread)
        else:
            self.runnable.append(thread)

    def end_wait(self, thread: Thread) -> None:
        """Cancel a thread's wait, if any, without making the thread runnable."""
        wait = thread.wait
        thread.wait = None
        if wait is None:
            return
        if wait.deadline_ns is not None:
            self._timeouts.pop(thread).action = None
        if wait.is_ready is not None:
            del self._conditions[thread]
        for descriptor, _ in wait.descriptors:
            self._poll.unregister(descriptor)
            del self._threads_by_descriptor[descriptor]
            os.close(descriptor)

    def _begin_wait(self, thread: Thread, wait: Wait) -> None:
        thread.wait = wait
        if wait.deadline_ns is not None:
            self._timeouts[thread] = self.set_timer(wait.deadline_ns, lambda: self.wake(thread, Woken.TIMEOUT))
        if wait.is_ready is not None:
            self._conditions[thread] = wait.is_ready
        for descriptor, events in wait.descriptors:
            self._poll.register(descriptor, events)
            self._threads_by_descriptor[descriptor] = thread

    def wake_ready(self) -> None:
        """Wake the threads with ready descriptors, then those with true conditions, each group oldest wait first."""
        self._machine.virtual_files.update()
        if self._threads_by_descriptor and (ready := dict(self._poll.poll(0))):
            ready_threads = [
                thread for descriptor, thread in self._threads_by_descriptor.items() if descriptor in ready
            ]
            for thread in dict.fromkeys(ready_threads):
                self.wake(thread)
        if self._conditions:
            for thread in [thread for thread, is_ready in self._conditions.items() if is_ready()]:
                self.wake(thread)

    def run(self, limit_ns: int) -> int | None:
        """Run until the clock passes `limit_ns`, or nothing is left to do before then.

        Return when to run again, or None if all threads wait and no timer is set.
        """
        self._limit_ns = limit_ns
        timers = self._timers
        runnable = self.runnable
        while self.now_ns <= limit_ns:
            self._slices += 1
            # Readiness comes before timeouts, as in a kernel that has seen the packet during a pause.
            if not runnable or not self._slices % _SLICES_PER_READINESS_CHECK:
                self.wake_ready()
            has_timer_fired = False
            while timers:
                at_ns, _, timer = timers[0]
                if at_ns > self.now_ns and timer.action is not None:
                    break
                heapq.heappop(timers)
                if timer.action is not None:
                    has_timer_fired = True
                    timer.action()
            if runnable:
                if self._draw is not None and runnable[0].woken is not Woken.SIGNAL:
                    runnable.rotate(self._draw(len(runnable)))
                self._run_slice(runnable.popleft())
            elif not has_timer_fired:
                next_timer_ns = timers[0][0] if timers else None
                if next_timer_ns is None or next_timer_ns > limit_ns:
                    return next_timer_ns
                self.now_ns = next_timer_ns
        return self.now_ns

    def run_alone(self, thread: Thread, is_done: Callable[[], bool]) -> None:
        """Run one thread of the run queue and no other, until it is done or waits."""
        self.runnable.remove(thread)
        self._limit_ns = -1  # each call ends the slice
        for _ in range(SLICE_CALLS):
            self.end_wait(thread)
            self._run_slice(thread)
            if thread.has_ended or thread.call is not None or thread.spin or is_done():
                return

    def _run_slice(self, thread: Thread) -> None:
        self.running = thread
        self._slice_start_ns = self.now_ns
        self.now_ns += self._machine.take_slowness_ns()
        try:
            if not thread.has_ended and (thread.call is None or self._continue_call(thread)):
                self._run_calls(thread, SLICE_CALLS if self._draw is None else 1 + self._draw(_MAX_DRAWN_SLICE))
        except ThreadEndedError:
            thread.call = None
            self._spin_watch.forget()
            if thread.call_name != "exit":  # the whole process ends
                self._machine.processes.reap(thread.process)
        thread.process.last_ran_ns = self.now_ns
        thread.process.busy_ns += self.now_ns - self._slice_start_ns
        self.running = None

    def processor_time_ns(self, process: Process) -> int:
        """Return how long a process has run."""
        is_running = self.running is not None and self.running.process is process
        return process.busy_ns + (self.now_ns - self._slice_start_ns if is_running else 0)

    def _run_calls(self, thread: Thread, calls_left: int) -> None:  # noqa: C901, PLR0912  # the hot loop; a helper costs time
        """Run a thread until it waits, or until its slice ends."""
        machine = self._machine
        watch = self._spin_watch
        while True:
            # Run the thread to its next ptrace stop.
            granted_reads = self._grant_clock_reads(thread, calls_left)
            if thread.spin is None:
                signal = thread.signal
                thread.signal = 0
                has_batch = machine.may_stall and machine.python.stalls.open_batch(thread)
                watch.resumed = thread
                stop = thread.resume(signal)
                watch.resumed = None
                if watch.is_watching:
                    stop = watch.follow(thread, stop)
                if has_batch:
                    machine.python.stalls.close_batch(thread)
            else:
                stop = spins.check_spin(thread, thread.spin)
                thread.woken = None
            if granted_reads:
                calls_left -= self._charge_clock_reads(thread, granted_reads)

            # Handle a stop that is not a system call: a spin, a trapped instruction or a signal.
            if stop != CALL_STOP:
                if thread.spin is not None:
                    self._sleep_in_spin(thread, thread.spin)
                    return
                if stop == DUMP_GUEST and machine.python.stack_reader.is_stack_asked:
                    machine.python.stack_reader.read_stack(thread)
                if stop < NSIG and not instructions.emulate(thread, stop):
                    signals.deliver(thread, stop)
                continue

            takes_time = self._start_call(thread)
            if machine.python.imports.importing is not None:
                machine.python.imports.note_call(thread, takes_time=takes_time)
            if not takes_time:
                continue
            if thread.time_stopped_for:
                if thread.call is not None and not self._continue_call(thread):
                    return
                continue
            if thread.process.is_warm and thread.process not in machine.python.imports.with_effect:
                machine.python.imports.note_effect(thread)

            # Charge the call to the clock and to the slice.
            thread.polls = thread.polls + 1 if thread.call_name in _POLLING_CALLS else 0
            self.now_ns += _call_ns(thread.polls)
            self.calls += thread.restarted is None
            calls_left -= 1
            if thread.call is not None and not self._continue_call(thread):
                return

            # Preemption is a wait that expires at once, unless a stall fault extends it.
            stall_ns = machine.stall_ns(thread) if machine.may_stall else 0
            if stall_ns or not calls_left or self.now_ns > self._limit_ns:
                # The handler expects the kernel to run the call before any other thread runs.
                if thread.is_before_call:
                    thread.run()
                self._begin_wait(thread, Wait(self.now_ns + stall_ns, is_interruptible=False))
                return

    def _grant_clock_reads(self, thread: Thread, calls_left: int) -> int:
        """Let a thread make the clock reads that would only advance the clock, each by the same time. Return how many."""
        machine = self._machine
        is_each_call_watched = (
            machine.may_stall or machine.start.traces_calls or machine.python.imports.importing is not None
        )
        # A spinning thread is single-stepped. It could stop in the middle of a read, and finish it under another grant.
        if is_each_call_watched or thread.time_stopped_for or thread.restart is not None or thread.spin is not None:
            return clock_page.grant_reads(thread, 0, 0)
        next_poll = thread.polls + 1
        read_ns = _call_ns(next_poll)
        until_turn_ends = (self._limit_ns - self.now_ns) // read_ns
        until_reads_slow_down = _POLLS_PER_DOUBLING - next_poll % _POLLS_PER_DOUBLING
        return clock_page.grant_reads(thread, min(calls_left - 1, until_turn_ends, until_reads_slow_down), read_ns)

    def _charge_clock_reads(self, thread: Thread, granted_reads: int) -> int:
        """Charge the reads that a thread has made since the grant, and return their number."""
        reads = clock_page.count_reads(thread, granted_reads)
        thread.polls += reads
        self.now_ns += reads * _call_ns(thread.polls)
        self.calls += reads
        return reads

    def _sleep_in_spin(self, thread: Thread, spin: Spin) -> None:
        """Put a spinning thread to sleep, or abort the turn if the spin cannot end."""
        sleep_ns = spins.sleep_ns(spin)
        can_be_released = (
            self.runnable
            or self._threads_by_descriptor
            or self._conditions
            or self._machine.sigio_owners
            or self.timers_ns()
        )
        if sleep_ns is None or not can_be_released:
            self._machine.python.stack_reader.give_up(thread)
        self._begin_wait(thread, Wait(self.now_ns + sleep_ns))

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
            handler_result = handler.function(thread, *handler.pick(handler.unpack(registers)))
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
            self._begin_wait(thread, wait)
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
            trace_call(thread)

    def _error_result(self, thread: Thread, error: OSError) -> int:
        """Convert a handler's exception to the result of the system call."""
        assert error.errno, error
        raise_if_disk_full(error)
        if isinstance(error, NotSimulatedCallError):
            self._machine.report_not_simulated(thread, error.what)
        return -error.errno
