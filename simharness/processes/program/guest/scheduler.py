"""Runs the threads of a program one at a time. They are real threads, and each one blocks until the scheduler chooses it."""

import _thread
import gc
import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol

from simharness.processes.guest.thread_tracing import trace_function
from simharness.processes.program.guest.sandbox import mark_as_scheduled
from simharness.processes.shared.process_protocol import WALL_START_NS

_allocate_lock: Final = _thread.allocate_lock
_start_thread: Final = _thread.start_new_thread

_TEMPLATE_START_NS: Final = 1_000_000 * 1_000_000_000
"""Steady time in a template. A peer's steady time counts from the boot of its machine."""
COLLECT_EVERY: Final = 1_000
"""Turns between two garbage collections. Collecting at fixed turns runs finalizers at the same place in every run."""
READING_NS: Final = 1_000
"""The time that a reading of a clock takes (ruling PG12). A `datetime` and the float of `time.time()` can both show this step."""
ROUNDS: Final = 1_000
"""After this many waits, polls or clock readings without progress of the engine's time, `ROUNDS_COST_NS` pass.

A program that polls then sees time pass.
"""
ROUNDS_COST_NS: Final = 1_000_000
MAX_ROUNDS_COST_NS: Final = 16_000_000
"""The cost doubles up to this limit while the program runs without waiting. So a loop that runs for 100 ms soon ends."""


class TimeSource(Protocol):
    """The time source of a program's process."""

    now_ns: int
    """The steady time at which the engine began the turn."""
    wall_ns: int
    turns: int
    """How often the program has waited."""
    pending_work_ns: int
    """Computing time that the program must still spend before it continues, because its machine is slow."""
    calls: int
    """The waits and polls since the turn has begun."""

    def wait(self, until_ns: int | None) -> None:
        """Wait until a condition may have changed, at most until `until_ns`."""


class NoEngine:
    """The time source of a template, where modules are imported. There is no input, and waiting takes no real time."""

    def __init__(self) -> None:
        self.now_ns, self.wall_ns = _TEMPLATE_START_NS, WALL_START_NS
        self.turns = self.pending_work_ns = self.calls = 0

    def wait(self, until_ns: int | None) -> None:
        """Set the time to `until_ns`."""
        if until_ns is None:
            raise RuntimeError("a preloaded module waits for something that cannot happen while it is imported")
        self.wall_ns += until_ns - self.now_ns
        self.now_ns = until_ns


def _always() -> bool:
    return True


def _never() -> bool:
    return False


class SimThread:
    """One thread of the program. The real thread is created when it first runs."""

    __slots__ = ("deadline_ns", "end", "ident", "outcome", "ready", "run", "turn_lock")

    def __init__(self, ident: int, run: Callable[[], None] | None, end: Callable[[], object] = _always) -> None:
        self.ident = ident
        self.end = end
        """Called when the thread has ended and its objects are finalized."""
        self.run = run
        """The function that the thread runs."""
        self.turn_lock = _allocate_lock()
        self.turn_lock.acquire()
        self.ready: Callable[[], bool] = _always
        self.deadline_ns: int | None = None
        self.outcome = False

    def start(self) -> None:
        """Call the thread's function, and keep no reference to an object of the program."""
        run, self.run = self.run, None
        assert run is not None, "a thread starts once"
        run()
        self.ready = _always


def _run_and_join(function: Callable[[], None]) -> None:
    """Call a function in a new real thread, and wait until Python has deleted the state of that thread."""
    if sys.version_info >= (3, 13):
        _thread.start_joinable_thread(function).join()
    else:
        started, alive = _allocate_lock(), []

        def run() -> None:
            alive.append(_thread._set_sentinel())  # type: ignore[attr-defined]  # Python releases it last
            alive[0].acquire()
            started.release()
            function()

        started.acquire()
        _start_thread(run, ())
        started.acquire()
        alive[0].acquire()


