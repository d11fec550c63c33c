"""The turns of a process. The program runs until all its threads wait; then the engine sends the next input."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NoReturn

import msgspec

from simharness.processes.guest import real
from simharness.processes.net.stack import Stack
from simharness.processes.program.guest.file_times import FILE_TIMES
from simharness.processes.program.guest.kernel import KERNEL
from simharness.processes.program.guest.refusals import GUARD
from simharness.processes.shared.debugger_protocol import DebuggerAnswer, DebuggerRequest
from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.process_protocol import (
    ALONE_NS,
    MAX_TURNS_ALONE,
    WALL_START_NS,
    Channel,
    DisconnectedError,
    TurnEnd,
    TurnStart,
)
from simharness.simulator.scenario.mutations import Stall
from simharness.support.run_context.coverage_arc import Arc

_decode_turn = msgspec.msgpack.Decoder(TurnStart).decode


class Turns:
    """The time source of a program. The network and the clock are controlled by the engine.

    Args:
        channel: The connection to the engine.
        stack: The machine's network.
        log: The program's events. They are sent to the engine at the end of each turn.
        arcs: The lines that were recorded for coverage. They are sent with the events.
        deliver_signal: Called with the signals of the scenario.
        origin_ns: The steady time at the start of the run.
    """

    def __init__(
        self,
        channel: Channel,
        stack: Stack,
        log: EventLog,
        arcs: list[Arc],
        deliver_signal: Callable[[int], None],
        origin_ns: int,
    ) -> None:
        self._channel, self._stack, self._log, self._deliver_signal = channel, stack, log, deliver_signal
        self._arcs, self._origin_ns = arcs, origin_ns
        self.now_ns, self.wall_ns = origin_ns, WALL_START_NS
        self.turns = self.calls = 0
        self.pending_work_ns = 0
        self._has_ended = False
        self.at_last_turn: Callable[[Any], bool] = lambda _: False
        """Called with `TurnStart.last` if the program has not ended. Returns whether the program must run on alone."""
        self.after_running_alone: Callable[[], None] = lambda: None
        self.add_stalls: Callable[[Sequence[Stall], int], None] = lambda _faults, _origin_ns: None
        """Called with the `stall` faults that begin, and with the steady time at the start of the run."""
        self.reseed: Callable[[int], None] = lambda _seed: None
        """Called with `TurnStart.seed`."""
        self._turns_alone: Iterator[tuple[int, bool]] | None = None

    def wait(self, until_ns: int | None) -> None:
        """End the turn. The next one begins at `until_ns` or earlier."""
        FILE_TIMES.end_turn()
        packets = self._stack.take_outgoing()
        timer_ns = self._stack.next_timer_ns()
        if timer_ns is not None and (until_ns is None or timer_ns < until_ns):
            until_ns = timer_ns
        if self._turns_alone is not None:
            self._wait_alone(self._turns_alone, until_ns)
            return
        wake_ns = None if until_ns is None else until_ns - self._origin_ns
        calls, self.calls = self.calls, 0
        self._send(TurnEnd(packets, self._log.take(), wake_ns, ended=self._has_ended, calls=calls))
        self.begin_turn()

    def _send(self, end: TurnEnd) -> None:
        end.opened, GUARD.opened = GUARD.opened, []
        end.arcs = self._arcs.copy()
        self._arcs.clear()
        self._channel.send(end)

    def end_by_power_loss(self) -> NoReturn:
        """End the turn in the middle of a system call, with the packets and events up to that call."""
        try:
            self._send(TurnEnd(self._stack.take_outgoing(), self._log.take(), None))
        finally:
            real.exit_process(0)

    def wait_for_kill(self) -> NoReturn:
        """End the turn in the middle of a system call. The call never runs, and neither does any other thread."""
        while True:
            self.wait(None)

    def ask_engine(self, request: DebuggerRequest) -> DebuggerAnswer:
        """Send a request of the debugger in the middle of a turn, and wait for its answer."""
        try:
            self._channel.send(TurnEnd([], [], None, debugger=request))
            return msgspec.msgpack.decode(self._channel.receive(), type=DebuggerAnswer)
        except DisconnectedError:  # the user has quit
            real.exit_process(0)

    def begin_turn(self) -> None:
        """Wait for the engine, and process its input."""
        try:
            while (turn := _decode_turn(self._channel.receive())).last:
                if self.at_last_turn(turn.last):
                    self._turns_alone = self._plan_turns_alone()
                    return
                self._send(TurnEnd([], self._log.take(), None))
        except DisconnectedError:
            real.exit_process(0)
        self.turns += 1
        self.now_ns, self.wall_ns = turn.now_ns + self._origin_ns, turn.wall_ns + WALL_START_NS
        self.pending_work_ns = turn.work_ns
        if turn.seed is not None:
            self.reseed(turn.seed)
        for fault in turn.faults:
            if isinstance(fault, Stall):
                self.add_stalls([fault], self._origin_ns)
        KERNEL.arrival_order.clear()
        KERNEL.socket_faults.begin_turn(self._stack, turn, self.now_ns, KERNEL.note_arrivals)
        if turn.signal and not self._has_ended:
            self._deliver_signal(turn.signal)

    def _plan_turns_alone(self) -> Iterator[tuple[int, bool]]:
        """Yield for each turn the end of its phase, and whether connections are reset in it."""
        for resets in (False, True):
            end_ns = self.now_ns + ALONE_NS
            for _ in range(MAX_TURNS_ALONE):
                if self.now_ns < end_ns:
                    yield end_ns, resets

    def _wait_alone(self, turns: Iterator[tuple[int, bool]], until_ns: int | None) -> None:
        """Begin the next turn without the engine. After the last one, answer the engine, which then kills the process."""
        if (turn := next(turns, None)) is None:
            self.after_running_alone()
            self._turns_alone = None
            self._send(TurnEnd([], self._log.take(), None))
            self.begin_turn()
            return
        end_ns, resets = turn
        self.turns += 1
        # The program may wait for an answer without a timeout. A reset lets it go on.
        if not (resets and self._stack.reset_remote_connections()):
            passed_ns = max(0, (end_ns if until_ns is None else min(until_ns, end_ns)) - self.now_ns)
            self.now_ns += passed_ns
            self.wall_ns += passed_ns
        self._stack.advance(self.now_ns)

    def run_without_program(self) -> NoReturn:
        """Run the machine's network without the program, as a kernel does after a process has ended.

        Return only by being killed.
        """
        self._has_ended = True
        self._stack.process_ended()
        while True:
            self.wait(None)
