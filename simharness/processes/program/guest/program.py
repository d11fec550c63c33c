"""Run the user's program inside a peer's process, from set-up to exit.

The process is forked from a *template*, in which the standard library is already patched
(`bootstrap.py`). `Program` gives the patches this peer's identity, clock and seed, calls the entry
point, and imitates the interpreter's shutdown. Errors and exit statuses become events, which reach
the engine at the end of each *turn*, when all threads wait (`turns.py`).

`stall_points._CALLERS` recognizes the frames that call user code by name: `Program.run`,
`_run_to_end`, `_guarded` and the lambdas in `_load`. Update it if you change that call chain.
"""

import _random
import asyncio
import atexit
import concurrent.futures.thread  # noqa: F401  # else each program imports it for asyncio's first lookup of a name
import gc
import importlib
import inspect
import os
import sys
import threading
import traceback
from collections.abc import Callable, Iterable
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, Any, Final, Literal, NoReturn, cast

import msgspec

import simharness.processes.guest.peer_pdb  # noqa: F401  # a later import would take locks, which draws the next thread
from simharness.processes.guest import deadlocks, object_hashes, output, randomness, real, unhandled, unmocked, waiters
from simharness.processes.guest.debugger import Debugger
from simharness.processes.guest.failures import Failures, cause_of_exit
from simharness.processes.guest.inspection import Reason, inspect_process
from simharness.processes.guest.main_module import exit_message, exit_status, run_main
from simharness.processes.guest.outage_errors import declare_outage_errors, declared_outage_errors
from simharness.processes.guest.sharing import ImportWatch
from simharness.processes.guest.thread_tracing import trace_threads
from simharness.processes.net.socket_faults import SocketFaults
from simharness.processes.net.stack import Stack
from simharness.processes.program.guest import file_locks, file_times, machine, networking, refusals, sandbox, signals
from simharness.processes.program.guest.kernel import KERNEL
from simharness.processes.program.guest.program_stalls import ProgramStalls
from simharness.processes.program.guest.scheduler import ThreadScheduler
from simharness.processes.program.guest.syncs import SYNCS
from simharness.processes.program.guest.turns import Turns
from simharness.processes.shared import frames
from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.exits import Exit, ExitCause
from simharness.processes.shared.frames import CodeOrigin, SourceLine
from simharness.processes.shared.process_protocol import Channel, DisconnectedError, ProgramStart, TurnEnd
from simharness.processes.shared.program_events import PROGRAM_WAITING
from simharness.processes.shared.sdk_output import SdkOutput
from simharness.processes.shared.stall_faults import StallFaults

if TYPE_CHECKING:
    from simharness.processes.shared.coverage_arc import Arc

_SIGNAL_STATUS: Final = 128
"""By convention, a program that ends because of signal N exits with this status plus N."""
_decode_start = msgspec.msgpack.Decoder(ProgramStart).decode


class _ExitCause:
    """Collects the facts that decide whether a nonzero exit status or a fatal signal is a failure.

    Such an end is a failure unless a signal in `scenario_signals` caused it, or it `is_explained`.
    """

    def __init__(self) -> None:
        self.scenario_signals: set[int] = set()
        """The signals that the scenario has sent as faults."""
        self.is_explained = False
        """Whether an uncaught exception is already recorded, or the handler of a scenario's signal exited."""
        self.error = ExitCause()
        """The error that the program was handling when it exited."""

    def note_exit_call(self, stack: Iterable[FrameType], current_error: BaseException | None) -> None:
        """Note the circumstances of a call to `sys.exit` or `os._exit`."""
        if not self.scenario_signals.isdisjoint(signals.handled_in(stack)):
            self.is_explained = True
        if current_error is not None:
            self.error = cause_of_exit(current_error)


