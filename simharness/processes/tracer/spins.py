"""Detect a thread that spins without system calls, so that the dispatcher can put it to sleep.

Threads are normally switched only at system calls, so a spinlock would hang its machine. A
real-time timer therefore interrupts a thread that computes for long. If the thread is seen in the
same state twice, `cycles.py` tries to prove that it is in an endless loop.

Real time must not affect the run. So a spinning thread is moved to a canonical state that does not
depend on how many *rounds* (loop iterations) it has run. Any other thread continues as if it had
never been interrupted.
"""

import time
from contextlib import suppress
from typing import Final

from simharness.processes.tracer.abi.c_types import ULONG
from simharness.processes.tracer.cycles import MAX_INCREMENT, CycleState, NoCycleError, Stepper, state_of
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.ptrace import CALL_STOP, INTERRUPT_STOP
from simharness.processes.tracer.threads import Spin, Thread

LOOKS_PER_SECOND: Final = 50
_FIRST_SLEEP_NS: Final = 100_000
_MAX_SLEEP_NS: Final = 100_000_000
"""Sleeps double in length, because each wake-up costs single-stepping through a round."""
_MAX_SLEEPS: Final = 600
"""A spin that outlasts this many sleeps, about a virtual minute, counts as endless."""
_COUNTS_PER_SPIN: Final = 2**38 * MAX_INCREMENT
"""More than a loop can count before it is detected: counting this far takes minutes."""
_BACKOFF_FACTOR: Final = 10
_MAX_BACKOFF_NS: Final = 3_000_000_000
"""After a failed search, guests compute for a multiple of its cost before the next search.

The maximum is far below `turn_seconds`, the real-time limit of a turn.
"""
_USER_TIME_CLOCK: Final = 1
"""CPUCLOCK_VIRT of the kernel."""


class SpinWatch:
    """Interrupts and examines the running thread if it has not stopped for a while.

    The dispatcher sets `resumed` while a thread runs. The first `tick` in that time sets
    `is_watching`, and a later tick interrupts the thread. The dispatcher passes the stop of a
    watched thread to `follow`, or calls `forget` if the thread has died. Both reset the watch.
    """

    def __init__(self) -> None:
        self.resumed: Thread | None = None
        """The thread that the dispatcher has resumed, until it stops."""
        self.is_watching = False
        """Whether a tick has seen that thread. The dispatcher must then pass its stop to `follow`."""
        self.address = 0
        """The instruction at which it was last interrupted, or 0."""
        self._has_interrupted = False
        self._user_ns = 0
        """The user-mode CPU time of the watched process at the last tick."""
        self._backoff_ns = 0
        """How much longer guests must compute before the next search for a cycle."""

    def tick(self) -> None:
        """Interrupt a thread that has computed since the last tick. A signal handler calls this."""
        thread = self.resumed
        if thread is None or self._has_interrupted:
            return
        with suppress(OSError):  # it has just ended
            clock_id = (~thread.process.pid << 3) | _USER_TIME_CLOCK  # the kernel's `make_process_cpuclock`
            user_ns = time.clock_gettime_ns(clock_id)
            # An interrupt could change the result of a system call in progress. Only time spent in
            # user mode proves that the last call has returned.
            if self.is_watching and user_ns > self._user_ns:
                self._backoff_ns = max(0, self._backoff_ns - (user_ns - self._user_ns))
                self._has_interrupted = True
                thread.request_stop()
            self.is_watching = True
            self._user_ns = user_ns

    def forget(self) -> None:
        """Stop watching the thread."""
        self.resumed = None
        self.address = 0
        self.is_watching = False
        self._has_interrupted = False

    def follow(self, machine: Machine, thread: Thread, stop: int) -> int:
        """Run a watched thread until it stops by itself, and return that stop.

        If it spins, set `thread.spin` instead.
        """
        seen_states: dict[CycleState, None] = {}
        while stop == INTERRUPT_STOP:
            state = state_of(thread)
            self.address = state.address
            # Most computations never repeat a state, and so are never stepped.
            if state in seen_states and not self._backoff_ns:
                stop = self._search_for_cycle(machine, thread)
                if thread.spin or stop != INTERRUPT_STOP:
                    break
            seen_states[state] = None
            self._has_interrupted = False
            self.resumed = thread
            stop = thread.resume()
            self.resumed = None
        if self._has_interrupted and stop == CALL_STOP:
            # Our interrupt may have arrived after the stop and still be pending. A dummy call clears
            # it.
            thread.inject("getpid")
        self.forget()
        return stop

    def _search_for_cycle(self, machine: Machine, thread: Thread) -> int:
        """Set `thread.spin` if the thread is provably in a cycle. Return its latest stop."""
        start_ns = time.process_time_ns()
        stepper = Stepper(thread)
        # The memory of a process may be unreadable. Then there is no proof.
        with suppress(NoCycleError, OSError), stepper.stepping():
            cycle = stepper.find_cycle()
            canonical_state = cycle.first_state()
            stepper.step(cycle.states.index(canonical_state) + 1)
            _skip_rounds(machine, thread, cycle.increments)
            thread.spin = Spin(len(cycle.states), canonical_state.address)
        if thread.spin:
            return check_spin(machine, thread, thread.spin)
        self._backoff_ns = min(_BACKOFF_FACTOR * (time.process_time_ns() - start_ns), _MAX_BACKOFF_NS)
        return stepper.stop


def _skip_rounds(machine: Machine, thread: Thread, increments: dict[int, int]) -> None:
    """Fast-forward the loop's counters to the last round in which none exceeds a fixed limit.

    Their current values depend on real time, but the values in that round do not.
    """
    if not increments:
        return
    limit = machine.counter_limit + _COUNTS_PER_SPIN
    values = {address: ULONG.read(thread, address) for address in increments}
    rounds = min((limit - values[address]) // increment for address, increment in increments.items())
    if rounds < 0:
        raise NoCycleError
    machine.counter_limit = limit
    for address, increment in increments.items():
        ULONG.store(thread, address, values[address] + rounds * increment)


def check_spin(machine: Machine, thread: Thread, spin: Spin) -> int:
    """Step a thread through a round. Clear `thread.spin` if it has left its cycle. Return its stop.

    The thread starts in a state that does not depend on real time. So this needs no proof that the memory repeats.
    """
    thread.spin = None
    stepper = Stepper(thread)
    with suppress(NoCycleError), stepper.stepping():
        before = state_of(thread), thread.extended_state()
        stepper.step(spin.steps)
        if (state_of(thread), thread.extended_state()) == before:
            # It may hold a lock in a part of its cycle, so it must not always sleep at the same point.
            stepper.step(machine.order.randrange(spin.steps))
            thread.spin = spin._replace(sleeps=spin.sleeps + 1)
    return stepper.stop


def sleep_ns(spin: Spin) -> int | None:
    """Return how long a spinning thread sleeps now, or None if the spin counts as endless."""
    if spin.sleeps > _MAX_SLEEPS:
        return None
    return min(_FIRST_SLEEP_NS << (spin.sleeps - 1), _MAX_SLEEP_NS)
