"""Instrument a peer's Python process, so that it reports to the tracer.

The process sends its log records and unhandled errors as events. It also answers *inspections*:
just before the process or the run ends, it reports deadlocks, errors that were never retrieved from
futures, and where its threads wait.

Each `request("name", ...)` is a synchronous call to the tracer, which `tracer/python_guests.py`
dispatches. `start` returns the peer's settings, mostly fields of `protocol.Boot`. In the other
direction, the tracer gets our attention with the signals of `shared/guest_script.py`.
"""

import atexit
import ctypes
import faulthandler
import logging
import os
import signal
import sys
import threading
import types
from _thread import get_ident  # gevent replaces the attribute of the module
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from simharness.processes.guest import deadlocks, line_recorder, output, unhandled, unmocked, waiters
from simharness.processes.guest.debugger import Debugger
from simharness.processes.guest.failures import Failures
from simharness.processes.guest.inspection import Inspection, Reason, inspect_process
from simharness.processes.guest.main_module import run_main
from simharness.processes.guest.outage_errors import declare_outage_errors, is_outage_error
from simharness.processes.guest.outage_table import reported_end_checks
from simharness.processes.guest.thread_tracing import trace_function, trace_threads
from simharness.processes.shared import frames
from simharness.processes.shared.debugger_protocol import DebuggerAnswer, DebuggerRequest
from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.frames import CodeOrigin
from simharness.processes.tracer.guest import guest_origins, guest_random, lock_holders, process_end
from simharness.processes.tracer.guest.guest_stalls import GuestStalls
from simharness.processes.tracer.guest.guest_statements import GuestStatements
from simharness.processes.tracer.shared.guest_script import (
    CALL_GUEST,
    DUMP_ALL_THREADS,
    DUMP_GUEST,
    INTERRUPT_GUEST,
    LIBC,
    ThreadState,
    request,
)


class _TracerLog(EventLog):
    """Sends each event at once, because a process may be killed at any call."""

    def __init__(self) -> None:
        super().__init__()
        self.remember_search_path()

    def record(self, kind: str, fields: dict[str, Any], *, even_if_closed: bool = False) -> None:
        request("event", kind, fields, even_if_closed)


@contextmanager
def _muted() -> Iterator[None]:
    """Keep this thread's output out of the events, because the text was already reported."""
    was_muted = request("mute", True)
    try:
        yield
    finally:
        request("mute", was_muted)


@contextmanager
def _time_stopped() -> Iterator[None]:
    """Stop virtual time and preemption while this thread runs the debugger."""
    old_reason = request("stop_time", "debugger")
    try:
        yield
    finally:
        request("stop_time", old_reason)


def _ask_engine(message: DebuggerRequest) -> DebuggerAnswer:
    request("ask_engine", message.action, message.text)
    return DebuggerAnswer(*request("debugger_answer"))


def start_coverage() -> None:
    """If coverage is measured, send each new arc to the tracer from now on."""
    if (packages := request("measured_packages")) is not None:
        line_recorder.start(packages, lambda arc: request("arc", *arc))
        threading.settrace(trace_function())


