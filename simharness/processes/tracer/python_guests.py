"""The tracer's side of the instrumentation in a peer's Python processes.

A process that has loaded `tracer/guest/` is called *warm*. It calls methods of `PythonGuests` by
name, through `guest_script.request`. The tracer gets a warm process to act by sending it a signal,
whose handler then asks for the `reason`. The main exchanges are:

- Shared imports: a template, from which peers are forked, learns which of its imports depend on the
  machine and so cannot be preloaded.
- Stalls: a thread reports each `visit` to a stall point. If a fault strikes there, the thread calls
  `stall` and sleeps.
- Inspections: before a process is killed or the run ends, `inspect` asks it for deadlocks and
  unread errors. The process fetches `thread_states`, and answers with `inspected`.
"""

import hashlib
import os
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn

import msgspec

from simharness.processes.shared.debugger_protocol import DebuggerAction, DebuggerAnswer, DebuggerRequest
from simharness.processes.shared.process_protocol import ALONE_NS, MAX_TURNS_ALONE, Statement, TurnStart
from simharness.processes.tracer import system_files
from simharness.processes.tracer.abi.native import CALL_NAMES, NUMBER
from simharness.processes.tracer.abi.random import GRND_INSECURE
from simharness.processes.tracer.calls import signals
from simharness.processes.tracer.ptrace import CALL_STOP, system_call
from simharness.processes.tracer.shared import visit_batch
from simharness.processes.tracer.shared.guest_script import CALL_GUEST, DUMP_GUEST, INTERRUPT_GUEST, ThreadState
from simharness.processes.tracer.shared.protocol import UnsharedImport
from simharness.processes.tracer.shared.unshared_imports import remaining_imports
from simharness.processes.tracer.threads import Process, Thread, Wait, signal_bit
from simharness.simulator.process_formats.program_events import PROGRAM_STALLED
from simharness.support.project import is_in_packages
from simharness.support.run_context.coverage_arc import Arc

if TYPE_CHECKING:
    from simharness.processes.shared.stall_faults import StallHit
    from simharness.processes.tracer.machine import ExecutableMachine, Shared

_SAME_ON_ALL_MACHINES: Final = frozenset(
    {
        *("getuid", "geteuid", "getgid", "getegid", "sysinfo", "prlimit64", "sched_getaffinity", "clock_getres"),
        *("futex", "getcwd", "request"),
        "gettid",  # each extension in Rust asks for it, and uses it only in messages
    }
)
"""The calls that a shared import may make, besides reading installed files."""
_PATH_ARGUMENTS: Final = {
    **dict.fromkeys(("open", "stat", "lstat", "access", "statfs"), 0),
    **dict.fromkeys(("openat", "newfstatat", "statx", "faccessat", "faccessat2"), 1),
}
_ENDED_BY_ANY_SIGNAL: Final = ("pause", "rt_sigsuspend")
"""Calls in which a program would notice `CALL_GUEST`. Python retries other calls after a signal."""
_GIL_WAIT_NS: Final = 5_000_000
"""The timeout with which a thread waits for the GIL: Python's switch interval."""
_ANSWER_TIMEOUT_NS: Final = 20 * _GIL_WAIT_NS
_ANSWER_STEP_NS: Final = 100_000
"""How long the tracer waits for an answer at the end of the run, and how often it looks."""


class StuckError(Exception):
    """Ends the turn of a machine that has not waited for `turn_seconds`, or in which a thread spins forever."""


@dataclass
class _PendingInspection:
    """An inspection that a process has not answered yet, with its threads as they were before the signal."""

    reason: str
    waits: dict[Thread, Wait | None]
    states: dict[Thread, ThreadState]
    answering: Thread | None = None


class _StallPoint(NamedTuple):
    """The arguments of `StallFaults.visit_line`."""

    line: str
    is_own: bool
    is_concurrent: bool


