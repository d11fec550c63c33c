"""Ask Python processes for the failures that only they can see, before it is too late.

A deadlock, or an exception in a future that was never read, does not show in any system call. So
the tracer *inspects* a process before killing it, and at the end of the run. This works only for
*warm* processes, which have loaded `guest/process.py`.

1. `inspect` saves how each thread waits, and signals the main thread.
2. The signal handler asks for the reason, which leads to `begin_answer`.
3. The handler fetches `thread_states` and `has_timers`, and reports any failures as events.
4. The handler finishes with `inspected`.

The signal itself wakes the main thread, which would hide a deadlock. Step 3 therefore gets the
states that step 1 has saved. A thread that has run in between counts as not blocked.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Final

from simharness.processes.tracer.dispatcher import Dispatcher
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.shared.guest_script import ThreadState
from simharness.processes.tracer.signals import GIL_WAIT_NS, call_guest, interrupt_guest
from simharness.processes.tracer.threads import Process, Thread, Wait, signal_bit

_ANSWER_TIMEOUT_NS: Final = 20 * GIL_WAIT_NS
_ANSWER_STEP_NS: Final = 100_000
"""How long the tracer waits for an answer at the end of the run, and how often it looks."""


@dataclass
class _PendingInspection:
    """An inspection that a process has not answered yet, with its threads as they were before the signal."""

    reason: str
    waits: dict[Thread, Wait | None]
    states: dict[Thread, ThreadState]
    answering: Thread | None = None


class Inspections:
    """The inspections of one machine. Processes call the methods marked "Request" through `python_guests.py`."""

    def __init__(self, machine: Machine, dispatcher: Dispatcher) -> None:
        self._machine = machine
        self._dispatcher = dispatcher
        self._pending: dict[Process, _PendingInspection] = {}
        self._waiting_places: dict[Process, list[str]] = {}
        """The answers to the latest `inspect`."""
        self.holds_errors = False
        """Whether an inspection found an error that the program has not read yet, but still could."""

    def begin_answer(self, thread: Thread) -> str | None:
        """Note that this thread answers its process's inspection. Return the reason, or None if none is pending."""
        inspection = self._pending.get(thread.process)
        if inspection is None:
            return None
        inspection.answering = thread
        return inspection.reason

    def may_use_closed_log(self, thread: Thread) -> bool:
        """Return whether the thread is reporting findings, for which `_wait_for_answers` waits with the log closed."""
        inspection = self._pending.get(thread.process)
        return inspection is not None and inspection.answering is thread and inspection.reason == "end"

    def inspect(self, reason: str, processes: Iterable[Process] | None = None) -> dict[Process, list[str]]:
        """Ask processes (by default all) to report their unread errors and deadlocks.

        `reason` is "exit", "kill" or "end" (of the run). For "end", the result says where the
        threads and tasks of each process wait. The main thread answers in a signal handler, so a
        process whose main thread blocks all signals is missing from the result.
        """
        self._waiting_places = {}
        for process in list(self._machine.processes.alive if processes is None else processes):
            if any(thread.wait and thread.wait.is_interruptible for thread in process.threads):
                self._machine.note_if_unmeasured(process)
            if not (process.is_warm and process.threads):
                continue
            self._machine.wake_ready()  # else a thread whose data has come would look blocked
            inspection = _PendingInspection(
                reason, {thread: thread.wait for thread in process.threads}, self._read_thread_states(process)
            )
            if interrupt_guest(process) or call_guest(process):
                self._pending[process] = inspection
                if (thread := process.threads[0]) in thread.scheduler.runnable:
                    self._dispatcher.run_alone(thread, partial(self._waiting_places.__contains__, process))
        if reason == "end":
            self._wait_for_answers()
        return self._waiting_places

    def inspect_if_fatal(self, process: Process, number: int) -> None:
        """Inspect a process that is about to get a signal, if it will die without running any code."""
        masks = process.threads[0].signal_masks()
        if masks.interrupting & ~masks.caught & signal_bit(number):
            self.inspect("kill", [process])

    def _wait_for_answers(self) -> None:
        """Let all threads run for a moment, unrecorded, if a main thread needs the GIL that another one holds."""
        machine = self._machine
        machine.log.is_closed = True
        start_ns = machine.scheduler.now_ns
        for limit_ns in range(start_ns, start_ns + _ANSWER_TIMEOUT_NS, _ANSWER_STEP_NS):
            if any(process.threads and process.is_warm for process in self._pending):
                self._dispatcher.run(limit_ns)
        machine.log.is_closed = False

    def thread_states(self, thread: Thread, own_ident: int) -> list[ThreadState]:
        """Request: return how the process's threads wait, or waited before the signal of an inspection."""
        states = self._read_thread_states(thread.process)
        if (inspection := self._pending.get(thread.process)) is not None:
            for other in states:
                has_not_run = other in inspection.waits and (other is thread or other.wait is inspection.waits[other])
                states[other] = inspection.states[other] if has_not_run else _running_state(other)
        # Python's ident is the thread pointer plus a constant that depends on the CPU and the C
        # library.
        offset = own_ident - thread.thread_pointer()
        return [state._replace(ident=state.ident + offset) for state in states.values()]

    def _read_thread_states(self, process: Process) -> dict[Thread, ThreadState]:
        queues = [queue for (space, _), queue in self._machine.futexes.items() if space is process.address_space]
        states = {}
        for thread in process.threads:
            if thread.wait is None or thread.wait.deadline_ns is not None:
                states[thread] = _running_state(thread)
            else:
                on_private_futex = any(thread in queue for queue in queues)
                states[thread] = ThreadState(
                    thread.thread_pointer(), is_blocked=True, waits_in_process=on_private_futex
                )
        return states

    def has_timers(self, thread: Thread) -> bool:
        """Request: return whether a timer will send a signal to the process."""
        return self._machine.timers[thread.process].is_any_armed()

    def inspected(self, thread: Thread, places: list[str], holds_errors: bool) -> None:
        """Request: deliver the answer to `inspect`."""
        self._pending.pop(thread.process, None)
        self._waiting_places[thread.process] = places
        self.holds_errors |= holds_errors


def _running_state(thread: Thread) -> ThreadState:
    return ThreadState(thread.thread_pointer(), is_blocked=False, waits_in_process=False)
