"""The host of a program.

It passes packets, time and signals to the program's process, and returns the program's actions to the engine.
"""

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from simharness.model import canonical_json
from simharness.model.errors import EngineAbort, InputError
from simharness.model.host import (
    Action,
    Halt,
    HostContext,
    HostMessage,
    ProcessExited,
    Received,
    RecordEvent,
    ScheduleTimer,
    Send,
    SlowedDown,
    TerminationRequested,
    TimerFired,
    Wire,
)
from simharness.model.program_events import PROGRAM_KIND
from simharness.model.records import ENGINE_EVENTS
from simharness.programs.call_monitor import EscapeError
from simharness.programs.coverage_settings import collect_coverage, coverage_settings, is_measuring
from simharness.programs.packets import TAG_LENGTH, Addresses, Packet
from simharness.programs.peer_files import PeerFiles
from simharness.programs.process_protocol import DisconnectedError, Start, Turn, Waiting
from simharness.programs.stuck import describe_stuck, read_location
from simharness.programs.template_process import ProgramProcess, Template
from simharness.programs.write_access import TERMINAL, describe_escape

_SIGKILL: Final = 9
_SIGTERM: Final = 15
_FULL_PACE: Final = 100
_ESCAPED: Final = "program-leaves-simulation"
_decode = msgspec.msgpack.Decoder(Waiting).decode


class Breakpoint(msgspec.Struct):
    """The virtual time at which a debugger opens in a program."""

    at_ns: int
    reached: bool = False


