"""Run a machine in *turns*, from the start of its command until it is stopped.

Each turn delivers the engine's packets and faults, runs the threads for a short virtual time, and
returns the outgoing packets and the events. `command_outcome.py` decides which process exits count
as failures.

Times in `TurnStart` and `TurnEnd` are on the engine's clock. The machine uses its monotonic clock,
which is the engine's time minus `start.boot_ns`.
"""

import os
import signal
from collections import Counter
from typing import Any, Final

from simharness.processes.faults.delays import Stall
from simharness.processes.shared.interactions import AT_STATEMENT
from simharness.processes.shared.process_protocol import ALONE_NS, MAX_TURNS_ALONE, WALL_START_NS, TurnEnd, TurnStart
from simharness.processes.shared.program_events import PROGRAM_CHILD_KILLED, PROGRAM_WAITING
from simharness.processes.tracer import signals
from simharness.processes.tracer.dispatcher import Dispatcher
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.python_guests import PythonGuests
from simharness.processes.tracer.spins import SpinWatch
from simharness.processes.tracer.stack_dumps import describe_waits
from simharness.processes.tracer.statements import WATCHED_AHEAD_NS
from simharness.processes.tracer.threads import Process

AHEAD_NS: Final = 1_000_000
"""How far a machine may run ahead of the engine. Otherwise each short sleep would cost a turn."""


