"""Connect the commands of `simharness run --exec` to the user's terminal.

The shell runs each line in a new `sh`, so that a session outlives the restarts of its peer. At its exit, that `sh`
prints a mark and its variables, which include the working directory. The next line on that peer begins with them.
"""

import os
import signal
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

from simharness.cli.arguments import require_utf8
from simharness.cli.stdio import print_error
from simharness.processes.executable.stopped_run import StoppedRun, process_peers
from simharness.processes.host.terminal import read_line, user_terminal
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import UsageError
from simharness.support.run_context.debugging import current_debugging
from simharness.support.units import seconds

_STATE_MARK: Final = b"\0shell state\0"
_RUN_LINE: Final = r"""
eval "$SHELL_STATE"; cd "$PWD" 2>/dev/null; unset SHELL_STATE; exec 9>&1
trap 'printf "\000shell state\000%s" "$(export -p)" >&9' EXIT
set -a; eval "$1"
"""
_GREETING: Final = """\
Each line runs in `sh` on the peer. Virtual time stands still at the prompt, and passes while a command runs.
`sleep 5` lets five seconds pass, `peer NAME` moves to another peer, and `exit` or Ctrl-D ends the session."""
_KILLED: Final = 128 + signal.SIGKILL
_INTERRUPTED: Final = 128 + signal.SIGINT


def require_process(scenario: Scenario, peer: str, option: str) -> None:
    """Check that commands can run on a peer.

    Raises:
        UsageError: If they cannot.
    """
    if peer not in (choices := process_peers(scenario)):
        raise UsageError(option, f"{peer!r} is no peer that runs a process: {', '.join(choices) or 'there is none'}")


class PeerShell:
    """Runs commands on one peer at a time. Its own remarks go to standard error."""

    def __init__(self, run: StoppedRun, scenario: Scenario, peer: str) -> None:
        self._run = run
        self._scenario = scenario
        self._peer = peer
        self._is_interrupted = False
        self._states: dict[str, str] = {}
        """For each peer, the commands that restore the variables of its shell."""
        self._last_target = ("", "")
        """The peer of the latest command, and why it was offline."""

    def run(self, words: Sequence[str], env: Mapping[str, str] | None = None) -> int:
        """Run a command, with `env` in addition to the peer's variables, and return its exit status.

        Raises:
            UsageError: If its program cannot start.
        """
        require_utf8(words, "--exec", "the command")
        run = self._run
        reason = run.why_offline(self._peer)
        if reason and self._last_target != (self._peer, reason):
            print_error(f"({self._peer} {reason}, so commands have its files, but no network and no server)")
        self._last_target = (self._peer, reason)
        held_errors: list[bytes] = []  # until it is clear that they do not come from a failed start
        state: list[bytes] = []

        def write(stream: str, data: bytes) -> None:
            if env is not None and stream == "stdout" and (state or data.startswith(_STATE_MARK)):
                state.append(data.removeprefix(_STATE_MARK))
            elif stream == "stderr" and data.startswith(f"cannot run {words[0]}: ".encode(errors="replace")):
                held_errors.append(data)
            else:
                self._write(stream, data)

        with self._catching_ctrl_c():
            end = run.run_command(self._peer, words, write, lambda: self._is_interrupted, env)
        if state:
            self._states[self._peer] = b"".join(state).decode(errors="replace")
        if not end.has_executed:
            raise UsageError("--exec", f"{self._peer} {b''.join(held_errors).decode(errors='replace').strip()}")
        self._write("stderr", b"".join(held_errors))
        if self._is_interrupted:
            return _INTERRUPTED
        if end.status in (None, _KILLED):
            cause = f"{self._peer} has stopped, or the command waited for something that could never happen"
            print_error(f"(the command was killed at {seconds(run.now_ns)}: {cause})")
        return _KILLED if end.status is None else end.status

    def _write(self, stream: str, data: bytes) -> None:
        target = sys.stdout if stream == "stdout" else sys.stderr
        try:
            target.buffer.write(data)
            target.flush()
        except BrokenPipeError:
            self._is_interrupted = True

    @contextmanager
    def _catching_ctrl_c(self) -> Iterator[None]:
        """Let the first Ctrl-C end only the command."""

        def interrupt(*_: object) -> None:
            self._is_interrupted = True
            signal.signal(signal.SIGINT, previous)

        self._is_interrupted = False
        previous = signal.signal(signal.SIGINT, interrupt)
        try:
            yield
        finally:
            signal.signal(signal.SIGINT, previous)

    def interact(self) -> int:
        """Run the lines of standard input, and return the exit status of the last."""
        status = 0
        for line in self._lines():
            match line.split():
                case []:
                    pass
                case ["exit"]:
                    break
                case ["exit", number] if number.isdecimal():
                    return int(number)
                case ["peer", *names]:
                    self._move_to(" ".join(names))
                case _:
                    status = self._run_line(line)
        return status

    def _move_to(self, peer: str) -> None:
        try:
            require_process(self._scenario, peer, "peer")
        except UsageError as error:
            if not sys.stdin.isatty():  # the rest of a script would run on the wrong peer
                raise
            print_error(error)
        else:
            self._peer = peer

    def _run_line(self, line: str) -> int:
        had_ended = self._run.end_ns is not None
        status = self.run(
            ["/bin/sh", "-c", _RUN_LINE, "sh", line.replace("\0", "")],
            {"SHELL_STATE": self._states.get(self._peer, "")},
        )
        if not had_ended and (end_ns := self._run.end_ns) is not None:
            print_error(f"(the saved run has ended at {seconds(end_ns)}. The peers run on)")
        return status

    def _lines(self) -> Iterator[str]:
        if sys.stdin is None:
            raise UsageError("--exec", "standard input is closed, so name a command after --")
        if not sys.stdin.isatty():
            yield from map(os.fsdecode, sys.stdin.buffer)
            return
        print_error(_GREETING)
        while True:
            with user_terminal(current_debugging()):
                line = read_line(f"{self._peer} at {seconds(self._run.now_ns)} $ ")
            if not line:
                print()
                return
            yield line
