"""Runs a Python command in the copy of a template, and reports its log records, errors and waiting threads to the tracer."""

import atexit
import builtins
import logging
import runpy
import signal
import sys
import threading
import types
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.machinery import BuiltinImporter, SourceFileLoader
from pathlib import Path
from typing import Any

from simharness.processes.host.event_log import EventLog
from simharness.processes.python import frames, output, unhandled, waiters
from simharness.processes.python.failures import Failures
from simharness.processes.python.frames import COMMAND_CODE
from simharness.processes.traced.guest import CALL_GUEST, request
from simharness.processes.traced.warm.guest_stalls import GuestStalls


class _TracerLog(EventLog):
    """Sends each event at once, because a process may be killed at any call."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = "."  # the peer's is the same in all runs
        self.remember_search_path()

    def add(self, kind: str, /, **fields: Any) -> None:
        request("event", kind, self.plain(fields), False)

    def add_even_if_closed(self, kind: str, /, **fields: Any) -> None:
        request("event", kind, self.plain(fields), True)


@contextmanager
def _muted() -> Iterator[None]:
    was_muted = request("mute", True)
    try:
        yield
    finally:
        request("mute", was_muted)


class PythonProcess:
    """A process of this Python, and those that it forks. A template makes it after its imports, `site_hook.py` at a cold start."""

    def __init__(self) -> None:
        self._print_error = sys.excepthook
        self._log = _TracerLog()
        self._failures = Failures(self._log)
        output.record_logging(self._log, _muted)
        unhandled.install(self._failures)
        self._stalls = GuestStalls()
        signal.signal(CALL_GUEST, self._on_signal)

    def run(self, kind: str, target: str, arguments: list[str], *, command: list[str], tolerate: Sequence[str]) -> None:
        """Do what the interpreter does with a `PythonStart`. It then ends in its usual way."""
        self._failures.tolerate = tolerate
        if kind == "module":
            frames.set_entry(target)
        atexit.register(self._at_exit)
        sys.orig_argv[:] = command
        request("begin_command")
        try:
            _run_main(kind, target, arguments)
        except SystemExit:
            raise
        except KeyboardInterrupt:  # Python ends itself by SIGINT, which may be the stop signal
            sys.excepthook = lambda *_: None
            raise
        except BaseException as error:  # noqa: BLE001  # a program that fails is an event
            self._failures.add_error(error)
            request("explain_end")
            sys.exit(1)

    def attach(self) -> None:
        """Watch a process that has started by `exec`. The interpreter runs its command."""
        start = request("start")
        self._failures.tolerate = start["tolerate"]
        if sys.argv[0] == "-m":
            frames.set_entry(sys.orig_argv[-len(sys.argv)].removeprefix("-m"))
        elif start["python"] and start["python"][1] == "module":
            frames.set_entry(start["python"][2])
        is_inline = sys.argv[0] == "-c" and "from multiprocessing" not in sys.orig_argv[-len(sys.argv)]
        is_probe = is_inline and not request("is_first_process")

        def report_last_error() -> None:
            error = getattr(sys, "last_value", None)
            if error is None or isinstance(error, KeyboardInterrupt):
                return
            # Test runners and consoles also store an error there, but have caught it below the outermost frame.
            if error.__traceback__ is None or error.__traceback__.tb_frame.f_back is None:
                is_own = any(line.is_own for line in frames.lines_of(error))
                self._failures.add_error(error, tolerated=is_probe and not is_own)  # ruling EX8
                request("explain_end")

        def on_error(kind: type[BaseException], error: BaseException, traceback: types.TracebackType | None) -> None:
            report_last_error()
            if not isinstance(error, KeyboardInterrupt):
                self._failures.add_background_error(error)
            with _muted():  # the parent may read it from a pipe
                self._print_error(kind, error, traceback)

        sys.excepthook = sys.__excepthook__ = on_error
        logging.getLogger().setLevel(logging.INFO)  # as in a template
        atexit.register(self._at_exit)
        atexit.register(report_last_error)  # the program may have a hook of its own
        request("begin_command")

    def _at_exit(self) -> None:
        unhandled.add_unread_errors(self._failures, unhandled.all_futures(), is_killed=False)
        self._stalls.stop_watching([], all_threads=True)
        # Python now empties the modules of `sys.modules`, while finalizers still hash objects, log and fail.
        for name in [name for name in sys.modules if name.startswith("simharness.")]:
            del sys.modules[name]

    def _on_signal(self, _number: int, frame: types.FrameType | None) -> None:
        """Do what the tracer has sent `CALL_GUEST` for."""
        reason = request("reason")
        if reason == "stall":
            self._stalls.begin(frame)
            return
        futures = unhandled.all_futures()
        if reason == "end":
            holds_errors = bool(unhandled.hold_unread_errors(self._failures, futures))
            self._log.is_closed = True
            request("inspected", waiters.describe(_threads(frame) + waiters.tasks_of(futures)), holds_errors)
        else:
            unhandled.add_unread_errors(self._failures, futures, is_killed=reason == "kill")
            request("inspected", [], False)


def _threads(interrupted: types.FrameType | None) -> list[waiters.Waiter]:
    innermost = {**sys._current_frames(), threading.get_ident(): interrupted}
    return [
        waiters.Waiter(ident, waiters.name_of("thread", thread.name), frames.frames_of(frame), is_blocked=False)
        for ident, thread in list(threading._active.items())  # type: ignore[attr-defined]  # a stalled thread may have its lock
        if (frame := innermost.get(ident)) is not None
    ]


def _run_main(kind: str, target: str, arguments: list[str]) -> None:
    main = sys.modules["__main__"] = types.ModuleType("__main__")
    vars(main).update(__builtins__=builtins, __loader__=BuiltinImporter)
    sys.argv[:] = [{"module": "-m", "code": "-c"}.get(kind, target), *arguments]
    if kind == "module":
        sys.path.insert(0, str(Path.cwd()))
        runpy._run_module_as_main(target)  # type: ignore[attr-defined]  # the interpreter calls it for `-m`
    elif kind == "code":
        sys.path.insert(0, "")
        exec(compile(target, COMMAND_CODE, "exec", dont_inherit=True), vars(main))  # noqa: S102  # the command of the scenario
    else:
        path = Path(target).absolute()
        sys.path.insert(0, str(path.resolve().parent))
        vars(main).update(__file__=str(path), __cached__=None, __loader__=SourceFileLoader("__main__", str(path)))
        exec(compile(path.read_bytes(), path, "exec", dont_inherit=True), vars(main))  # noqa: S102  # as above