class PythonGuests:
    """The state that the tracer keeps about the Python processes of one machine.

    Methods marked "Request" are called by a guest. They get the calling thread first, and their
    other arguments and results travel as JSON. Their names appear as strings in `tracer/guest/` and
    `machine.py`. The machine and its scheduler call the remaining methods.
    """

    def __init__(self, machine: "ExecutableMachine", shared: "Shared") -> None:
        self._machine = machine
        self._shared = shared
        self._debugger_answer = DebuggerAnswer()
        self.importing: Thread | None = None
        """The thread of a template that imports modules for the peers."""
        self.unshared: dict[UnsharedImport, None] = {}
        """The imports that a template has given up."""
        self._last_use = ""
        self.is_end_explained = False
        """Whether the first process has reported the error with which it ends."""
        self.exits_after_bug = False
        """Whether the first process exits for an error that no outage causes."""
        self.exiting_in_handler: list[Process] = []
        """The processes that have begun to exit in their handler of the stop signal."""
        self._inspections: dict[Process, _PendingInspection] = {}
        self._pending_stalls: dict[Thread, StallHit] = {}
        """The stall that `visit` has chosen for a thread, until the thread calls `stall`."""
        self._points: list[_StallPoint] = []
        """The stall points, by their numbers in a `VisitBatch`."""
        self._valid_numbers: dict[_StallPoint, int] = {}
        """The points numbered since the latest fault began, which are the tail of `_points`.

        No active fault targets their lines, so their visits may be batched.
        """
        self._waiting_places: dict[Process, list[str]] = {}
        """The answers to the latest `inspect`."""
        self._holds_errors = False
        """Whether an inspection found an error that the program has not read yet, but still could."""
        self.is_stack_asked = False
        """Whether a stuck thread was sent `DUMP_GUEST`. Its output goes to `stack_dump`."""
        self.stack_dump = ""

    # --- imports and events ----------------------------------------------------------------------------------------------

    def watch_calls(self, thread: Thread, is_importing: bool) -> None:
        """Request: start or stop watching the system calls of a template's import."""
        self.importing = thread if is_importing else None

    def note_call(self, thread: Thread) -> None:
        """Signal the template if its call depends on the machine.

        Only the template knows which module made the call.
        """
        if thread is self.importing and _depends_on_machine(thread):
            self._last_use = f"the system call {thread.call_name}"
            signals.send(thread, CALL_GUEST, to_process=False)

    def last_use(self, _thread: Thread) -> str:
        """Request: describe the system call that `note_call` last signalled."""
        return self._last_use

    def give_up_import(
        self, _thread: Thread, running: list[str], resource: str, loaded: list[str] | None, path: list[str]
    ) -> list[str] | None:
        """Request: record that an import cannot be shared, and return its dependencies that still can.

        Return None if the import changes the environment, so that no later import can be shared.

        Args:
            running: The modules that are being imported, outermost first.
            resource: What the import has used, in words.
            loaded: The names in `sys.modules`, or None if the environment has already changed.
            path: The template's `sys.path`.
        """
        names = None if loaded is None else remaining_imports(running, set(loaded), path)
        module = running[-1]
        if names is None:
            self.unshared[UnsharedImport(module, f"uses {resource} and changes the environment on import")] = None
            return None
        self.unshared[UnsharedImport(module, f"uses {resource} on import", tuple(running))] = None
        given_up = [package for cause in self.unshared for package in cause.packages or ()]
        return [name for name in names if not is_in_packages(name, given_up)]

    def explain_listing(self, thread: Thread, directory: str, suffixes: list[str]) -> None:
        """Request: one listing needs only the names with these suffixes, and those given to `look_for`."""
        listing = self._machine.files.listing_of(thread, directory)
        listing.unexplained -= 1
        listing.suffixes.update(map(os.fsencode, suffixes))

    def look_for(self, thread: Thread, directory: str, names: list[str]) -> None:
        """Request: an import depends on whether the directory contains these names."""
        self._machine.files.listing_of(thread, directory).wanted.update(map(os.fsencode, names))

    def begin_command(self, thread: Thread, statements_flag: int) -> None:
        """Request: the process has installed its signal handlers, and is about to run its command."""
        thread.process.is_warm = True
        thread.process.stalls_itself = False
        thread.process.statements_flag = statements_flag
        self._machine.statements.set_flag(thread.process)
        if self._machine.may_stall:
            signals.send(thread, CALL_GUEST, to_process=False)

    def random_state(self, thread: Thread, address: int, size: int) -> None:
        """Request: `reseed` may overwrite this memory. A size of 0 withdraws the permission."""
        thread.process.random_state = range(address, address + size)

    def reseed(self, seed: int) -> None:
        """Give `random` a new state in each process that has not chosen its own seed."""
        for process in self._machine.processes.alive:
            if (state := process.random_state) and process.threads:
                # Derive the new state from the old, so that equal states stay equal. A server that
                # forks in C gives all workers the same state, and that may be the bug to find.
                thread = process.threads[0]
                mixed = hashlib.shake_128(seed.to_bytes(8) + thread.read(state.start, len(state)))
                thread.write(state.start, mixed.digest(len(state)))

    def event(self, thread: Thread, kind: str, fields: dict[str, Any], even_if_closed: bool) -> None:
        """Request: record an event."""
        log = self._machine.log
        inspection = self._inspections.get(thread.process)
        # `_wait_for_answers` closes the log, but the findings of the inspection must get through.
        is_answer = inspection is not None and inspection.answering is thread and inspection.reason == "end"
        log.record(kind, fields, even_if_closed=even_if_closed or is_answer)

    def statement(self, thread: Thread, connection: int, text: str, is_in_transaction: bool) -> int:
        """Request: announce an SQLite statement. Return how long to sleep before asking again, or 0."""
        return self._machine.statements.wait_ns(
            thread, Statement(thread.process.id, connection, text, is_in_transaction)
        )

    def mute(self, thread: Thread, is_muted: bool) -> bool:
        """Request: set `Thread.is_muted`, and return its old value."""
        was_muted = thread.is_muted
        thread.is_muted = is_muted
        return was_muted

    def is_first_process(self, thread: Thread) -> bool:
        """Request: return whether this is the machine's main process, which has no parent to judge it."""
        return thread.process is self._machine.main

    def explain_end(self, thread: Thread) -> None:
        """Request: the process has reported its fatal error, so exit status 1 is not a second failure."""
        self.is_end_explained |= thread.process is self._machine.main

    def exit_after_bug(self, thread: Thread) -> None:
        """Request: the process is exiting because of an error that an outage cannot explain."""
        self.exits_after_bug |= thread.process is self._machine.main

    def exit_in_handler(self, thread: Thread) -> None:
        """Request: the process is exiting in its handler for the stop signal."""
        self.exiting_in_handler.append(thread.process)

    # --- the debugger ----------------------------------------------------------------------------------------------------

    def enter_debugger(self, thread: Thread, is_inside: bool) -> bool:
        """Request: set `Thread.is_in_debugger`, and return its old value."""
        was_inside = thread.is_in_debugger
        thread.is_in_debugger = is_inside
        return was_inside

    def is_debugger_due(self, _thread: Thread) -> bool:
        """Request: return whether the virtual time given to `run --debug` has been reached."""
        start = self._machine.start
        return start.debug_at_ns is not None and self._machine.scheduler.now_ns + start.boot_ns >= start.debug_at_ns

    def ask_engine(self, _thread: Thread, action: DebuggerAction, text: str) -> None:
        """Request: forward a debugger's message to the engine.

        The guest fetches the answer separately, because a request with a long answer is made twice.
        """
        self._debugger_answer = self._shared.ask_for_debugger(DebuggerRequest(action, text))

    def debugger_answer(self, _thread: Thread) -> tuple[bool, str]:
        """Request: return the answer to the last `ask_engine`."""
        return self._debugger_answer.is_open, self._debugger_answer.line

    # --- coverage --------------------------------------------------------------------------------------------------------

    def measured_packages(self, _thread: Thread) -> tuple[str, ...] | None:
        """Request: return the installed packages to measure, or None if coverage is off."""
        return self._machine.start.template.measured_packages

    def arc(self, _thread: Thread, file: str, module: str, start: int, end: int) -> None:
        """Request: record a coverage arc. Guests cannot buffer arcs, as they may be killed at any call."""
        self._shared.arcs.append(Arc(file, module, start, end))

    def note_if_unmeasured(self, process: Process) -> None:
        """Report a Python process that is past its start, and has not loaded the code of `tracer/guest/`."""
        start = self._machine.start
        is_wanted = start.template.measured_packages is not None and start.site_hook is not None  # not in a template
        if is_wanted and process.is_python and not process.is_warm:
            self._shared.unmeasured.append(process.name)

    # --- stalls ----------------------------------------------------------------------------------------------------------

    def begin_stalls(self) -> None:
        """Tell each warm process that a stall fault has begun.

        Until a process has handled the signal, it stalls at system calls instead of at source
        lines.
        """
        self._valid_numbers.clear()
        for process in self._machine.processes.alive:
            if not process.stalls_itself:
                _call_guest(process)

    def reason(self, thread: Thread) -> str:
        """Request: return why the tracer sent a signal, either "stall" or the reason given to `inspect`."""
        if (inspection := self._inspections.get(thread.process)) is not None:
            inspection.answering = thread
            return inspection.reason
        thread.process.stalls_itself = True
        return "stall"

    def visited_lines(self, _thread: Thread) -> object:
        """Request: return `StallFaults.lines` as plain values."""
        return msgspec.to_builtins([*self._machine.stalls.lines.values()])

    def open_batch(self, thread: Thread) -> bool:
        """Tell a thread that is about to run how many visits it may batch (see `visit_batch.py`).

        Return whether it may batch any. If so, call `close_batch` at the thread's next stop.
        """
        if not thread.process.visit_batch:
            return False
        limit = visit_batch.MAX_VISITS
        for active in self._machine.stalls.active:
            limit = active.safe_visits(limit)
        first_valid = len(self._points) - len(self._valid_numbers)
        try:
            thread.write(thread.process.visit_batch, visit_batch.HEADER.pack(0, limit, first_valid))
        except OSError:  # the process was killed, which resuming it reports
            return False
        return limit > 0

    def close_batch(self, thread: Thread) -> None:
        """Count the visits that a thread has listed since `open_batch`."""
        try:
            memory = thread.read(thread.process.visit_batch, visit_batch.SIZE)
            thread.write(thread.process.visit_batch, bytes(visit_batch.HEADER.size))
        except OSError:  # it was killed from outside, which aborts the run
            return
        for number in visit_batch.listed_points(memory):
            line, is_own, is_concurrent = self._points[number]
            hit = self._machine.stalls.visit_line(line, is_own=is_own, is_concurrent=is_concurrent)
            assert hit is None, line

    def _assign_point_number(self, point: _StallPoint) -> int | None:
        """Return the point's number for batches, or None if an active fault targets its line."""
        if point not in self._valid_numbers:
            if any(active.fault.line == point.line for active in self._machine.stalls.active):
                return None
            self._valid_numbers[point] = len(self._points)
            self._points.append(point)
        return self._valid_numbers[point]

    def visit(
        self, thread: Thread, line: str, is_own: bool, is_concurrent: bool, batch: int
    ) -> tuple[int | None, int | None]:
        """Request: count a visit to a stall point. `batch` is the address of the `VisitBatch`.

        Return a pair:

        - The maximum length of the stall to make here, 0 for no stall, or None if all faults have
          ended.
        - The point's number for batches, or None if the next visit needs a request too.
        """
        if not self._machine.may_stall:
            thread.process.stalls_itself = False
            return None, None
        thread.process.visit_batch = batch
        number = self._assign_point_number(_StallPoint(line, is_own, is_concurrent))
        if (hit := self._machine.stalls.visit_line(line, is_own=is_own, is_concurrent=is_concurrent)) is None:
            return 0, number
        self._pending_stalls[thread] = hit
        return hit.fault.fault.delay_ns, number

    def stall(self, thread: Thread, fields: dict[str, str], loop_timers_ns: list[int] | None) -> int:
        """Request: record the stall that `visit` announced, and return its length.

        If an event loop stalls, `loop_timers_ns` has the deadlines of the loop's timers.
        """
        scheduler = self._machine.scheduler
        hit = self._pending_stalls.pop(thread)
        if loop_timers_ns is None:
            delay_ns = hit.fault.length_ns(scheduler.timers_ns(), needs_timer=False)
        else:
            delay_ns = hit.fault.length_ns([at_ns - scheduler.now_ns for at_ns in loop_timers_ns], needs_timer=True)
        self._machine.log.add(PROGRAM_STALLED, **fields, nth=hit.nth, delay_ns=delay_ns)
        return delay_ns

    # --- a thread that does not wait -------------------------------------------------------------------------------------

    def now_ns(self, _thread: Thread) -> int:
        """Request: return the monotonic time, which a thread uses to notice that it is spinning."""
        return self._machine.scheduler.now_ns

    def ask_for_stack(self, thread: Thread) -> None:
        """Stop a thread that is running right now, so that the scheduler calls `read_stack`."""
        self.is_stack_asked = True
        with suppress(OSError):  # it has just ended
            system_call("tkill", thread.tid, DUMP_GUEST)

    def give_up(self, thread: Thread) -> NoReturn:
        """Abort the turn because a thread spins forever. Read its Python stack first, if it has one.

        Raises:
            StuckError: Always.
        """
        if thread.process.is_warm and thread.signal_masks().interrupting & signal_bit(DUMP_GUEST):
            self.ask_for_stack(thread)
            if thread.resume() == DUMP_GUEST:
                self.read_stack(thread)
        raise StuckError

    def read_stack(self, thread: Thread) -> NoReturn:
        """Deliver `DUMP_GUEST`, and collect the handler's output in `stack_dump`.

        Raises:
            StuckError: Always. The signal has come at a real time, so the run must not go on.
        """
        stop = thread.resume(DUMP_GUEST)
        while stop == CALL_STOP and CALL_NAMES.get(thread.registers[NUMBER]) == "write":
            _, address, size, *_ = thread.arguments
            self.stack_dump += thread.read(address, size).decode(errors="replace")
            thread.finish(size)
            stop = thread.resume()
        raise StuckError

    # --- inspections -----------------------------------------------------------------------------------------------------

    def inspect(self, reason: str, processes: Iterable[Process] | None = None) -> dict[Process, list[str]]:
        """Ask processes (by default all) to report their unread errors and deadlocks.

        `reason` is "exit", "kill" or "end" (of the run). For "end", the result says where the
        threads and tasks of each process wait. The main thread answers in a signal handler, so a
        process whose main thread blocks all signals is missing from the result.
        """
        scheduler = self._machine.scheduler
        self._waiting_places = {}
        for process in list(self._machine.processes.alive if processes is None else processes):
            if any(thread.wait and thread.wait.is_interruptible for thread in process.threads):
                self.note_if_unmeasured(process)
            if not (process.is_warm and process.threads):
                continue
            scheduler.wake_ready()  # else a thread whose data has come would look blocked
            inspection = _PendingInspection(
                reason, {thread: thread.wait for thread in process.threads}, self._read_thread_states(process)
            )
            if _interrupt_guest(process) or _call_guest(process):
                self._inspections[process] = inspection
                if (thread := process.threads[0]) in scheduler.runnable:
                    scheduler.run_alone(thread, partial(self._waiting_places.__contains__, process))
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
            if any(process.threads and process.is_warm for process in self._inspections):
                machine.scheduler.run(limit_ns)
        machine.log.is_closed = False

    def thread_states(self, thread: Thread, own_ident: int) -> list[ThreadState]:
        """Request: return how the process's threads wait, or waited before the signal of an inspection."""
        states = self._read_thread_states(thread.process)
        if (inspection := self._inspections.get(thread.process)) is not None:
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
        return any(timer.left_ns() for timer in thread.process.timers.values())

    def inspected(self, thread: Thread, places: list[str], holds_errors: bool) -> None:
        """Request: deliver the answer to `inspect`."""
        self._inspections.pop(thread.process, None)
        self._waiting_places[thread.process] = places
        self._holds_errors |= holds_errors

    def judge_held_errors(self, turn: TurnStart) -> list[dict[str, Any]]:
        """After the run, return failure events for the errors that the program never reads.

        The program may have been about to read an error when the run ended. So the machine runs on
        alone, without packets and without recording other events, for two phases. In the second
        phase, its connections to other peers are reset.
        """
        if not self._holds_errors:
            return []
        machine = self._machine
        now_ns = turn.now_ns
        events = []
        machine.log.is_closed = True
        for resets_connections in (False, True):
            end_ns = now_ns + ALONE_NS
            for _ in range(MAX_TURNS_ALONE):
                end = machine.run_turn(TurnStart(now_ns, turn.wall_ns + now_ns - turn.now_ns))
                events += end.events
                if now_ns >= end_ns:
                    break
                # The program may wait for an answer without a timeout. A reset lets it go on.
                if not (resets_connections and machine.stack.fail_remote_connections()):
                    now_ns = end_ns if end.wake_ns is None else max(now_ns, min(end.wake_ns, end_ns))
        self.inspect("exit")
        return events + machine.log.take()


