"""Answer the requests that a peer's Python processes (*guests*) send to the tracer.

A process that has loaded the instrumentation in `tracer/guest/` is called *warm*. It talks to the
tracer through a pseudo system call. For example, `request("mute", True)` in the guest runs
`PythonGuests.mute(thread, True)` here, while the calling thread is stopped. Arguments and results
travel as JSON.

To add a request, write a method whose docstring starts with "Request", and list it in
the constructor. Guests send the method's name, so a rename must include `tracer/guest/`. If an
answer does not fit the guest's buffer, the request is repeated, so it must then be idempotent.
"""

import hashlib
import json
import os
from contextlib import suppress
from typing import Any, Final

import msgspec

from simharness.processes.net.socket_files import StreamSocket
from simharness.processes.net.stream import Connection
from simharness.processes.shared.coverage_arc import Arc
from simharness.processes.shared.debugger_protocol import DebuggerAction, DebuggerAnswer, DebuggerRequest
from simharness.processes.shared.process_protocol import OriginMark, RawOrigin, Statement
from simharness.processes.tracer import signals
from simharness.processes.tracer.call_results import DONE_FREE
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.dispatcher import Dispatcher
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.python_inspections import Inspections
from simharness.processes.tracer.shared.guest_script import CALL_GUEST
from simharness.processes.tracer.statements import Statements
from simharness.processes.tracer.threads import HandlerResult, Thread, TimeStop

_START_FIELDS: Final = (
    *("program", "command", "env", "project_packages", "tolerate", "outage_errors"),
    *("stop_signal", "debug_at_ns", "records_origins"),
)
_FREE_REQUESTS: Final = (
    "visit",
    "visited_lines",
    "is_debugger_due",
    "stop_time",
    "measured_packages",
    "arc",
    "explain_listing",
    "look_for",
    "random_state",
    "now_ns",
    "origin_at_descriptor",
    "origin_at_ports",
)
"""Requests that take no virtual time, so that watching a program does not change its timing."""


class OriginMarks:
    """Notes from which byte of a TCP connection on the data has a new origin.

    A Python process announces the origin before it sends (`guest/guest_origins.py`). The marks are
    reported at the end of the turn.
    """

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._marks: list[OriginMark] = []

    def origin_at_descriptor(self, thread: Thread, descriptor: int, origin: list[Any]) -> None:
        """Request: the next data that is written to this descriptor has this origin."""
        with suppress(OSError):  # it is closed
            virtual = self._machine.virtual_files.find(thread, descriptor)
            if virtual is not None and isinstance(virtual.file, StreamSocket):
                self._add(virtual.file.connection, 0, origin)

    def origin_at_ports(
        self, _thread: Thread, local_port: int, remote_port: int, buffered_bytes: int, origin: list[Any]
    ) -> None:
        """Request: the data that follows the bytes in the process's own buffer has this origin."""
        self._add(self._machine.stack.connection_between(local_port, remote_port), buffered_bytes, origin)

    def _add(self, connection: Connection | None, buffered_bytes: int, origin: list[Any]) -> None:
        # Reports do not show the traffic within a machine.
        if connection is None or connection.local.address == connection.remote.address:
            return
        ports = connection.local.port, connection.remote.port
        sequence = connection.end_of_data() + buffered_bytes
        self._marks.append(OriginMark(ports, sequence, msgspec.convert(origin, RawOrigin)))

    def take(self) -> list[OriginMark]:
        """Return the marks since the last call."""
        marks = self._marks
        self._marks = []
        return marks


