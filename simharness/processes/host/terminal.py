"""The engine's side of a debugger in a peer: it decides whether one opens, prints its output, and reads its commands."""

import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stdout, suppress
from typing import NoReturn

from simharness.processes.shared.debugger_protocol import DebuggerAnswer, DebuggerRequest
from simharness.support.child_process import real_seconds
from simharness.support.run_context.debugging import DebuggerQuit, Debugging, NoTerminal, current_debugging
from simharness.support.safe_repr import without_controls
from simharness.support.units import NS_PER_MS


def answer_debugger(request: DebuggerRequest, peer: str, now_ns: int) -> DebuggerAnswer:
    """Answer a request of a peer.

    Raises:
        DebuggerQuit: If the user quits.
        NoTerminal: If a debugger should open, and cannot.
    """
    setting = current_debugging()
    if request.action == "prompt":
        start = real_seconds()
        with _terminal(setting):
            line = _read_line(request.text)
        setting.waited_ms += int((real_seconds() - start) * 1000)
        return DebuggerAnswer(is_open=True, line=line)
    if request.action in {"resume", "quit"}:
        setting.is_at_error = False
        with _terminal(setting):
            sys.stdout.write(without_controls(request.text))
        if request.action == "quit":
            raise DebuggerQuit
        return DebuggerAnswer()
    if not _take_stop(setting, request, peer):
        return DebuggerAnswer()
    with _terminal(setting):
        if sys.stdin is None or not sys.stdin.isatty():
            cause = f"the breakpoint at {request.text}" if request.action == "at_breakpoint" else "the debugger"
            raise NoTerminal(
                f"{cause} in peer {peer} needs a terminal: run the command in one, and without pytest-xdist"
            )
        # The escape code clears a status line.
        sys.stdout.write(f"\r\x1b[Kdebugger in peer {peer} at {now_ns // NS_PER_MS} ms; virtual time stands still\n")
    setting.has_opened, setting.is_at_error = True, request.action == "at_error"
    return DebuggerAnswer(is_open=True)


def _take_stop(setting: Debugging, request: DebuggerRequest, peer: str) -> bool:
    """Tell whether a debugger opens. The stops at a line and at an error occur once."""
    if request.action == "at_breakpoint":
        return setting.at_breakpoints and os.environ.get("PYTHONBREAKPOINT") != "0"
    if request.action == "at_line":
        line, setting.line = setting.line, None
        return line is not None
    if (error := setting.error) is None or (error.peer, error.signature) != (peer, request.text):
        return False
    if error.earlier:
        error.earlier -= 1
    else:
        setting.error = None
    return setting.error is None


@contextmanager
def _terminal(setting: Debugging) -> Iterator[None]:
    """Make `sys.stdin` and `sys.stdout` those of the user."""
    with ExitStack() as stack:
        for free in setting.around_terminal:
            stack.enter_context(free())
        # `input` edits lines only on the real standard output. If that is a pipe, as with `--json`, the prompt must stay out of it.
        output = sys.__stdout__ if sys.__stdout__ is not None and sys.__stdout__.isatty() else sys.stderr
        stack.enter_context(redirect_stdout(output))
        stack.callback(output.flush)
        yield


class _LineCancelledError(Exception):
    """Ctrl-C at the prompt. As in pdb, it discards the line and does not end the session."""


def _cancel_line(*_: object) -> NoReturn:
    raise _LineCancelledError


def _read_line(output: str) -> str:
    """Print the output of pdb, whose last line is its prompt. Return the next command, or nothing after Ctrl-D."""
    with suppress(ImportError):
        import readline  # noqa: F401, PLC0415  # it gives `input` a history; its import changes the terminal
    text, line_break, prompt = without_controls(output).rpartition("\n")
    sys.stdout.write(text + line_break)
    with ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():  # no other may set a handler
            stack.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, _cancel_line))
        while True:
            try:
                return input(prompt).encode("utf-8", "backslashreplace").decode() + "\n"
            except EOFError:
                return ""
            except _LineCancelledError:
                sys.stdout.write("\n")
