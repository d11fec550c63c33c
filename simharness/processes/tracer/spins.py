"""Finds a thread that spins without a system call, so that the scheduler can let it sleep (ruling EX12).

Real time decides only when the tracer looks. A thread in a cycle is then brought into a state that does not depend on how
many rounds it has run. Any other thread goes on as if the tracer had not looked.
"""

import time
from contextlib import suppress
from typing import Final

from simharness.processes.tracer.abi.c_types import ULONG
from simharness.processes.tracer.cycles import MAX_INCREMENT, CycleState, NoCycleError, Stepper, state_of
from simharness.processes.tracer.ptrace import CALL_STOP, INTERRUPT_STOP
from simharness.processes.tracer.threads import Spin, Thread

LOOKS_PER_SECOND: Final = 50
_FIRST_SLEEP_NS, _MAX_SLEEP_NS = 100_000, 100_000_000
"""Each sleep of one spin is twice as long as the last, because each costs the steps of a round."""
_MAX_SLEEPS: Final = 600
"""A spin that outlasts so many sleeps, about a minute, counts as endless."""
_COUNTS_PER_SPIN: Final = 2**38 * MAX_INCREMENT
"""No loop counts so far before it is found: that takes minutes."""
_PAUSE_FACTOR, _MAX_PAUSE_NS = 10, 3_000_000_000
"""After a search in vain, guests compute so many times as long before the next. The maximum is far below `turn_seconds`."""
_USER_TIME_CLOCK: Final = 1
"""CPUCLOCK_VIRT of the kernel."""


class SpinWatch:
    """Looks at the thread that runs, if it has not stopped for a while."""

    def __init__(self) -> None:
        self.resumed: Thread | None = None
        """The thread that the scheduler has resumed, until it stops."""
        self.is_watching = False
        """Whether a tick has seen that thread. The scheduler must then pass its stop to `follow`."""
        self.address = 0
        """The instruction at which it was last interrupted, or 0."""
        self._has_interrupted = False
        self._user_ns = self._pause_ns = 0

    def tick(self) -> None:
        """Interrupt a thread that has computed since the last tick. A signal handler calls this."""
        thread = self.resumed
        if thread is None or self._has_interrupted:
            return
        with suppress(OSError):  # it has just ended
            user_ns = time.clock_gettime_ns(~thread.process.pid << 3 | _USER_TIME_CLOCK)
            # Only time in user mode proves that its last call is over. An interrupt could change the result of that.
            if self.is_watching and user_ns > self._user_ns:
                self._pause_ns = max(0, self._pause_ns - (user_ns - self._user_ns))
                self._has_interrupted = True
                thread.request_stop()
            self.is_watching, self._user_ns = True, user_ns

    def forget(self) -> None:
        """Stop watching the thread."""
        self.resumed, self.address = None, 0
        self.is_watching = self._has_interrupted = False

    def follow(self, thread: Thread, stop: int) -> int:
        """Run a watched thread until it stops by itself, and return that stop. If it spins, set `thread.spin` instead."""
        samples: dict[CycleState, None] = {}
        while stop == INTERRUPT_STOP:
            state = state_of(thread)
            self.address = state.address
            # Most computations never repeat a state, and so are never stepped.
            if state in samples and not self._pause_ns:
                stop = self._search(thread)
                if thread.spin or stop != INTERRUPT_STOP:
                    break
            samples[state] = None
            self._has_interrupted, self.resumed = False, thread
            stop = thread.resume()
            self.resumed = None
        if self._has_interrupted and stop == CALL_STOP:
            thread.inject("getpid")  # the interrupt may have come after the stop. The next stop cancels it
        self.forget()
        return stop

    def _search(self, thread: Thread) -> int:
        start_ns, stepper = time.process_time_ns(), Stepper(thread)
        # The memory of a process may be unreadable. Then there is no proof.
        with suppress(NoCycleError, OSError), stepper.stepping():
            cycle = stepper.find_cycle()
            first = cycle.first_state()
            stepper.step(cycle.states.index(first) + 1)
            _skip_rounds(thread, cycle.increments)
            thread.spin = Spin(len(cycle.states), first.address)
        if thread.spin:
            return check_spin(thread, thread.spin)
        self._pause_ns = min(_PAUSE_FACTOR * (time.process_time_ns() - start_ns), _MAX_PAUSE_NS)
        return stepper.stop


def _skip_rounds(thread: Thread, increments: dict[int, int]) -> None:
    """Advance the counters to the last round in which none exceeds a limit. How far they had come depends on real time."""
    if not increments:
        return
    machine = thread.machine
    limit = machine.counter_limit + _COUNTS_PER_SPIN
    values = {address: ULONG.read(thread, address) for address in increments}
    rounds = min((limit - values[address]) // increment for address, increment in increments.items())
    if rounds < 0:
        raise NoCycleError
    machine.counter_limit = limit
    for address, increment in increments.items():
        ULONG.store(thread, address, values[address] + rounds * increment)


def check_spin(thread: Thread, spin: Spin) -> int:
    """Step a thread through a round. Clear `thread.spin` if it has left its cycle. Return its stop.

    The thread starts in a state that does not depend on real time. So this needs no proof that the memory repeats.
    """
    thread.spin, stepper = None, Stepper(thread)
    with suppress(NoCycleError), stepper.stepping():
        before = state_of(thread), thread.extended_state()
        stepper.step(spin.steps)
        if (state_of(thread), thread.extended_state()) == before:
            # It may hold a lock in a part of its cycle, so it must not always sleep at the same point.
            stepper.step(thread.machine.order.randrange(spin.steps))
            thread.spin = spin._replace(sleeps=spin.sleeps + 1)
    return stepper.stop


def sleep_ns(spin: Spin) -> int | None:
    """Return how long a spinning thread sleeps now, or None if the spin counts as endless."""
    return min(_FIRST_SLEEP_NS << spin.sleeps - 1, _MAX_SLEEP_NS) if spin.sleeps <= _MAX_SLEEPS else None
