"""The program's side of the turn protocol. `ProcessHost` is the engine's side.

A *turn* begins when the engine sends a `TurnStart` with the time, packets and faults. The program
then runs until all its threads wait, and the scheduler calls `Turns.wait`. That sends a `TurnEnd`
with the output, and blocks the whole process until the next turn.

At the end of the run, a program may hold a failed future whose error it has not read yet. To find
out whether it ever would, the program *runs alone* for a while: it advances its own clock without
the engine, and its packets are discarded. In a second phase, its connections are also reset.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple, NoReturn

import msgspec

from simharness.processes.faults.delays import Stall
from simharness.processes.guest import real
from simharness.processes.net.stack import Stack
from simharness.processes.program.guest.file_times import FILE_TIMES
from simharness.processes.program.guest.kernel import KERNEL
from simharness.processes.program.guest.refusals import GUARD
from simharness.processes.program.guest.syncs import SYNCS
from simharness.processes.shared.coverage_arc import Arc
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
from simharness.processes.shared.sync_times import SyncTimes

_decode_turn = msgspec.msgpack.Decoder(TurnStart).decode


class _TurnAlone(NamedTuple):
    phase_end_ns: int
    resets_connections: bool


class Turns:
    """Implements the scheduler's `TimeSource` by exchanging turns with the engine.

    `Program` sets the four callbacks and then calls `begin_turn` once. After that, each `wait` ends
    one turn and begins the next. Times here are *steady*: they count from the machine's boot,
    whereas the engine's times count from the start of the run.

    Only one thread runs at a time, and it calls `wait` in one of three modes:

    - Normally, `wait` returns to the scheduler, which resumes the program.
    - While the program runs alone (`_turns_alone` is set), `wait` makes up the next turn itself.
    - After the program's exit (`_has_ended`), turns continue for the network stack only.

    If the engine disconnects while we wait for it, the process exits.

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
        self._channel = channel
        self._stack = stack
        self._log = log
        self._deliver_signal = deliver_signal
        self._arcs = arcs
        self._origin_ns = origin_ns
        self.now_ns = origin_ns
        self.wall_ns = WALL_START_NS
        self.turns = 0
        self.calls = 0
        """The waits and polls in this turn. The scheduler counts them, and we report and reset the count."""
        self.pending_work_ns = 0
        """CPU time that a slow machine must spend before continuing. The scheduler spends and resets it."""
        self.sync_times = SyncTimes(log.add)
        self._has_ended = False

        self.at_last_turn: Callable[[Any], bool] = lambda _: False
        """Inspects the program before it is killed. Gets the reason, "kill" or "end", and returns whether to run alone."""
        self.after_running_alone: Callable[[], None] = lambda: None
        """Records the errors that are still unread."""
        self.add_stalls: Callable[[Sequence[Stall], int], None] = lambda _faults, _origin_ns: None
        """Called with the `stall` faults that begin, and with the steady time at the start of the run."""
        self.reseed: Callable[[int], None] = lambda _seed: None
        """Called with `TurnStart.seed`."""
        self._turns_alone: Iterator[_TurnAlone] | None = None
        """The remaining turns while the program runs alone, and None otherwise."""

    def wait(self, until_ns: int | None) -> None:
        """End the turn. The next one begins at `until_ns` or earlier."""
        FILE_TIMES.end_turn()  # stamp written files before the time advances
        packets = self._stack.take_outgoing()
        timer_ns = self._stack.next_timer_ns()
        if timer_ns is not None and (until_ns is None or timer_ns < until_ns):
            until_ns = timer_ns
        if self._turns_alone is not None:
            self._wait_alone(self._turns_alone, until_ns)
            return
        wake_ns = None if until_ns is None else until_ns - self._origin_ns
        calls = self.calls
        self.calls = 0
        self._send(TurnEnd(packets, self._log.take(), wake_ns, ended=self._has_ended, calls=calls))
        self.begin_turn()

    def _send(self, end: TurnEnd) -> None:
        """Send a message, adding the files read and the lines covered since the previous message."""
        end.opened = GUARD.opened
        GUARD.opened = []
        end.arcs = self._arcs.copy()
        self._arcs.clear()
        end.listening = self._stack.listening()
        end.refused_local_ports = self._stack.refused_local_ports
        end.unknown_names = self._stack.names.unknown
        end.syncing_threads = tuple(SYNCS.waiting_threads)
        self._channel.send(end)

    def end_by_power_loss(self) -> NoReturn:
        """End the turn in the middle of a system call, with the packets and events up to that call."""
        try:
            self._send(TurnEnd(packets=self._stack.take_outgoing(), events=self._log.take(), wake_ns=None))
        finally:
            real.exit_process(0)

    def wait_for_kill(self) -> NoReturn:
        """End the turn in the middle of a system call. The call never runs, and neither does any other thread."""
        while True:
            self.wait(None)

    def ask_engine(self, request: DebuggerRequest) -> DebuggerAnswer:
        """Send a request of the debugger in the middle of a turn, and wait for its answer."""
        try:
            self._channel.send(TurnEnd(packets=[], events=[], wake_ns=None, debugger=request))
            return msgspec.msgpack.decode(self._channel.receive(), type=DebuggerAnswer)
        except DisconnectedError:  # the user has quit
            real.exit_process(0)

    def begin_turn(self) -> None:
        """Wait for the engine, and process its input."""
        try:
            # A "last" turn only asks for an inspection, and does not resume the program.
            while (turn := _decode_turn(self._channel.receive())).last:
                if self.at_last_turn(turn.last):
                    self._turns_alone = self._plan_turns_alone()
                    return
                self._send(TurnEnd(packets=[], events=self._log.take(), wake_ns=None))
        except DisconnectedError:
            real.exit_process(0)
        self.turns += 1
        self.now_ns = turn.now_ns + self._origin_ns
        self.wall_ns = turn.wall_ns + WALL_START_NS
        self.pending_work_ns = turn.work_ns
        if turn.seed is not None:
            self.reseed(turn.seed)
        self.sync_times.begin_turn(turn)
        for fault in turn.faults:
            if isinstance(fault, Stall):
                self.add_stalls([fault], self._origin_ns)
        # Deliver the packets and network faults. `epoll` needs the order in which sockets become readable.
        KERNEL.arrival_order.clear()
        KERNEL.socket_faults.begin_turn(self._stack, turn, self.now_ns, KERNEL.note_arrivals)
        if turn.signal and not self._has_ended:
            self._deliver_signal(turn.signal)

    def _plan_turns_alone(self) -> Iterator[_TurnAlone]:
        """Yield the turns of both phases. This must stay lazy, because `now_ns` advances between turns."""
        for resets_connections in (False, True):
            end_ns = self.now_ns + ALONE_NS
            for _ in range(MAX_TURNS_ALONE):
                if self.now_ns < end_ns:
                    yield _TurnAlone(end_ns, resets_connections)

    def _wait_alone(self, turns: Iterator[_TurnAlone], until_ns: int | None) -> None:
        """Begin the next turn without the engine. If none is left, report back and wait to be killed."""
        turn = next(turns, None)
        if turn is None:
            self.after_running_alone()
            self._turns_alone = None
            self._send(TurnEnd(packets=[], events=self._log.take(), wake_ns=None))
            self.begin_turn()
            return
        self.turns += 1
        # The program may be waiting for a reply without a timeout. A reset unblocks it.
        has_reset = turn.resets_connections and self._stack.fail_remote_connections()
        if not has_reset:
            wake_ns = turn.phase_end_ns if until_ns is None else min(until_ns, turn.phase_end_ns)
            passed_ns = max(0, wake_ns - self.now_ns)
            self.now_ns += passed_ns
            self.wall_ns += passed_ns
        self._stack.advance(self.now_ns)

    def run_without_program(self) -> NoReturn:
        """Keep the network stack running after the program has exited, as a kernel does, until killed."""
        self._has_ended = True
        self._stack.process_ended()
        while True:
            self.wait(None)