class PythonProcess:
    """The hooks of one Python process, which its forked children inherit.

    Create one instance, and then call exactly one of these methods:

    - `run`, in a process forked from a template (`template.py`). We run the command ourselves.
    - `attach`, in a process that `exec` has started cold (`site_hook.py`). The interpreter runs the command.
    """

    def __init__(self) -> None:
        self._print_error = sys.excepthook
        self._log = _TracerLog()
        self._failures = Failures(self._log)
        output.record_logging(self._log, _muted)
        unhandled.install(self._failures)
        deadlocks.install(lock_holders.current_thread)
        self._stalls = GuestStalls()
        self._statements = GuestStatements()
        self._inherited_futures: dict[int, object] = {}
        """The finished futures and waiting tasks that `fork` copied, by `id`. Inspections leave them to the parent."""
        os.register_at_fork(after_in_child=self._after_fork)
        signal.signal(CALL_GUEST, self._on_signal)
        # Python runs its signal handlers only when control returns to the interpreter. `sigwait` and
        # libpq retry an interrupted call instead, so we also need a C-level handler.
        self._c_handler = ctypes.CFUNCTYPE(None, ctypes.c_int)(lambda number: self._on_signal(number, None))
        LIBC.signal(INTERRUPT_GUEST, self._c_handler)
        # The tracer intercepts the writes of the stack dump. With `chain`, the handler then raises
        # the signal again, and that system call tells the tracer that the dump is complete.
        faulthandler.register(DUMP_GUEST, file=2, all_threads=False, chain=True)
        faulthandler.register(DUMP_ALL_THREADS, file=2, all_threads=True)
        unmocked.protect_modules()

    def _configure(self, start: Mapping[str, Any]) -> None:
        frames.set_project(start["project_packages"])
        self._failures.tolerate = start["tolerate"]
        declare_outage_errors(start["outage_errors"])
        reported_end_checks[:] = [lambda pid: request("has_explained_end", pid)]
        if start["records_origins"]:
            guest_origins.install()
            self._statements.records_origins = True
        guest_random.offer()
        process_end.watch(start["stop_signal"], self._inspect)
        debugger = Debugger(_ask_engine, _time_stopped)
        debugger.install()
        self._failures.after_error = debugger.at_error
        if start["debug_at_ns"] is not None:
            watch = debugger.line_watch(lambda: request("is_debugger_due"))
            threading.settrace(watch)
            trace_threads(watch)

    def run(self, kind: str, target: str, arguments: list[str], *, start: Mapping[str, Any]) -> None:
        """Run a module, script or code string as `python` would. See `PythonStart` for the arguments."""
        self._configure(start)
        if kind == "module":
            frames.set_entry(target)
        if start["is_exec"]:
            sys.excepthook = sys.__excepthook__ = self._report_and_print
        atexit.register(self._at_exit)
        sys.orig_argv[:] = start["command"]
        request("begin_command", self._statements.flag_address)
        try:
            run_main(kind, target, arguments)
        except SystemExit as exit_:
            process_end.report_cause_of_exit(exit_.code)
            raise
        except KeyboardInterrupt:  # Python ends itself by SIGINT, which may be the stop signal
            sys.excepthook = lambda *_: None
            raise
        except BaseException as error:  # noqa: BLE001  # a program that fails is an event
            self._failures.add_error(error, ends_process=True)
            request("explain_end")
            if start["is_exec"]:
                sys.excepthook(type(error), error, error.__traceback__)
            sys.exit(1)

    def attach(self) -> None:
        """Watch a process that has started by `exec`. The interpreter runs its command."""
        start = request("start")
        lock_holders.install()
        start_coverage()
        guest_random.watch()
        self._configure(start)
        # While `.pth` files run, `sys.argv[0]` is just "-m" or "-c". The module name or the code is
        # at the corresponding position of `sys.orig_argv`.
        if sys.argv[0] == "-m":
            frames.set_entry(sys.orig_argv[-len(sys.argv)].removeprefix("-m"))
        elif start["python"]:
            _tag, start_kind, target, _arguments = start["python"]  # a serialised `PythonStart`
            if start_kind == "module":
                frames.set_entry(target)
        # A child such as `python -c "import yaml"` is a probe. Workers of `multiprocessing` also use `-c`.
        is_inline = sys.argv[0] == "-c" and "from multiprocessing" not in sys.orig_argv[-len(sys.argv)]
        is_probe = is_inline and not request("is_top_level")

        def report_last_error() -> None:
            error = getattr(sys, "last_value", None)
            if error is None or isinstance(error, KeyboardInterrupt):
                return
            # Test runners and consoles also store an error there, but have caught it below the outermost frame.
            if error.__traceback__ is None or error.__traceback__.tb_frame.f_back is None:
                self._failures.add_error(error, tolerated=is_probe and _is_answer_of_probe(error), ends_process=True)
                request("explain_end")

        def on_error(kind: type[BaseException], error: BaseException, traceback: types.TracebackType | None) -> None:
            report_last_error()
            self._report_and_print(kind, error, traceback)

        sys.excepthook = sys.__excepthook__ = on_error
        logging.getLogger().setLevel(logging.INFO)  # as in a template
        atexit.register(self._at_exit)
        atexit.register(report_last_error)  # the program may have a hook of its own
        request("begin_command", self._statements.flag_address)

    def _report_and_print(
        self, kind: type[BaseException], error: BaseException, traceback: types.TracebackType | None
    ) -> None:
        if not isinstance(error, KeyboardInterrupt):
            self._failures.add_background_error(error)
        with _muted():  # the parent may read it from a pipe
            self._print_error(kind, error, traceback)

    def _at_exit(self) -> None:
        self._inspect("exit")
        guest_random.withdraw()  # Python soon frees the generator
        LIBC.signal(INTERRUPT_GUEST, None)  # Python soon cannot run its handler
        self._stalls.stop_watching([], all_threads=True)
        # Python is about to clear every module in `sys.modules`. Hide ours, because finalizers still
        # need them to hash objects, log and report errors.
        for name in [name for name in sys.modules if name.startswith("simharness.")]:
            del sys.modules[name]

    def _on_signal(self, _number: int, frame: types.FrameType | None) -> None:
        """Ask the tracer why it has sent a signal, and begin stalls or answer an inspection.

        `guest_stalls.py` looks for this method's name in stacks.
        """
        if (reason := request("reason")) == "stall":
            self._stalls.begin(frame)
        else:
            request("inspected", *self._inspect(reason))

    def _inspect(self, reason: Reason) -> Inspection:
        futures = [future for future in unhandled.all_futures() if id(future) not in self._inherited_futures]
        inspection = inspect_process(self._failures, reason, _describe_threads(), futures)
        if reason == "end":
            self._log.is_closed = True
        return inspection

    def _after_fork(self) -> None:
        self._inherited_futures = {
            id(future): future for future in unhandled.all_futures() if _belongs_to_parent(future)
        }