class PythonGuests:
    """Answers the requests of the Python processes of one machine.

    Each exchange with several steps has its own object, such as `inspections`. This class answers the
    simple requests itself.
    """

    def __init__(self, machine: Machine, dispatcher: Dispatcher) -> None:
        self._machine = machine
        self._debugger_answer = DebuggerAnswer()
        self.inspections = Inspections(machine, dispatcher)
        self.statements = Statements(machine)
        self.origin_marks = OriginMarks(machine)
        outcome = machine.outcome
        methods = (
            self.start,
            self.ready,
            self.begin_command,
            self.reason,
            self.now_ns,
            self.stop_time,
            self.random_state,
            self.event,
            self.statement,
            self.mute,
            self.explain_listing,
            self.look_for,
            self.is_debugger_due,
            self.ask_engine,
            self.debugger_answer,
            self.measured_packages,
            self.arc,
            dispatcher.imports.watch_calls,
            dispatcher.imports.next_use,
            dispatcher.imports.give_up_import,
            dispatcher.imports.claim_cold_start,
            dispatcher.line_stalls.visit,
            dispatcher.line_stalls.stall,
            dispatcher.line_stalls.visited_lines,
            self.inspections.thread_states,
            self.inspections.has_timers,
            self.inspections.inspected,
            self.origin_marks.origin_at_descriptor,
            self.origin_marks.origin_at_ports,
            machine.captured_output.capture_pipe,
            machine.captured_output.release_pipe,
            outcome.detach_sidecar,
            outcome.is_top_level,
            outcome.explain_end,
            outcome.has_explained_end,
            outcome.exit_with_cause,
            outcome.exit_in_handler,
        )
        machine.requests.update({method.__name__: method for method in methods})

    # --- the process ------------------------------------------------------------------------------------------------------

    def start(self, thread: Thread) -> dict[str, Any]:
        """Request: return the settings that a guest needs to run the peer's command."""
        start = self._machine.debug_commands.start if thread.process.is_debug_command else self._machine.start
        fields = {name: getattr(start, name) for name in _START_FIELDS}
        fields["working_directory"] = start.template.working_directory
        template_fields = {name: getattr(start.template, name) for name in ("imports", "watched_variables")}
        fields["python"] = msgspec.to_builtins(start.python)
        fields["sidecar"] = msgspec.to_builtins(start.sidecar)
        fields["is_exec"] = thread.process.warm_exec is not None
        if thread.process.warm_exec is not None:
            fields |= msgspec.to_builtins(thread.process.warm_exec)
        return fields | template_fields

    def ready(self, thread: Thread) -> None:
        """Request: note that a template is about to make the `fork` call that creates peers."""
        self._machine.ready_template = thread
        # Peers inherit this flag, which keeps them from stalling before their command begins.
        thread.process.stalls_itself = True

    def begin_command(self, thread: Thread, statements_flag: int) -> None:
        """Request: the process has installed its signal handlers, and is about to run its command."""
        thread.process.is_warm = True
        thread.process.stalls_itself = False
        thread.process.statements_flag = statements_flag
        self.statements.set_flag(thread.process)
        if self._machine.may_stall:
            signals.send(thread, CALL_GUEST, to_process=False)

    def reason(self, thread: Thread) -> str:
        """Request: return why the tracer sent a signal: the reason for a pending inspection, or else "stall"."""
        inspection_reason = self.inspections.begin_answer(thread)
        if inspection_reason is not None:
            return inspection_reason
        thread.process.stalls_itself = True
        return "stall"

    def now_ns(self, _thread: Thread) -> int:
        """Request: return the monotonic time, which a thread uses to notice that it is spinning."""
        return self._machine.scheduler.now_ns

    def stop_time(self, thread: Thread, reason: TimeStop | None) -> TimeStop | None:
        """Request: set `Thread.time_stopped_for`, and return its old value."""
        old_reason = thread.time_stopped_for
        thread.time_stopped_for = reason
        return old_reason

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

    # --- events -----------------------------------------------------------------------------------------------------------

    def event(self, thread: Thread, kind: str, fields: dict[str, Any], even_if_closed: bool) -> None:
        """Request: record an event."""
        if thread.process.is_debug_command:
            return
        is_finding = self.inspections.may_use_closed_log(thread)
        self._machine.log.record(kind, fields, even_if_closed=even_if_closed or is_finding)

    def statement(
        self, thread: Thread, connection: int, text: str, is_in_transaction: bool, origin: list[Any] | None
    ) -> int:
        """Request: announce an SQLite statement. Return how long to sleep before asking again, or 0."""
        raw_origin = None if origin is None else msgspec.convert(origin, RawOrigin)
        statement = Statement(thread.process.id, connection, text, is_in_transaction, raw_origin)
        return self.statements.wait_ns(thread, statement)

    def mute(self, thread: Thread, is_muted: bool) -> bool:
        """Request: set `Thread.is_muted`, and return its old value."""
        was_muted = thread.is_muted
        thread.is_muted = is_muted
        return was_muted

    # --- the debugger ----------------------------------------------------------------------------------------------------

    def is_debugger_due(self, _thread: Thread) -> bool:
        """Request: return whether the virtual time given to `run --debug` has been reached."""
        start = self._machine.start
        return start.debug_at_ns is not None and self._machine.scheduler.now_ns + start.boot_ns >= start.debug_at_ns

    def ask_engine(self, _thread: Thread, action: DebuggerAction, text: str) -> None:
        """Request: forward a debugger's message to the engine.

        The guest fetches the answer separately, because a request with a long answer is made twice.
        """
        self._debugger_answer = self._machine.shared.ask_for_debugger(DebuggerRequest(action, text))

    def debugger_answer(self, _thread: Thread) -> tuple[bool, str]:
        """Request: return the answer to the last `ask_engine`."""
        return self._debugger_answer.is_open, self._debugger_answer.line

    # --- coverage --------------------------------------------------------------------------------------------------------

    def measured_packages(self, _thread: Thread) -> tuple[str, ...] | None:
        """Request: return the installed packages to measure, or None if coverage is off."""
        return self._machine.start.template.measured_packages

    def arc(self, _thread: Thread, file: str, module: str, start: int, end: int) -> None:
        """Request: record a coverage arc. Guests cannot buffer arcs, as they may be killed at any call."""
        self._machine.shared.arcs.append(Arc(file, module, start, end))

    # --- the inputs of a cached `setup` step (`shared/input_recorder.py`) -------------------------------------------------

    def explain_listing(self, thread: Thread, directory: str, suffixes: list[str]) -> None:
        """Request: one listing needs only the names with these suffixes, and those given to `look_for`."""
        listing = self._machine.files.listing_of(thread, directory)
        listing.unexplained -= 1
        listing.suffixes.update(map(os.fsencode, suffixes))

    def look_for(self, thread: Thread, directory: str, names: list[str]) -> None:
        """Request: an import depends on whether the directory contains these names."""
        self._machine.files.listing_of(thread, directory).wanted.update(map(os.fsencode, names))


@handles("request")
def _request(machine: Machine, thread: Thread, address: int, size: int, capacity: int) -> HandlerResult:
    """Answer `guest_script.request`. The JSON answer overwrites the request in the guest's buffer."""
    name, *arguments = json.loads(thread.read(address, size))
    function = machine.requests[name]
    answer = json.dumps(function(thread, *arguments)).encode()
    thread.write(address, answer[:capacity])
    if name not in _FREE_REQUESTS:
        return len(answer)
    thread.finish(len(answer))
    return DONE_FREE
