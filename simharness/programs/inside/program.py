"""Runs one program in a process that a template has forked."""

import _random
import asyncio
import atexit
import importlib
import inspect
import os
import runpy
import threading
import traceback
from collections.abc import Callable
from typing import Any, NoReturn

import msgspec

from simharness.programs.inside import (
    debugger,
    file_times,
    files,
    frames,
    machine,
    measuring,
    networking,
    object_hashes,
    output,
    randomness,
    refusals,
    signals,
)
from simharness.programs.inside.scheduler import STEADY_START_NS, ThreadScheduler
from simharness.programs.inside.turns import Surroundings
from simharness.programs.net.stack import Stack
from simharness.programs.process_protocol import Channel, DisconnectedError, Start, Waiting


class Program:
    """One program on its simulated machine: the clock, network, files and other replaced parts."""

    def __init__(
        self,
        scheduler: ThreadScheduler,
        pretended: machine.Machine,
        system_signals: signals.Signals,
        source: randomness.SystemRandomness,
    ) -> None:
        self.randomness = source
        self._scheduler, self._machine, self._signals = scheduler, pretended, system_signals
        self._signals.end = self._end_by_signal
        self.log = output.EventLog()
        self._end_is_explained = False
        """Whether the program has raised an error, or got a signal of the scenario."""
        self._surroundings: Surroundings
        os._exit = self._exit
        threading.excepthook = self._thread_failed

    def run(self, channel: Channel) -> NoReturn:
        """Run the program that the engine names. When it has ended, the process continues as the machine's kernel."""
        start = msgspec.msgpack.decode(channel.receive(), type=Start)
        object_hashes.start_program()
        stack = Stack(start.peer, start.peers, self._scheduler.now_ns())
        networking.install(stack)
        self._surroundings = Surroundings(channel, stack, self.log, self._deliver_from_scenario)
        self._scheduler.surroundings = self._surroundings
        machine.set_up(self._machine, start)
        self._signals.pid = self._machine.pid
        files.FILES.copies = start.copies
        file_times.FILE_TIMES.start(start.directory, lambda: self._surroundings.wall_ns)
        self.randomness.reseed(start.seed)
        if start.debug_at_ns is not None:
            self._scheduler.breakpoint = start.debug_at_ns + STEADY_START_NS, self._debug
        if start.thread_order == "drawn":
            order = _random.Random(start.seed)
            self._scheduler.draw = lambda count: order.getrandbits(32) % count
        output.install(self.log, start.directory)
        refusals.install_in_peer()
        self._surroundings.begin_turn()
        if start.coverage is not None:
            self._surroundings.at_disconnect = measuring.measure(start.coverage)
        try:
            main = _load(start.entry)
        except BaseException as error:  # the module can raise any exception, also `SystemExit`
            channel.send(Waiting([], [], None, refused=_why_not_loaded(error)))
            raise DisconnectedError from error
        self._scheduler.stop_if_due()
        self._end(self._run_to_end(main))

    def _debug(self) -> None:
        self._surroundings.debugged = True
        debugger.stop_in_program()

    def _run_to_end(self, main: Callable[[], Any]) -> int:
        """Run the program, then the exit steps of Python. Return the exit status."""
        status = self._guarded(main)
        status = self._guarded(threading._shutdown) or status  # type: ignore[attr-defined]
        return self._guarded(atexit._run_exitfuncs) or status

    def _guarded(self, function: Callable[[], Any]) -> int:
        try:
            result = function()
        except SystemExit as exit_:
            if exit_.code is None or isinstance(exit_.code, int):
                return exit_.code or 0
            self.log.add("ProgramPrinted", stream="stderr", text=exit_.code)
            return 1
        except BaseException as error:  # noqa: BLE001  # a program that fails is an event, not an error of the run
            self._record_error(error)
            self._end_is_explained = True
            return 1
        return result if type(result) is int else 0

    def _record_error(self, error: BaseException) -> None:
        summary = "".join(traceback.format_exception_only(error)).strip()
        self.log.add("ProgramFailed", error=summary, signature=frames.signature(error), traceback=_own_traceback(error))

    def _thread_failed(self, failure: threading.ExceptHookArgs) -> None:
        if failure.exc_value is not None and failure.exc_type is not SystemExit:
            self._record_error(failure.exc_value)

    def _deliver_from_scenario(self, signum: int) -> None:
        self._end_is_explained = True
        self._signals.deliver(signum)

    def _end(self, status: int) -> NoReturn:
        self.log.finish_lines()
        self._exit(status)

    def _exit(self, status: int) -> NoReturn:
        """End the program immediately."""
        self._record_end("status", status)
        self._surroundings.run_without_program()

    def _end_by_signal(self, signum: int) -> NoReturn:
        self._record_end("signal", signum)
        self._surroundings.run_without_program()

    def _record_end(self, kind: str, number: int) -> None:
        if number and not self._end_is_explained:
            summary = f"the program ended itself with {kind} {number}"
            self.log.add("ProgramFailed", error=summary, signature=f"exit {kind} {number}", traceback="")
        self.log.add("ProgramEnded", **{kind: number})


def _own_traceback(error: BaseException) -> str:
    """Return the traceback of an error, starting with the first frame of the program's code."""
    entry = error.__traceback__
    while entry is not None and entry.tb_frame.f_globals.get("__name__") == __name__:
        entry = entry.tb_next
    return "".join(traceback.format_exception(error.with_traceback(entry)))


def _load(entry: str) -> Callable[[], Any]:
    """Return the function `module:attribute`, or one that runs `module` as `python -m` does."""
    module, _, attributes = entry.partition(":")
    if not attributes:
        return lambda: runpy.run_module(module, run_name="__main__", alter_sys=True) and 0
    function: Any = importlib.import_module(module)
    for attribute in attributes.split("."):
        function = getattr(function, attribute)
    return (lambda: asyncio.run(function())) if inspect.iscoroutinefunction(function) else function


def _why_not_loaded(error: BaseException) -> str:
    """Return why a program could not be loaded, and where its import failed."""
    stack = [frame for frame in traceback.extract_tb(error.__traceback__) if not frame.filename.startswith("<frozen")]
    where = f" ({stack[-1].filename}, line {stack[-1].lineno})" if stack[-1].filename != __file__ else ""
    return f"cannot be loaded: {type(error).__name__}: {error}{where}"