def _is_answer_of_probe(error: BaseException) -> bool:
    """Tell whether the error of a probe only says no: a package is missing, a server is down, or its own line fails."""
    origin = frames.nearest(frames.lines_of(error)).origin if error.__traceback__ else CodeOrigin.PROJECT
    if origin is CodeOrigin.PACKAGE:
        return isinstance(error, ImportError) or is_outage_error(error)
    return origin > CodeOrigin.PACKAGE


def _belongs_to_parent(future: Any) -> bool:
    """Return whether a future is done or is a waiting task.

    This must not take the future's lock, which another thread may have held at the fork.
    """
    return getattr(future, "_state", "FINISHED") == "FINISHED" or getattr(future, "_fut_waiter", None) is not None


def _describe_threads() -> waiters.Threads:
    """Return the threads with their stacks. Only the tracer knows how they wait."""
    states = [ThreadState(*state) for state in request("thread_states", get_ident())]
    innermost_frames = sys._current_frames()
    threads_by_ident = vars(threading)["_active"]  # `enumerate` takes a lock that a stalled thread may hold
    python_threads = []
    is_idle = all(state.is_blocked for state in states) and not request("has_timers")
    for ident, is_blocked, waits_in_process in states:
        if ident in innermost_frames:
            number = lock_holders.number_of(ident)
            stack = frames.frames_of(innermost_frames[ident])
            name = waiters.name_of("thread", threads_by_ident[ident].name if ident in threads_by_ident else number)
            python_threads.append(
                waiters.Waiter(
                    number, name, stack, is_blocked=is_blocked, ident=ident, waits_in_process=waits_in_process
                )
            )
        else:  # a thread of a C library, which may wait for the network
            is_idle &= waits_in_process
    return waiters.Threads(python_threads, is_idle)