def _depends_on_machine(thread: Thread) -> bool:
    """Tell whether the current call of a template keeps the peers from sharing an import."""
    if thread.call_name == "clock_gettime":
        # Python reads the monotonic clock whenever it takes a lock. That is harmless, because the
        # template's clock is behind every peer's clock.
        return thread.arguments[0] != time.CLOCK_MONOTONIC
    if thread.call_name == "getrandom":
        # Rust seeds its hash tables with GRND_INSECURE. Peers may share that seed, just as they share
        # Python's hash seed.
        return not thread.arguments[2] & GRND_INSECURE
    if thread.call_name in _SAME_ON_ALL_MACHINES:
        return False
    if thread.call_name == "statfs":  # libselinux, which many wheels include, looks for its file system
        return _path_read(thread) not in {"/sys/fs/selinux", "/selinux"}
    # Extensions in Rust read `/proc/self/cgroup` to count the processors, and libselinux reads `/proc/filesystems`.
    return not system_files.is_same_on_all_machines(_path_read(thread))


def _path_read(thread: Thread) -> str:
    """Return the path that the current call opens, describes or reads, or an empty string."""
    name = thread.call_name
    machine = thread.machine
    with suppress(OSError):
        if name in _PATH_ARGUMENTS:
            address = thread.arguments[_PATH_ARGUMENTS[name]]
            path = thread.read_text(address) if address else ""
            if path:
                return path
        if name in {"read", "fstat", "newfstatat", "statx", "lseek", "ioctl"}:
            path = machine.files.guest_path(thread.process.link(f"fd/{thread.arguments[0]}"))
            return path.replace(f"/proc/{machine.processes.virtual_id(thread.process.pid)}/", "/proc/self/")
    return ""