class TurnRunner:
    """Orders the steps of a machine's turns.

    The tracer sets `machine.outcome.main` to the first process, calls `run_turn` repeatedly, and
    finally closes the machine.
    """

    def __init__(self, machine: Machine, spin_watch: SpinWatch) -> None:
        self.machine = machine
        self.dispatcher = Dispatcher(machine, spin_watch)
        self.python = PythonGuests(machine, self.dispatcher)
        self.has_ended = False
        """Whether the end of the command has been recorded."""
        self._is_stopped_in_call = False
        self._is_idle = True
        """False if the last turn ran out of time, so that the next turn continues its work."""

    def run_turn(self, turn: TurnStart) -> TurnEnd:
        """Apply the engine's input, and run until all threads wait or the turn's time is up."""
        machine = self.machine
        if turn.last:
            self._inspect(turn.last)
            return TurnEnd([], machine.log.take() + self._judge_held_errors(turn), None)
        self._begin_turn(turn)
        scheduler = machine.scheduler
        calls_before = scheduler.calls
        wake_ns = self.dispatcher.run(machine.turn_ns + (WATCHED_AHEAD_NS if turn.watches_statements else AHEAD_NS))
        self._is_idle = wake_ns != scheduler.now_ns
        machine.outcome.report_survived_panics(is_last_turn=False)
        if not self.has_ended and not machine.outcome.is_running():
            self._end()
        return self._report_turn(wake_ns, calls_before)

    def _begin_turn(self, turn: TurnStart) -> None:
        """Set the clocks, and deliver the engine's seed, faults, packets and signals."""
        machine = self.machine
        scheduler = machine.scheduler
        now_ns = turn.now_ns - machine.start.boot_ns
        machine.turn_ns = now_ns
        scheduler.now_ns = max(scheduler.now_ns, now_ns)
        scheduler.wall_offset_ns = turn.wall_ns + WALL_START_NS - now_ns
        self.dispatcher.slowness_ns = turn.work_ns if self._is_idle else 0
        if turn.seed is not None:
            machine.random.seed(turn.seed)
            machine.order.seed(turn.seed + 1)
            machine.stalls.seed = turn.seed
            self.python.reseed(turn.seed)

        self.python.statements.begin_turn(turn)
        machine.sync_times.begin_turn(turn)
        self._add_stalls(turn)
        machine.may_stall = machine.stalls.is_active(now_ns)
        if machine.may_stall and turn.faults:
            self.dispatcher.line_stalls.begin()
        machine.socket_faults.begin_turn(machine.stack, turn, now_ns, machine.virtual_files.update)
        for owner in machine.sigio_owners:
            signals.notify(owner)
        self._send_signals(turn)

    def _report_turn(self, wake_ns: int | None, calls_before: int) -> TurnEnd:
        """Collect the turn's output. `wake_ns` is when the threads must run again, on the monotonic clock."""
        machine = self.machine
        machine.virtual_files.update()
        packets = machine.stack.take_outgoing()
        timer_ns = machine.stack.next_timer_ns()
        if timer_ns is not None and (wake_ns is None or timer_ns < wake_ns):
            wake_ns = timer_ns
        if wake_ns is not None:
            wake_ns += machine.start.boot_ns
        calls = machine.scheduler.calls - calls_before
        end = TurnEnd(packets, machine.log.take(), wake_ns, self.has_ended, calls=calls, is_computing=not self._is_idle)
        end.has_children = bool(self._children())
        end.listening = machine.stack.listening()
        end.refused_local_ports = machine.stack.refused_local_ports
        end.unknown_names = machine.stack.names.unknown
        end.command = machine.debug_commands.take_progress()
        end.statement = self.python.statements.of_turn
        end.origin_marks = self.python.origin_marks.take()
        return end

    def _add_stalls(self, turn: TurnStart) -> None:
        for fault in turn.faults:
            if isinstance(fault, Stall) and fault.line == AT_STATEMENT:
                self.python.statements.hold(fault)
            elif isinstance(fault, Stall):
                self.machine.stalls.add(fault, -self.machine.start.boot_ns)

    def _send_signals(self, turn: TurnStart) -> None:
        if turn.kills_child:
            self._kill_child()
        if turn.signal and self.machine.processes.alive:
            self._signal_from_scenario(turn.signal)

    def _children(self) -> list[Process]:
        # A command of `world.run` has no parent that could replace it. A crash of the whole peer kills it instead.
        return [process for process in self.machine.outcome.processes() if process.parent]

    def _kill_child(self) -> None:
        """Kill the child that ran last. An idle worker of a pool has no work to lose."""
        child = max(self._children(), key=lambda process: process.last_ran_ns)
        self.machine.outcome.lost_children.append(child)
        self.python.inspections.inspect("kill", [child])
        self.machine.log.add(PROGRAM_CHILD_KILLED, process=child.name, pid=child.id)
        if child.threads:
            signals.send(child.threads[0], signal.SIGKILL)

    def stop_in_call(self) -> None:
        """Note that a fault ended the turn inside a call's handler. Only a kill may follow."""
        self._is_stopped_in_call = True
        self.machine.scheduler.running = None

    def _signal_from_scenario(self, number: int) -> None:
        """Kill all processes for SIGKILL. Any other number means the peer's configured stop signal."""
        machine = self.machine
        if number == signal.SIGKILL:
            machine.outcome.report_untested_shutdowns()
            machine.outcome.sent_signal = number
            if not self._is_stopped_in_call:  # an inspection runs code of the process
                self.python.inspections.inspect("kill")
            machine.processes.kill_all()
            return
        machine.outcome.sent_signal = machine.start.stop_signal
        # If the command has daemonised, the main process is gone and the orphans get the signal.
        targets = (
            [machine.outcome.main]
            if machine.outcome.main
            else [process for process in machine.outcome.processes() if not process.parent]
        )
        for process in targets:
            self.python.inspections.inspect_if_fatal(process, machine.outcome.sent_signal)
            if process.threads:
                signals.send(process.threads[0], machine.outcome.sent_signal)

    def _end(self) -> None:
        """Kill any remaining processes, and record the end of the command."""
        machine = self.machine
        self.has_ended = True
        status = machine.outcome.status
        machine.outcome.report_untested_shutdowns()
        self.python.inspections.inspect("kill")
        machine.processes.kill_all()
        machine.virtual_files.update()
        machine.stack.process_ended()
        machine.log.finish_lines()
        end = {"signal": os.WTERMSIG(status)} if os.WIFSIGNALED(status) else {"status": os.WEXITSTATUS(status)}
        machine.log.add("ProgramEnded", **end)

    def _inspect(self, reason: str) -> None:
        """Let Python processes report hidden errors. At the end of the run, record where threads wait."""
        machine = self.machine
        machine.log.finish_lines()
        machine.outcome.report_survived_panics(is_last_turn=True)
        # Read the current calls first, because the inspection runs code in the threads.
        under_test = [process for process in machine.processes.alive if process is not machine.outcome.sidecar]
        system_calls = {process: describe_waits(process) for process in under_test}
        source_lines = self.python.inspections.inspect(reason)
        if reason == "end":
            counts: Counter[str] = Counter()
            for process, calls in system_calls.items():
                counts.update(source_lines.get(process) or calls)
            places = [f"{count} x {place}" if count > 1 else place for place, count in counts.items()]
            machine.log.add(PROGRAM_WAITING, places=places)

    def _judge_held_errors(self, turn: TurnStart) -> list[dict[str, Any]]:
        """After the run, return failure events for the errors that the program never reads.

        The program may have been about to read an error when the run ended. So the machine runs on
        alone, without packets and without recording other events, for two phases. In the second
        phase, its connections to other peers are reset.
        """
        if not self.python.inspections.holds_errors:
            return []
        machine = self.machine
        now_ns = turn.now_ns
        events = []
        machine.log.is_closed = True
        for resets_connections in (False, True):
            end_ns = now_ns + ALONE_NS
            for _ in range(MAX_TURNS_ALONE):
                end = self.run_turn(TurnStart(now_ns, turn.wall_ns + now_ns - turn.now_ns))
                events += end.events
                if now_ns >= end_ns:
                    break
                # The program may wait for an answer without a timeout. A reset lets it go on.
                if not (resets_connections and machine.stack.fail_remote_connections()):
                    now_ns = end_ns if end.wake_ns is None else max(now_ns, min(end.wake_ns, end_ns))
        self.python.inspections.inspect("exit")
        return events + machine.log.take()
