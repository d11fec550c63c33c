"""Connect a debugger inside a peer to the user's terminal.

A peer has no terminal, so its pdb (`processes/guest/debugger.py`) sends requests to the engine. A
session starts with `at_breakpoint`, `at_line` or `at_error`, which asks whether to stop. If the
answer is yes, each `prompt` request prints output and reads a command, until `resume` or `quit`.
"""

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
    """Answer one request from a peer's debugger.

    Raises:
        DebuggerQuit: If the user quits.
        NoTerminal: If a debugger should open, and cannot.
    """
    state = current_debugging()
    if request.action == "prompt":
        start = real_seconds()
        with user_terminal(state):
            line = read_line(request.text)
        state.waited_ms += int((real_seconds() - start) * 1000)
        return DebuggerAnswer(is_open=True, line=line)
    if request.action in {"resume", "quit"}:
        state.is_at_error = False
        with user_terminal(state):
            sys.stdout.write(without_controls(request.text))
        if request.action == "quit":
            raise DebuggerQuit
        return DebuggerAnswer()
    if not _take_stop(state, request, peer):
        return DebuggerAnswer()
    _open_session(state, request, peer, now_ns)
    return DebuggerAnswer(is_open=True)


def _open_session(state: Debugging, request: DebuggerRequest, peer: str, now_ns: int) -> None:
    with user_terminal(state):
        if sys.stdin is None or not sys.stdin.isatty():
            cause = f"the breakpoint at {request.text}" if request.action == "at_breakpoint" else "the debugger"
            raise NoTerminal(
                f"{cause} in peer {peer} needs a terminal: run the command in one, and without pytest-xdist"
            )
        # The escape code clears a status line.
        sys.stdout.write(f"\r\x1b[Kdebugger in peer {peer} at {now_ns // NS_PER_MS} ms; virtual time stands still\n")
    state.has_opened = True
    state.is_at_error = request.action == "at_error"


def _take_stop(state: Debugging, request: DebuggerRequest, peer: str) -> bool:
    """Return whether to open the debugger. A requested stop at a line or an error is then used up."""
    if request.action == "at_breakpoint":
        return state.at_breakpoints and os.environ.get("PYTHONBREAKPOINT") != "0"
    if request.action == "at_line":
        line = state.line
        state.line = None
        return line is not None
    error = state.error
    if error is None or error.peer != peer or error.signature != request.text:
        return False
    if error.earlier:
        # The requested stop is at a later occurrence of the same error.
        error.earlier -= 1
        return False
    state.error = None
    return True


@contextmanager
def user_terminal(state: Debugging) -> Iterator[None]:
    """Connect `sys.stdin` and `sys.stdout` to the user's terminal for the duration of the block."""
    with ExitStack() as stack:
        for release_terminal in state.around_terminal:
            stack.enter_context(release_terminal())
        # `input` supports line editing only on the real stdout. But if stdout is a pipe, as with
        # `--json`, the prompt must stay out of it.
        output = sys.__stdout__ if sys.__stdout__ is not None and sys.__stdout__.isatty() else sys.stderr
        stack.enter_context(redirect_stdout(output))
        stack.callback(output.flush)
        yield


class _LineCancelledError(Exception):
    """Ctrl-C at the prompt. As in pdb, it discards the line and does not end the session."""


def _cancel_line(*_: object) -> NoReturn:
    raise _LineCancelledError


def read_line(output: str) -> str:
    """Print some output, whose last line is the prompt. Return the next command, or "" after Ctrl-D."""
    with suppress(ImportError):
        import readline  # noqa: F401, PLC0415  # it gives `input` a history; its import changes the terminal
    text, line_break, prompt = without_controls(output).rpartition("\n")
    sys.stdout.write(text + line_break)
    with ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():  # other threads cannot set handlers
            previous_handler = signal.signal(signal.SIGINT, _cancel_line)
            stack.callback(signal.signal, signal.SIGINT, previous_handler)
        while True:
            try:
                return input(prompt).encode("utf-8", "backslashreplace").decode() + "\n"
            except EOFError:
                return ""
            except _LineCancelledError:
                sys.stdout.write("\n")