class Program:
    """The life cycle of a program.

    The fork server creates the object, a template calls `prepare`, and each forked process calls
    `run` on its own copy. Both a normal exit and a fatal signal go through `_record_end`.

    While user code runs, control returns to this class only through callbacks:

    - `Turns` calls `_deliver_from_scenario`, `_reseed` and `_inspect` when the engine asks for them.
    - `Signals` calls `_end_by_signal` for a fatal signal.
    - The program itself calls `_exit`, as `os._exit`.
    """

    def __init__(
        self,
        scheduler: ThreadScheduler,
        virtual_machine: machine.MachineInfo,
        system_signals: signals.Signals,
        source: randomness.SystemRandomness,
    ) -> None:
        self._randomness = source
        self._scheduler = scheduler
        self._machine = virtual_machine
        self._signals = system_signals
        self._signals.end = self._end_by_signal
        # One sample address from each heap: Python allocates small and large objects separately.
        self.log = EventLog(heaps=(id(self), id(type(self))))
        self.arcs: list[Arc] = []
        """Code coverage that has not been sent to the engine yet."""
        self._exit_cause = _ExitCause()
        self._failures = Failures(self.log)
        self._turns: Turns
        os._exit = self._exit

    def prepare(self) -> None:
        """Do the set-up that all programs share. A template calls this once, after its imports."""
        self.log.remember_search_path()
        output.install(self.log)
        unhandled.install(self._failures)
        deadlocks.install(threading.get_ident)
        unmocked.protect_modules()

    def run(self, channel: Channel, watch: ImportWatch) -> NoReturn:
        """Run the program that the engine names, then keep serving its network stack until killed."""
        start = _decode_start(channel.receive())
        object_hashes.start_program()
        self._set_up_machine(start, channel)  # first, because the next two attach callbacks to `_turns`
        self._set_up_randomness(start)
        self._set_up_reporting(start)
        sys.path[:0] = start.python_path
        refusals.confine_peer(start, channel, self.log, self._failures.add_error)

        self._turns.begin_turn()  # may already call those callbacks
        self._install_debugger(start)
        watch.start_program(partial(_end_for_stale_import, channel))
        try:
            main = _load(start.entry)
        except BaseException as error:  # an import can raise anything, including `SystemExit`
            channel.send(
                TurnEnd(
                    packets=[], events=[], wake_ns=None, refused=_why_not_loaded(error), opened=refusals.GUARD.opened
                )
            )
            raise DisconnectedError from error  # the fork server's code then exits quietly
        self._scheduler.resumed()  # starts watching the main thread if a stall fault is active
        own_main = sys.modules["__main__"]
        status = self._run_to_end(main)
        # As Python does at exit, free the globals of `__main__` and collect cycles, so that their finalizers run.
        sys.modules["__main__"] = own_main
        gc.collect()
        self._exit(status)

    def _set_up_machine(self, start: ProgramStart, channel: Channel) -> None:
        """Create `_turns`, and give the process this peer's network, clock, identity and directory."""
        stack = Stack.of_process(
            start.peer, start.peers, start.now_ns - start.boot_ns, start.seed, start.forwarded_ports
        )
        networking.install(stack)
        KERNEL.socket_faults = SocketFaults(self.log.add)
        KERNEL.sdk_output = SdkOutput(self.log)
        self._turns = Turns(channel, stack, self.log, self.arcs, self._deliver_from_scenario, origin_ns=-start.boot_ns)
        self._scheduler.start_clock(self._turns)
        machine.set_up(self._machine, start)
        self._signals.pid = self._machine.pid
        sandbox.POWER_FAILURE.action = self._turns.end_by_power_loss
        sandbox.STOP.action = self._turns.wait_for_kill
        SYNCS.start(self._scheduler, self._turns.sync_times)
        sandbox.SLOW_SYNC.action = SYNCS.wait_in_system_call
        vars(threading)["_set_name"] = None  # Python 3.14 would undo `sandbox.mark_as_scheduled`
        file_locks.allow(start.directory)
        file_times.FILE_TIMES.start(start.directory, lambda: self._turns.wall_ns)

    def _set_up_randomness(self, start: ProgramStart) -> None:
        """Seed the random bytes, the thread order and the stall faults."""
        self._randomness.reseed(start.seed)
        order = _random.Random(start.seed)
        stalls = StallFaults(start.seed)
        if start.thread_order == "drawn":
            self._scheduler.draw = lambda count: order.getrandbits(32) % count
        self._turns.add_stalls = ProgramStalls(self._scheduler, self.log, stalls).add
        self._turns.reseed = partial(self._reseed, order, stalls)

    def _set_up_reporting(self, start: ProgramStart) -> None:
        """Configure which code is the user's, which errors are failures, and the checks at the end."""
        self.log.directory = start.directory
        frames.set_project(start.project_packages)
        frames.set_entry(start.entry)
        self._failures.tolerate = start.tolerate
        declare_outage_errors(start.outage_errors)
        self._turns.at_last_turn = self._inspect
        self._turns.after_running_alone = lambda: unhandled.add_unread_errors(
            self._failures, unhandled.all_futures(), is_killed=False
        )

    def _reseed(self, order: _random.Random, stalls: StallFaults, seed: int) -> None:
        """Reseed the kernel's random choices. As in an executable, the program's own rngs are unaffected."""
        self._randomness.seed_bytes(seed)
        order.seed(seed)
        stalls.seed = seed

    def _install_debugger(self, start: ProgramStart) -> None:
        debugger = Debugger(self._turns.ask_engine, self._scheduler.time_stopped)
        debugger.install()
        self._failures.after_error = debugger.at_error
        if start.debug_at_ns is not None:
            steady_ns = start.debug_at_ns - start.boot_ns
            watch = debugger.line_watch(lambda: self._turns.now_ns >= steady_ns and not self.log.is_closed)
            trace_threads(watch)

    def _run_to_end(self, main: Callable[[], Any]) -> int:
        """Run `main`, join the threads and run the `atexit` hooks. The last nonzero status wins."""
        status = self._guarded(main)
        status = self._guarded(threading._shutdown) or status  # type: ignore[attr-defined]  # private, so it has no stub
        return self._guarded(atexit._run_exitfuncs) or status

    def _guarded(self, function: Callable[[], Any]) -> int:
        """Call user code, record any uncaught exception, and return the resulting exit status."""
        try:
            result = function()
        except SystemExit as exit_:
            self._exit_cause.note_exit_call((frame for frame, _ in traceback.walk_tb(exit_.__traceback__)), exit_)
            if message := exit_message(exit_.code):
                self.log.print("stderr", message.encode("utf-8", "backslashreplace"))
            return exit_status(exit_.code)
        except BaseException as error:  # noqa: BLE001  # a program that fails is an event, not an error of the run
            self._failures.add_error(error, ends_process=True)
            self._exit_cause.is_explained = True
            return 1
        if inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
            remedy = "Make the entry an `async def`, or a function that calls `asyncio.run`"
            self._failures.add(
                "never awaited", f"the entry returned {result.__qualname__}(), which never ran. {remedy}"
            )
            getattr(result, "close", lambda: None)()
        return result if type(result) is int else 0

    def _deliver_from_scenario(self, signum: int) -> None:
        self._exit_cause.scenario_signals.add(signum)
        self._signals.deliver(signum)

    def _exit(self, status: int) -> NoReturn:
        """End the program without any clean-up. This also replaces `os._exit`."""
        self._exit_cause.note_exit_call(frames.frames_of(sys._getframe()), sys.exception())
        status = exit_status(status)
        self._record_end("status", status, by_signal=status - _SIGNAL_STATUS)
        self._turns.run_without_program()

    def _end_by_signal(self, signum: int) -> NoReturn:
        self._record_end("signal", signum, by_signal=signum)
        self._turns.run_without_program()

    def _record_end(self, kind: Literal["status", "signal"], number: int, *, by_signal: int) -> None:
        """Record the end of the program, and a failure if the end was unexpected.

        Args:
            kind: Whether the program exited or died from a signal.
            number: The exit status or the signal number.
            by_signal: The signal that would explain this end, had the scenario sent it.
        """
        self.log.finish_lines()
        is_killed = by_signal in self._exit_cause.scenario_signals
        if number and not is_killed and not self._exit_cause.is_explained:
            summary = f"the program ended itself with {kind} {number}"
            end = Exit(f"exit {kind} {number}", "python", summary, [*self.log.last_lines], cause=self._exit_cause.error)
            end.record(self.log, self._failures.tolerate, declared_outage_errors)
        self._inspect("kill" if is_killed else "exit")
        self.log.add("ProgramEnded", **{kind: number})

    def _inspect(self, reason: Reason) -> bool:
        """Check for deadlocks and unread errors. At the end of the run, also record where threads wait.

        Return whether the program holds errors that it might still read. It then gets extra time
        without the engine to do so (see `turns.py`).
        """
        self.log.finish_lines()
        inspection = inspect_process(
            self._failures, reason, _describe_threads(self._scheduler), unhandled.all_futures()
        )
        if reason == "end":
            self.log.add(PROGRAM_WAITING, places=inspection.places)
            self.log.is_closed = inspection.holds_errors
        return inspection.holds_errors