def _running_state(thread: Thread) -> ThreadState:
    return ThreadState(thread.thread_pointer(), is_blocked=False, waits_in_process=False)


def _call_guest(process: Process) -> bool:
    """Send `CALL_GUEST` to the main thread if that is harmless. Return whether it was sent."""
    if not process.is_warm or not process.threads or process.threads[0].call_name in _ENDED_BY_ANY_SIGNAL:
        return False
    return _send_if_handled(process.threads[0], CALL_GUEST)


def _interrupt_guest(process: Process) -> bool:
    """Send `INTERRUPT_GUEST` to the main thread if it is waiting. Return whether it was sent."""
    thread = process.threads[0]
    if (wait := thread.wait) is None or not wait.is_interruptible:
        return False
    is_short = wait.deadline_ns is not None and wait.deadline_ns <= thread.machine.scheduler.now_ns + _GIL_WAIT_NS
    if is_short and thread.call_name == "futex":
        return False  # The thread may be waiting for the GIL, which the handler needs too.
    return _send_if_handled(thread, INTERRUPT_GUEST)


def _send_if_handled(thread: Thread, number: int) -> bool:
    masks = thread.signal_masks()
    is_handled = bool(masks.caught & ~masks.blocked & signal_bit(number))
    if is_handled:
        signals.send(thread, number, to_process=False)
    return is_handled