class ThreadScheduler:
    """Chooses the next thread whenever the running one waits. This is the thread that has waited longest, unless `draw` chooses."""

    def __init__(self, time_source: TimeSource) -> None:
        self.start_clock(time_source)
        self.draw: Callable[[int], int] | None = None
        """Chooses the next thread: it gets the number of threads that can run, and returns an index. None for the default order."""
        self.interrupts: deque[Callable[[], object]] = deque()
        """Signal handlers that the main thread must run before it continues."""
        self.on_resume: Callable[[], None] | None = None
        """Called in a thread when it starts, when it has started another, and when time may have passed."""
        self.main = self.current = SimThread(1, None)
        self._last_ident = 1
        self._waiting: list[SimThread] = []
        self._collect_at_turn = COLLECT_EVERY

    def start_clock(self, time_source: TimeSource) -> None:
        """Take the time from `time_source`, and forget the times of the one before."""
        self.time_source = time_source
        self.processor_ns = 0
        """How long the process has computed."""
        self._last_reading_ns = 0
        self._rounds = 0
        self._rounds_at_ns = -1
        self._busy_until_ns = -1
        self._rounds_cost_ns = ROUNDS_COST_NS

    @property
    def thread_count(self) -> int:
        """Number of threads that have not ended."""
        return len(self._waiting) + 1

    @property
    def waiting(self) -> tuple[SimThread, ...]:
        """The threads that wait, or have not started."""
        return tuple(self._waiting)

    def now_ns(self) -> int:
        """Return the steady virtual time of this peer. Readings of a clock put it ahead of the engine's."""
        return max(self.time_source.now_ns, self._last_reading_ns)

    def wall_ns(self) -> int:
        """Return the wall time of this peer."""
        return self.time_source.wall_ns + self.now_ns() - self.time_source.now_ns

    def count_reading(self) -> None:
        """Spend the time of a clock reading. The engine learns of it only at the next wait, because a turn is expensive."""
        if self.count_round():
            self.block(_always, None)
        self._last_reading_ns = self.now_ns() + READING_NS
        self.processor_ns += READING_NS

    @contextmanager
    def time_stopped(self) -> Iterator[None]:
        """Take back the time of the clock readings in a block, unless the program has waited in it."""
        turns, before = self.time_source.turns, (self._last_reading_ns, self.processor_ns, self._rounds)
        yield
        if self.time_source.turns == turns:
            self._last_reading_ns, self.processor_ns, self._rounds = before

    def wake(self) -> None:
        """Allow a thread switch here if the order of threads is random."""
        # The begin of a turn, such as the search for deadlocks, runs in a thread that already waits. A second wait would
        # replace the condition of the first.
        if self.draw is not None and self._waiting and self.current not in self._waiting and self.draw(2):
            self.block(_always, None)

    def count_poll(self) -> None:
        """Count a poll that needed no wait. Let other threads run after too many without progress of time."""
        self.time_source.calls += 1
        if self.count_round():
            self.block(_always, None)

    def count_round(self) -> bool:
        """Count a clock reading, a poll or a wait. Advance the time if there were too many without progress, and return whether."""
        now_ns = self.time_source.now_ns
        if now_ns != self._rounds_at_ns and now_ns >= self._last_reading_ns:
            self._rounds_at_ns, self._rounds = now_ns, 0
        self._rounds += 1
        is_busy = self._rounds >= ROUNDS
        if is_busy:
            self._rounds = 0
            goes_on = now_ns == self._busy_until_ns
            self._rounds_cost_ns = min(2 * self._rounds_cost_ns, MAX_ROUNDS_COST_NS) if goes_on else ROUNDS_COST_NS
            self.work(self._rounds_cost_ns)
            self._busy_until_ns = self.time_source.now_ns
            self.resumed()
        return is_busy

    def work(self, duration_ns: int) -> None:
        """Use the processor for `duration_ns` in the running thread. No other thread runs meanwhile."""
        end_ns = self.now_ns() + duration_ns
        self.processor_ns += duration_ns
        while self.time_source.now_ns < end_ns:
            self.time_source.wait(end_ns)

    def block(self, ready: Callable[[], bool], deadline_ns: int | None) -> bool:
        """Suspend the running thread; see `blocking.block`."""
        self.time_source.calls += 1
        self.count_round()
        if self.time_source.turns >= self._collect_at_turn:
            self._collect_at_turn += COLLECT_EVERY
            gc.collect()
        thread = self.current
        if thread is not self.main:
            return self._suspend(thread, ready, deadline_ns)
        while True:
            outcome = self._suspend(thread, lambda: bool(self.interrupts) or ready(), deadline_ns)
            if not self.interrupts:
                return outcome
            self.run_interrupts()
            if ready() or (deadline_ns is not None and deadline_ns <= self.now_ns()):
                return ready()

    def stall(self, until_ns: int) -> None:
        """Stop the running thread until a steady time. It runs no signal handlers meanwhile."""
        self._suspend(self.current, _never, until_ns)

    def resumed(self) -> None:
        """Call `on_resume`, if there is one."""
        if self.on_resume is not None:
            self.on_resume()

    def run_interrupts(self) -> None:
        """Run the signal handlers that are due, if this is the main thread."""
        while self.interrupts and self.current is self.main:
            self.interrupts.popleft()()

    def _suspend(self, thread: SimThread, ready: Callable[[], bool], deadline_ns: int | None) -> bool:
        thread.ready, thread.deadline_ns = ready, deadline_ns
        self._waiting.append(thread)
        self._hand_over(thread)
        self.resumed()
        return thread.outcome

    def start_thread(self, run: Callable[[], None], end: Callable[[], object] = _always) -> SimThread:
        """Add a thread that calls `run`, finalizes its objects, and calls `end`. It first runs when another one waits."""
        self._last_ident += 1
        thread = SimThread(self._last_ident, run, end)
        self._waiting.append(thread)
        self.resumed()
        return thread

    def _hand_over(self, thread: SimThread | None) -> None:
        """Run the next thread, and return when `thread` is chosen again."""
        chosen = self._choose()
        self.current = chosen
        if chosen is thread:
            return
        if chosen.run is None:
            chosen.turn_lock.release()
        else:
            _start_thread(self._run_thread, (chosen,))
        if thread is not None:
            thread.turn_lock.acquire()

    def _run_thread(self, thread: SimThread) -> None:
        """Run a thread in a further real thread, and hand over when that one is gone.

        Python finalizes the thread-local objects and context variables of a real thread after its function has returned. That runs
        code of the program, so no other thread may run yet.
        """

        def start() -> None:
            mark_as_scheduled()
            # `threading` would set it later, in place of the one that finds stalls.
            sys.settrace(trace_function())
            self.resumed()
            thread.start()

        _run_and_join(start)
        thread.end()
        self._hand_over(None)

    def _choose(self) -> SimThread:
        """Return the next thread that can run. If there is none, wait for the engine."""
        while True:
            now_ns = self.now_ns()
            able = []
            for thread in self._waiting:
                thread.outcome = thread.ready()
                if thread.outcome or (thread.deadline_ns is not None and thread.deadline_ns <= now_ns):
                    able.append(thread)
                    if self.draw is None:
                        break
            if able:
                chosen = able[0 if self.draw is None or len(able) == 1 else self.draw(len(able))]
                self._waiting.remove(chosen)
                if self.time_source.pending_work_ns:
                    self.work(self.time_source.pending_work_ns)
                    self.time_source.pending_work_ns = 0
                return chosen
            deadlines = [thread.deadline_ns for thread in self._waiting if thread.deadline_ns is not None]
            self.time_source.wait(min(deadlines, default=None))
