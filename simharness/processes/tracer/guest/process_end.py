"""Tell the tracer how a peer's Python process ends.

A process normally checks itself for deadlocks and unretrieved errors in an `atexit` function.
`os._exit` and fatal signals skip that function, so `watch` runs the check before `os._exit`, and
before the process kills itself with the stop signal.

The tracer also has to judge a non-zero exit status. So we report the error that caused the exit, and
whether the process exited in its handler for the *stop signal*, by which the scenario asks for a
graceful shutdown.
"""

import _signal  # type: ignore[import-not-found]  # it has no stub
import os
import signal
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

from simharness.processes.guest.failures import cause_of_exit
from simharness.processes.guest.hooks import after_file_import, before
from simharness.processes.guest.inspection import Reason
from simharness.processes.guest.main_module import exit_status
from simharness.processes.shared import frames
from simharness.processes.tracer.shared.guest_script import request


class _StopHandler:
    """Wraps the program's handler for the stop signal. An exit in that handler is not a failure."""

    def __init__(self, handler: Callable[[int, FrameType | None], object]) -> None:
        self.handler = handler

    def __call__(self, number: int, frame: FrameType | None) -> None:
        try:
            self.handler(number, frame)
        except SystemExit:
            request("exit_in_handler")
            raise


def _unwrapped(handler: object) -> object:
    """Return the program's own handler, so that the program never sees our wrapper."""
    return handler.handler if isinstance(handler, _StopHandler) else handler


def report_cause_of_exit(code: object = None) -> None:
    """Tell the tracer why the process exits. `code` is the argument of `sys.exit`.

    Call this while the error, or its `SystemExit`, is being handled.
    """
    if status := exit_status(code):
        request("exit_with_cause", status, *cause_of_exit(sys.exception()))


def _watch_exit_causes() -> None:
    before(sys, "exit", report_cause_of_exit)  # no hook gets the `SystemExit` of a process that has started cold
    for module in ("multiprocessing.process", "billiard.process"):
        after_file_import(module, lambda loaded: before(loaded.BaseProcess, "_bootstrap", _watch_child))


def _watch_child(child: Any, *_: object, **__: object) -> None:
    """Report why a child of `multiprocessing` ends. The library turns its error into a status before it exits."""
    run = child.run

    def watched_run() -> None:
        try:
            run()
        except SystemExit as exit_:
            report_cause_of_exit(exit_.code)
            raise
        except BaseException:
            request("explain_end")  # the library prints the error, which records it
            raise

    child.run = watched_run


def watch(stop_signal: int, inspect: Callable[[Reason], object]) -> None:
    """Call `inspect` before `os._exit`, and before the process ends itself with the stop signal, as uvicorn does."""
    real_signal = _signal.signal
    real_getsignal = _signal.getsignal
    real_exit = os._exit
    real_kill = os.kill
    real_raise_signal = signal.raise_signal

    def watched_signal(number: int, handler: Any, /) -> object:
        is_watched = number == stop_signal and callable(handler)
        return _unwrapped(real_signal(number, _StopHandler(handler) if is_watched else handler))

    def watched_exit(status: int) -> None:
        if any(frame.f_code is _StopHandler.__call__.__code__ for frame in frames.frames_of(sys._getframe())):
            request("exit_in_handler")
        try:
            if sys.exception() is not None:  # else keep the cause of an earlier `sys.exit`
                report_cause_of_exit(status)
            inspect("exit")
        finally:
            real_exit(status)

    def is_fatal(number: int) -> bool:
        return number == stop_signal and real_getsignal(number) == _signal.SIG_DFL

    def watched_kill(pid: int, number: int, /) -> None:
        if is_fatal(number) and pid == os.getpid():
            inspect("kill")
        real_kill(pid, number)

    def watched_raise_signal(number: int, /) -> None:
        if is_fatal(number):
            inspect("kill")
        real_raise_signal(number)

    _watch_exit_causes()
    _signal.signal = watched_signal
    _signal.getsignal = lambda number: _unwrapped(real_getsignal(number))
    # A class may store these functions. Like a built-in function, a `staticmethod` does not become a method there.
    vars(os).update(_exit=staticmethod(watched_exit), kill=staticmethod(watched_kill))
    vars(signal).update(raise_signal=staticmethod(watched_raise_signal))
