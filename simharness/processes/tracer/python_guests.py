"""The tracer's side of Python commands that start warm. The other side is in `tracer/guest/`."""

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
"""Python repeats other calls after a signal, so the program does not notice `CALL_GUEST`."""
_GIL_WAIT_NS: Final = 5_000_000
"""The timeout with which a thread waits for the GIL: Python's switch interval."""
_ANSWER_NS, _ANSWER_STEP_NS = 20 * _GIL_WAIT_NS, 100_000
"""How long the tracer waits for an answer at the end of the run, and how often it looks."""


class StuckError(Exception):
    """Ends the turn of a machine that has not waited for `turn_seconds`, or in which a thread spins forever."""


@dataclass
class _Question:
    """An inspection that a process has not answered yet, with its threads as they were before the signal."""

    reason: str
    waits: dict[Thread, Wait | None]
    states: dict[Thread, ThreadState]
    answering: Thread | None = None


class _Point(NamedTuple):
    """The arguments of `StallFaults.visit_line`."""

    line: str
    is_own: bool
    is_concurrent: bool


class PythonGuests:
    """Answers the requests of the Python processes of one machine. The first argument of each is the thread that asks."""

    def __init__(self, machine: "ExecutableMachine", shared: "Shared") -> None:
        self._machine, self._shared = machine, shared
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
        self._questions: dict[Process, _Question] = {}
        self._hits: dict[Thread, StallHit] = {}
        self._points: list[_Point] = []
        """The stall points, by their numbers in a `VisitBatch`."""
        self._valid_numbers: dict[_Point, int] = {}
        """The last entries of `_points`: those since the latest fault began. No fault aims at their lines."""
        self._places: dict[Process, list[str]] = {}
        self._holds_errors = self.is_stack_asked = False
        self.stack_dump = ""

    # --- imports and events ----------------------------------------------------------------------------------------------

    def watch_calls(self, thread: Thread, is_importing: bool) -> None:
        """Begin or end the imports of a template."""
        self.importing = thread if is_importing else None

    def note_call(self, thread: Thread) -> None:
        """Tell a template of a call that uses its machine. Only the template knows which module has made it."""
        if thread is self.importing and _uses_machine(thread):
            self._last_use = f"the system call {thread.call_name}"
            signals.send(thread, CALL_GUEST, to_process=False)

    def last_use(self, _thread: Thread) -> str:
        """Describe the last call of which a template was told."""
        return self._last_use

    def give_up_import(
        self, _thread: Thread, running: list[str], resource: str, loaded: list[str] | None, path: list[str]
    ) -> list[str] | None:
        """Note that an import has used a peer, and return `remaining_imports`. `loaded` is None if it has changed variables."""
        names = None if loaded is None else remaining_imports(running, set(loaded), path)
        reason = f"uses {resource}{' and changes the environment' * (names is None)} on import"
        self.unshared[UnsharedImport(running[-1], reason, None if names is None else tuple(running))] = None
        given_up = [package for cause in self.unshared for package in cause.packages or ()]
        return names and [name for name in names if not is_in_packages(name, given_up)]

    def explain_listing(self, thread: Thread, directory: str, suffixes: list[str]) -> None:
        """Note that one listing serves only to find names with these endings, and those of `look_for`."""
        listing = self._machine.files.listing_of(thread, directory)
        listing.unexplained -= 1
        listing.suffixes.update(map(os.fsencode, suffixes))

    def look_for(self, thread: Thread, directory: str, names: list[str]) -> None:
        """Note that an import depends on whether a directory has these names."""
        self._machine.files.listing_of(thread, directory).wanted.update(map(os.fsencode, names))

    def begin_command(self, thread: Thread, statements_flag: int) -> None:
        """Note that a process has a handler for `CALL_GUEST`."""
        thread.process.is_warm, thread.process.stalls_itself = True, False
        thread.process.statements_flag = statements_flag
        self._machine.statements.set_flag(thread.process)
        if self._machine.may_stall:
            signals.send(thread, CALL_GUEST, to_process=False)

    def random_state(self, thread: Thread, address: int, size: int) -> None:
        """Set `Process.random_state`."""
        thread.process.random_state = range(address, address + size)

    def reseed(self, seed: int) -> None:
        """Give `random` a new state in each process that has left its seed to the system."""
        for process in self._machine.processes.alive:
            if (state := process.random_state) and process.threads:
                # Equal states stay equal. A server that forks in C gives them to its workers, and that may be the bug.
                thread = process.threads[0]
                mixed = hashlib.shake_128(seed.to_bytes(8) + thread.read(state.start, len(state)))
                thread.write(state.start, mixed.digest(len(state)))

    def event(self, thread: Thread, kind: str, fields: dict[str, Any], even_if_closed: bool) -> None:
        """Record an event."""
        log, question = self._machine.log, self._questions.get(thread.process)
        # The log is closed while the tracer waits for a late answer.
        is_answer = question is not None and question.answering is thread and question.reason == "end"
        log.record(kind, fields, even_if_closed=even_if_closed or is_answer)

    def statement(self, thread: Thread, connection: int, text: str, is_in_transaction: bool) -> int:
        """Return `Statements.wait_ns`."""
        return self._machine.statements.wait_ns(
            thread, Statement(thread.process.id, connection, text, is_in_transaction)
        )

    def mute(self, thread: Thread, is_muted: bool) -> bool:
        """Set `Thread.is_muted`, and return its old value."""
        was_muted, thread.is_muted = thread.is_muted, is_muted
        return was_muted

    def is_first_process(self, thread: Thread) -> bool:
        """Tell whether no parent can handle the exit status of a process."""
        return thread.process is self._machine.main

    def explain_end(self, thread: Thread) -> None:
        """Note that a process has reported the error with which it ends."""
        self.is_end_explained |= thread.process is self._machine.main

    def exit_after_bug(self, thread: Thread) -> None:
        """Note that a process exits for an error that no outage causes."""
        self.exits_after_bug |= thread.process is self._machine.main

    def exit_in_handler(self, thread: Thread) -> None:
        """Note that a process exits in its handler of the stop signal."""
        self.exiting_in_handler.append(thread.process)

    # --- the debugger ----------------------------------------------------------------------------------------------------

    def enter_debugger(self, thread: Thread, is_inside: bool) -> bool:
        """Set `Thread.is_in_debugger`, and return its old value."""
        was_inside, thread.is_in_debugger = thread.is_in_debugger, is_inside
        return was_inside

    def is_debugger_due(self, _thread: Thread) -> bool:
        """Tell whether the time of `run --debug` has come."""
        start = self._machine.start
        return start.debug_at_ns is not None and self._machine.scheduler.now_ns + start.boot_ns >= start.debug_at_ns

    def ask_engine(self, _thread: Thread, action: DebuggerAction, text: str) -> None:
        """Pass a request of a debugger on. Its answer needs a request of its own, because one with a long answer is repeated."""
        self._debugger_answer = self._shared.ask_for_debugger(DebuggerRequest(action, text))

    def debugger_answer(self, _thread: Thread) -> tuple[bool, str]:
        """Return the answer to `ask_engine`."""
        return self._debugger_answer.is_open, self._debugger_answer.line

    # --- coverage --------------------------------------------------------------------------------------------------------

    def measured_packages(self, _thread: Thread) -> tuple[str, ...] | None:
        """Return `Template.measured_packages`."""
        return self._machine.start.template.measured_packages

    def arc(self, _thread: Thread, file: str, module: str, start: int, end: int) -> None:
        """Take an arc at once, because the process may be killed at its next call."""
        self._shared.arcs.append(Arc(file, module, start, end))

    def note_if_unmeasured(self, process: Process) -> None:
        """Report a Python process that is past its start, and has not loaded the code of `tracer/guest/`."""
        start = self._machine.start
        is_wanted = start.template.measured_packages is not None and start.site_hook is not None  # not in a template
        if is_wanted and process.is_python and not process.is_warm:
            self._shared.unmeasured.append(process.name)

    # --- stalls ----------------------------------------------------------------------------------------------------------

    def begin_stalls(self) -> None:
        """Let each process find its own points for stalls. Until it has run its handler, it stalls at calls."""
        self._valid_numbers.clear()
        for process in self._machine.processes.alive:
            if not process.stalls_itself:
                _call_guest(process)

    def reason(self, thread: Thread) -> str:
        """Return why the tracer has sent its signal: `stall`, or a reason of `inspect`."""
        if (question := self._questions.get(thread.process)) is not None:
            question.answering = thread
            return question.reason
        thread.process.stalls_itself = True
        return "stall"

    def visited_lines(self, _thread: Thread) -> object:
        """Return `StallFaults.lines` as plain values."""
        return msgspec.to_builtins([*self._machine.stalls.lines.values()])

    def open_batch(self, thread: Thread) -> bool:
        """Let a thread that is about to run list the visits that cannot stall. Return whether there are any."""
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

    def _number_of(self, point: _Point) -> int | None:
        if point not in self._valid_numbers:
            if any(active.fault.line == point.line for active in self._machine.stalls.active):
                return None
            self._valid_numbers[point] = len(self._points)
            self._points.append(point)
        return self._valid_numbers[point]

    def visit(
        self, thread: Thread, line: str, is_own: bool, is_concurrent: bool, batch: int
    ) -> tuple[int | None, int | None]:
        """Count a point. `batch` is the address of the process's `VisitBatch`.

        Returns:
            The longest time of a stall that occurs there, or 0; None if no fault lasts. Then the number of the point in a
            batch; None if its next visit needs a request too.
        """
        if not self._machine.may_stall:
            thread.process.stalls_itself = False
            return None, None
        thread.process.visit_batch = batch
        number = self._number_of(_Point(line, is_own, is_concurrent))
        if (hit := self._machine.stalls.visit_line(line, is_own=is_own, is_concurrent=is_concurrent)) is None:
            return 0, number
        self._hits[thread] = hit
        return hit.fault.fault.delay_ns, number

    def stall(self, thread: Thread, fields: dict[str, str], loop_timers_ns: list[int] | None) -> int:
        """Record the stall that `visit` has announced, and return its length. An event loop gives the times of its timers."""
        scheduler, hit = self._machine.scheduler, self._hits.pop(thread)
        if loop_timers_ns is None:
            delay_ns = hit.fault.length_ns(scheduler.timers_ns(), needs_timer=False)
        else:
            delay_ns = hit.fault.length_ns([at_ns - scheduler.now_ns for at_ns in loop_timers_ns], needs_timer=True)
        self._machine.log.add(PROGRAM_STALLED, **fields, nth=hit.nth, delay_ns=delay_ns)
        return delay_ns

    # --- a thread that does not wait -------------------------------------------------------------------------------------

    def now_ns(self, _thread: Thread) -> int:
        """Return the steady time, by which a thread finds that it spins."""
        return self._machine.scheduler.now_ns

    def ask_for_stack(self, thread: Thread) -> None:
        """Stop a thread that is running right now, so that the scheduler calls `read_stack`."""
        self.is_stack_asked = True
        with suppress(OSError):  # it has just ended
            system_call("tkill", thread.tid, DUMP_GUEST)

    def give_up(self, thread: Thread) -> NoReturn:
        """End the turn because of a stopped thread. Read its stack first, if it runs Python.

        Raises:
            StuckError: Always.
        """
        if thread.process.is_warm and thread.signal_masks().interrupting & signal_bit(DUMP_GUEST):
            self.ask_for_stack(thread)
            if thread.resume() == DUMP_GUEST:
                self.read_stack(thread)
        raise StuckError

    def read_stack(self, thread: Thread) -> NoReturn:
        """Run the handler of `DUMP_GUEST`, and take what it writes.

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

    # --- the end ---------------------------------------------------------------------------------------------------------

    def inspect(self, reason: str, processes: Iterable[Process] | None = None) -> dict[Process, list[str]]:
        """Let each process report its unread errors and its deadlock. At `end`, return where its threads and tasks wait.

        The main thread does that in the handler of a signal. A process whose main thread blocks all signals does not answer.
        """
        scheduler, self._places = self._machine.scheduler, {}
        for process in list(self._machine.processes.alive if processes is None else processes):
            if any(thread.wait and thread.wait.is_interruptible for thread in process.threads):
                self.note_if_unmeasured(process)
            if not (process.is_warm and process.threads):
                continue
            scheduler.wake_ready()  # else a thread whose data has come would look blocked
            question = _Question(reason, {thread: thread.wait for thread in process.threads}, self._states(process))
            if _interrupt_guest(process) or _call_guest(process):
                self._questions[process] = question
                if (thread := process.threads[0]) in scheduler.runnable:
                    scheduler.run_alone(thread, partial(self._places.__contains__, process))
        if reason == "end":
            self._wait_for_answers()
        return self._places

    def inspect_if_fatal(self, process: Process, number: int) -> None:
        """Inspect a process that is about to get a signal, if it will die without running any code."""
        masks = process.threads[0].signal_masks()
        if masks.interrupting & ~masks.caught & signal_bit(number):
            self.inspect("kill", [process])

    def _wait_for_answers(self) -> None:
        """Let all threads run for a moment, unrecorded, if a main thread needs the GIL that another one holds."""
        machine = self._machine
        machine.log.is_closed, start_ns = True, machine.scheduler.now_ns
        for limit_ns in range(start_ns, start_ns + _ANSWER_NS, _ANSWER_STEP_NS):
            if any(process.threads and process.is_warm for process in self._questions):
                machine.scheduler.run(limit_ns)
        machine.log.is_closed = False

    def thread_states(self, thread: Thread, own_ident: int) -> list[ThreadState]:
        """Return how the threads of a process wait. For an inspection, that is how they waited before its signal."""
        states = self._states(thread.process)
        if (question := self._questions.get(thread.process)) is not None:
            for other in states:
                has_not_run = other in question.waits and (other is thread or other.wait is question.waits[other])
                states[other] = question.states[other] if has_not_run else _running(other)
        offset = own_ident - thread.thread_pointer()  # it depends on the processor and on the C library
        return [state._replace(ident=state.ident + offset) for state in states.values()]

    def _states(self, process: Process) -> dict[Thread, ThreadState]:
        queues = [queue for (space, _), queue in self._machine.futexes.items() if space is process.address_space]
        return {
            thread: _running(thread)
            if thread.wait is None or thread.wait.deadline_ns is not None
            else ThreadState(thread.thread_pointer(), True, any(thread in queue for queue in queues))
            for thread in process.threads
        }

    def has_timers(self, thread: Thread) -> bool:
        """Tell whether a timer will send a signal to the process."""
        return any(timer.left_ns() for timer in thread.process.timers.values())

    def inspected(self, thread: Thread, places: list[str], holds_errors: bool) -> None:
        """Take the answer for `inspect`."""
        self._questions.pop(thread.process, None)
        self._places[thread.process] = places
        self._holds_errors |= holds_errors

    def judge_held_errors(self, turn: TurnStart) -> list[dict[str, Any]]:
        """After the end of the run, return the events for the errors that stay unread while the machine runs alone (ruling PG7)."""
        if not self._holds_errors:
            return []
        machine, now_ns, events = self._machine, turn.now_ns, []
        machine.log.is_closed = True
        for resets in (False, True):
            end_ns = now_ns + ALONE_NS
            for _ in range(MAX_TURNS_ALONE):
                end = machine.run_turn(TurnStart(now_ns, turn.wall_ns + now_ns - turn.now_ns))
                events += end.events
                if now_ns >= end_ns:
                    break
                # The program may wait for an answer without a timeout. A reset lets it go on.
                if not (resets and machine.stack.reset_remote_connections()):
                    now_ns = end_ns if end.wake_ns is None else max(now_ns, min(end.wake_ns, end_ns))
        self.inspect("exit")
        return events + machine.log.take()


def _uses_machine(thread: Thread) -> bool:
    """Tell whether the current call of a template keeps the peers from sharing an import."""
    if thread.call_name == "clock_gettime":
        # Python reads the steady clock whenever it takes a lock. That of a template is behind those of all peers.
        return thread.arguments[0] != time.CLOCK_MONOTONIC
    if thread.call_name == "getrandom":
        # Rust seeds its hash tables so. All peers may have the same seed, as they do for the tables of Python.
        return not thread.arguments[2] & GRND_INSECURE
    if thread.call_name in _SAME_ON_ALL_MACHINES:
        return False
    if thread.call_name == "statfs":  # libselinux, which many wheels include, looks for its file system
        return _path_read(thread) not in {"/sys/fs/selinux", "/selinux"}
    # Extensions in Rust read `/proc/self/cgroup` to count the processors, and libselinux reads `/proc/filesystems`.
    return not system_files.is_same_on_all_machines(_path_read(thread))


def _path_read(thread: Thread) -> str:
    """Return the path that the current call opens, describes or reads, or an empty string."""
    name, machine = thread.call_name, thread.machine
    with suppress(OSError):
        if (
            name in _PATH_ARGUMENTS
            and (address := thread.arguments[_PATH_ARGUMENTS[name]])
            and (path := thread.read_text(address))
        ):
            return path
        if name in {"read", "fstat", "newfstatat", "statx", "lseek", "ioctl"}:
            path = machine.files.guest_path(thread.process.link(f"fd/{thread.arguments[0]}"))
            return path.replace(f"/proc/{machine.processes.virtual_id(thread.process.pid)}/", "/proc/self/")
    return ""


def _running(thread: Thread) -> ThreadState:
    return ThreadState(thread.thread_pointer(), is_blocked=False, waits_in_process=False)


def _call_guest(process: Process) -> bool:
    """Send `CALL_GUEST` to the main thread of a process if that is harmless, and return whether it is."""
    if not process.is_warm or not process.threads or process.threads[0].call_name in _ENDED_BY_ANY_SIGNAL:
        return False
    return _send_if_handled(process.threads[0], CALL_GUEST)


def _interrupt_guest(process: Process) -> bool:
    """Send `INTERRUPT_GUEST` to a main thread that waits, and return whether. Its handler takes the GIL, so not in that wait."""
    thread = process.threads[0]
    if (wait := thread.wait) is None or not wait.is_interruptible:
        return False
    is_short = wait.deadline_ns is not None and wait.deadline_ns <= thread.machine.scheduler.now_ns + _GIL_WAIT_NS
    return not (is_short and thread.call_name == "futex") and _send_if_handled(thread, INTERRUPT_GUEST)


def _send_if_handled(thread: Thread, number: int) -> bool:
    masks = thread.signal_masks()
    is_handled = bool(masks.caught & ~masks.blocked & signal_bit(number))
    if is_handled:
        signals.send(thread, number, to_process=False)
    return is_handled