def _end_for_stale_import(channel: Channel, message: str) -> NoReturn:
    try:
        channel.send(TurnEnd(packets=[], events=[], wake_ns=None, stale_import=message))
    finally:
        real.exit_process(0)


def _describe_threads(scheduler: ThreadScheduler) -> waiters.Threads:
    """Return the threads that have started and not ended."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    user_threads = []
    for innermost in real.current_frames().values():
        stack = frames.frames_of(innermost)
        # A waiting thread is parked in `_suspend`, whose argument tells us which thread it is.
        suspended = [frame for frame in stack if frame.f_code.co_qualname == "ThreadScheduler._suspend"]
        thread = suspended[-1].f_locals["thread"] if suspended else scheduler.current
        if any(SourceLine.of(frame).origin is not CodeOrigin.SIMULATOR for frame in stack):
            is_blocked = thread in scheduler.waiting and thread.deadline_ns is None and not thread.ready()
            name = waiters.name_of("thread", names.get(thread.ident, thread.ident))
            user_threads.append(waiters.Waiter(thread.ident, name, stack, is_blocked=is_blocked, ident=thread.ident))
    # The process is idle only if every thread is blocked. That includes threads that only the
    # scheduler knows: those that have not started, and our own, such as the timer behind `alarm`.
    blocked_count = sum(waiter.is_blocked for waiter in user_threads)
    is_idle = blocked_count == max(len(user_threads), len(scheduler.waiting))
    return waiters.Threads(sorted(user_threads, key=lambda waiter: waiter.key), is_idle)


def _load(entry: str) -> Callable[[], Any]:
    """Return the function `module:attribute`, or one that runs `module` as `python -m` does."""
    module, _, attributes = entry.partition(":")
    if not attributes:
        return lambda: run_main("module", module, sys.argv[1:], search_path=())
    function: Any = importlib.import_module(module)
    for attribute in attributes.split("."):
        function = getattr(function, attribute)
    if inspect.iscoroutinefunction(function):
        return lambda: asyncio.run(function())
    return cast("Callable[[], Any]", function)


def _why_not_loaded(error: BaseException) -> str:
    """Return why a program could not be loaded, and where its import failed."""
    stack = [frame for frame in traceback.extract_tb(error.__traceback__) if not frame.filename.startswith("<frozen")]
    innermost = stack[-1]
    where = "" if innermost.filename == __file__ else f" ({innermost.filename}, line {innermost.lineno})"
    return f"cannot be loaded: {type(error).__name__}: {error}{where}"
