"""Delays each SQLite statement until the engine has seen it, so that a fault can come before it.

A statement sleeps for longer than its machine runs ahead of the engine, so it runs in a later turn. Only one statement is
announced at each instant. The time of a stall therefore identifies the thread to hold.
"""

from typing import TYPE_CHECKING, Final

from simharness.processes.shared.process_protocol import Statement, TurnStart
from simharness.processes.tracer.threads import Process, Thread
from simharness.simulator.process_formats.program_events import PROGRAM_STALLED
from simharness.simulator.scenario.mutations import Stall

if TYPE_CHECKING:
    from simharness.processes.tracer.machine import ExecutableMachine

_STATEMENT_NS: Final = 100_000
WATCHED_AHEAD_NS: Final = 90_000


class Statements:
    """The statements of one machine. The other side is `tracer/guest/guest_statements.py`."""

    def __init__(self, machine: "ExecutableMachine") -> None:
        self._machine = machine
        self.is_watched = False
        self.of_turn: Statement | None = None
        self._turn_ns = 0
        self._last: tuple[int, Thread, str] | None = None
        """The engine's time, the thread and the SQL of the last announcement."""
        self._holds_ns: dict[Thread, int] = {}
        """For each thread that has announced its statement, how much longer it must sleep."""

    def begin_turn(self, turn: TurnStart) -> None:
        """Switch the announcements on or off."""
        self._turn_ns, self.of_turn = turn.now_ns, None
        if turn.watches_statements != self.is_watched:
            self.is_watched = turn.watches_statements
            for process in self._machine.processes.alive:
                self.set_flag(process)

    def set_flag(self, process: Process) -> None:
        """Tell a Python process whether to announce its statements."""
        if process.statements_flag and process.threads:
            process.threads[0].write(process.statements_flag, bytes([self.is_watched]))

    def hold(self, fault: Stall) -> None:
        """Delay the statement that was announced last, unless it has run."""
        if self._last and (thread := self._last[1]) in self._holds_ns:
            self._holds_ns[thread] += fault.delay_ns
            name = f"thread {self._machine.processes.virtual_id(thread.tid)} of {thread.process.name}"
            code = f"before {self._last[2]}"
            self._machine.log.add(
                PROGRAM_STALLED, thread=name, line=fault.line, nth=1, delay_ns=fault.delay_ns, code=code
            )

    def wait_ns(self, thread: Thread, statement: Statement) -> int:
        """Return how long a thread sleeps before it asks again; 0 if its statement may run."""
        if thread in self._holds_ns:
            if hold_ns := self._holds_ns.pop(thread):
                self._holds_ns[thread] = 0
            return hold_ns
        if not self.is_watched or thread.is_in_debugger:
            return 0
        if self._last and self._last[0] == self._turn_ns:
            ahead_ns = self._machine.scheduler.now_ns + self._machine.start.boot_ns - self._turn_ns
            return max(WATCHED_AHEAD_NS - ahead_ns, 0) + 1
        self.of_turn, self._last, self._holds_ns[thread] = statement, (self._turn_ns, thread, statement.text), 0
        return _STATEMENT_NS