class ProgramHost:
    """One process of a program, from `start` to `close`."""

    kind_tag = PROGRAM_KIND

    def __init__(
        self,
        context: HostContext,
        template: Template,
        files: PeerFiles,
        addresses: Addresses,
        breakpoint: Breakpoint | None = None,  # noqa: A002  # the word for it
    ) -> None:
        self.id = context.host_id
        self._context, self._template, self._files, self._addresses = context, template, files, addresses
        files.boot(context.disk.epoch, loses_power=context.config["power_loss"])
        self._breakpoint = breakpoint
        self._process: ProgramProcess | None = None
        self._factor_x100 = _FULL_PACE
        self._wake_ns: int | None = None
        self._armed_ns: int | None = None
        self._timer = 0
        self._turns = 0
        self._ended = self._is_aborted = False
        self._now_ns = 0

    def start(self, now_ns: int) -> Sequence[Action]:
        """Start the process, and run the program until it first waits."""
        config, context = self._context.config, self._context
        self._process = self._template.fork(config["turn_seconds"])
        writable = (*self._files.paths, *self._template.paths, *(() if self._breakpoint is None else (TERMINAL,)))
        self._template.monitor.allow(self._process.pid, writable)
        start = Start(
            peer=self.id,
            peers=tuple(peer.id for peer in context.peers),
            entry=config["entry"],
            args=tuple(config["args"]),
            env=config["env"],
            directory=str(self._files.directory),
            copies=str(self._files.copies) if config["power_loss"] else "",
            seed=context.rng.substream(f"program {context.instance}").u64(),
            thread_order=config["thread_order"],
            tolerate=tuple(config["tolerate"]),
            instance=context.instance,
            writable=writable,
            debug_at_ns=None if self._breakpoint is None else self._breakpoint.at_ns,
            coverage=coverage_settings(self._files.coverage, f"{self.id}.{self._process.pid}"),
        )
        self._process.channel.send(start)
        return self._run(now_ns)

    def tick(self, now_ns: int) -> Sequence[Action]:
        """Return nothing: programs have no ticks."""
        del now_ns
        return ()

    def recv(self, message: HostMessage, now_ns: int) -> Sequence[Action]:
        """Run the program, because a packet, a timer or a signal arrived."""
        match message:
            case Received(message=Packet(source=source, data=data)):
                return self._run(now_ns, packets=((self._addresses.peer_at[source], data),))
            case TimerFired(token=token):
                return self._fire(token, now_ns)
            case SlowedDown(factor_x100=factor_x100):
                self._factor_x100 = factor_x100
            case ProcessExited():
                return self._run(now_ns, signal=_SIGKILL)
            case TerminationRequested():
                return self._run(now_ns, signal=_SIGTERM)
        return ()  # also for `SendFailed`, because real senders get no report of a lost packet

    def snapshot(self) -> bytes:
        """Return how often the program has run and whether it has ended."""
        return canonical_json.compact({"turns": self._turns, "ended": self._ended})

    def last_events(self, now_ns: int, *, is_killed: bool) -> Sequence[Action]:
        """Return the errors that the program still holds, its deadlock, and at the end of the run where it waits."""
        if self._process is None or self._ended:
            return ()
        actions = self._run(now_ns, last="kill" if is_killed else "end")
        return [action for action in actions if isinstance(action, RecordEvent)]

    def close(self) -> None:
        """Kill the process."""
        process, self._process = self._process, None
        if process is None:
            return
        try:
            if not self._is_aborted:
                self._template.monitor.settle(process.pid)
            if is_measuring():
                self._template.let_finish(process)
                collect_coverage(self._files.coverage)
        except EscapeError as escape:
            detail = describe_escape(escape.call, " in a thread of a C library", escape.objection)
            raise self._abort(_ESCAPED, detail, self._now_ns) from None
        finally:
            self._template.kill(process)

    def _fire(self, token: int, now_ns: int) -> Sequence[Action]:
        if token != self._timer:
            return ()
        self._armed_ns = None
        if self._wake_ns is not None and self._wake_ns <= now_ns:
            return self._run(now_ns)
        return self._arm()

    def _arm(self) -> list[Action]:
        """Request a timer, unless an earlier one is already set."""
        if self._wake_ns is None or (self._armed_ns is not None and self._armed_ns <= self._wake_ns):
            return []
        self._armed_ns = self._wake_ns
        self._timer += 1
        return [ScheduleTimer(self._wake_ns, self._timer)]

    def _run(
        self, now_ns: int, *, packets: tuple[tuple[str, bytes], ...] = (), signal: int = 0, last: str = ""
    ) -> Sequence[Action]:
        """Run the program until it waits again, and return its actions."""
        assert self._process is not None, "a closed host is never called"
        self._turns += 1
        self._now_ns = now_ns
        wall_ns = self._context.clock.wall_ns
        try:
            self._process.channel.send(Turn(now_ns, wall_ns, packets, signal, self._factor_x100, last))
            waiting = self._receive(now_ns)
        except BlockingIOError:
            detail = describe_stuck(self._template, self._process, self._context.config["turn_seconds"])
            raise self._abort("program-does-not-wait", detail, now_ns) from None
        except EscapeError as escape:
            detail = describe_escape(escape.call, read_location(self._process), escape.objection)
            raise self._abort(_ESCAPED, detail, now_ns) from None
        except DisconnectedError:
            detail = "its process has crashed; a C extension may have failed. Its last words are on standard error"
            raise self._abort("program-crashed", detail, now_ns) from None
        if waiting.escaped:
            raise self._abort(_ESCAPED, waiting.escaped, now_ns)
        if waiting.refused and not self._context.instance:
            raise InputError(file=self._context.config["entry"], field="(code)", rule=waiting.refused)
        if waiting.refused or waiting.error:
            raise self._abort("program-cannot-start", waiting.refused or waiting.error, now_ns)
        actions: list[Action] = [self._record(event) for event in waiting.events]
        actions += [Send(target, None, self._wire(data)) for target, data in waiting.packets]
        if waiting.debugged and self._breakpoint is not None:
            self._breakpoint.reached = True
        self._wake_ns = None if waiting.wake_ns is None else max(waiting.wake_ns, now_ns)
        actions += self._arm()
        if waiting.ended and not self._ended:
            self._ended = True
            actions.append(Halt())
        return actions

    def _record(self, event: dict[str, Any]) -> RecordEvent:
        if event["kind"] in ENGINE_EVENTS:  # assertions and reports could not tell the two apart
            rule = f"logs an event of the kind {event['kind']!r}, which is reserved for the simulator. Rename the event"
            raise InputError(file=self._context.config["entry"], field="(code)", rule=rule)
        return RecordEvent(event)

    def _receive(self, now_ns: int) -> Waiting:
        """Return what ends the turn. While a debugger may be open, there is no limit of real time."""
        assert self._process is not None
        while True:
            try:
                seconds = self._context.config["turn_seconds"]
                self._template.monitor.wait(self._process.pid, self._process.channel.descriptor, seconds)
                return _decode(self._process.channel.receive())
            except BlockingIOError:
                if self._breakpoint is None or now_ns < self._breakpoint.at_ns:
                    raise

    def _wire(self, data: bytes) -> Wire:
        return Wire(data[:TAG_LENGTH].decode(), self._addresses.of[self.id] + data[TAG_LENGTH:])

    def _abort(self, rule: str, detail: str, now_ns: int) -> EngineAbort:
        self._is_aborted = True
        return EngineAbort(rule=rule, detail=detail, host_id=self.id, at_ns=now_ns)
