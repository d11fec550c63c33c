"""Delay each SQLite statement until the engine has seen it, so that a fault can strike first.

A Python process announces a statement before running it (`guest/guest_statements.py`), and the
machine reports the announcement at the end of its turn. Meanwhile the thread sleeps for longer than
a machine may run ahead of the engine, so the statement runs in a later turn.

At most one statement is announced per instant of engine time. The time of a stall fault therefore
identifies the thread to delay.
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

from simharness.processes.faults.delays import PROGRAM_STALLED, Stall
from simharness.processes.shared.process_protocol import Statement, TurnStart
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.threads import Process, Thread

_STATEMENT_NS: Final = 100_000
"""How long a thread sleeps after announcing a statement."""
WATCHED_AHEAD_NS: Final = 90_000
"""How far a machine may run ahead while statements are watched. Must be below `_STATEMENT_NS`."""


class _Announcement(NamedTuple):
    turn_ns: int
    thread: Thread
    sql: str


@dataclass
class _Hold:
    """An announced statement that has not run yet."""

    connection: int | None
    sql: str
    sleep_ns: int = 0
    """How much longer its thread must sleep."""


class Statements:
    """The announced statements of one machine.

    Each turn starts with `begin_turn`, followed by `hold` for any stall fault. A thread calls
    `wait_ns` and sleeps, repeatedly, until the result is 0.
    """

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self.is_watched = False
        self.of_turn: Statement | None = None
        """The statement announced in the current turn, if any."""
        self._turn_ns = 0
        self._last_announcement: _Announcement | None = None
        self._holds: dict[Thread, _Hold] = {}

    def begin_turn(self, turn: TurnStart) -> None:
        """Switch the announcements on or off."""
        self._turn_ns = turn.now_ns
        self.of_turn = None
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
        announcement = self._last_announcement
        if announcement is None or announcement.thread not in self._holds:
            return
        thread = announcement.thread
        self._holds[thread].sleep_ns += fault.delay_ns
        name = f"thread {self._machine.processes.virtual_id(thread.tid)} of {thread.process.name}"
        code = f"before {announcement.sql}"
        self._machine.log.add(PROGRAM_STALLED, thread=name, line=fault.line, nth=1, delay_ns=fault.delay_ns, code=code)

    def wait_ns(self, thread: Thread, statement: Statement) -> int:
        """Return how long a thread sleeps before it asks again; 0 if its statement may run."""
        hold = self._holds.pop(thread, None)
        # The entry belongs to an earlier statement if a signal handler interrupted the sleep.
        if hold is not None and (hold.connection, hold.sql) == (statement.connection, statement.text):
            # Already announced. If the thread must sleep again, keep its entry for the next request.
            if hold.sleep_ns:
                self._holds[thread] = _Hold(statement.connection, statement.text)
            return hold.sleep_ns
        if not self.is_watched or thread.time_stopped_for:
            return 0
        if self._last_announcement and self._last_announcement.turn_ns == self._turn_ns:
            # This instant already has an announcement, so sleep until just after this turn.
            ahead_ns = self._machine.scheduler.now_ns + self._machine.start.boot_ns - self._turn_ns
            return max(WATCHED_AHEAD_NS - ahead_ns, 0) + 1
        self.of_turn = statement
        self._last_announcement = _Announcement(self._turn_ns, thread, statement.text)
        self._holds[thread] = _Hold(statement.connection, statement.text)
        return _STATEMENT_NS
