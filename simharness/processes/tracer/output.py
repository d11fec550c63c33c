"""Turn the output and the failures of a machine's processes into events.

The system call handlers pass writes to stdout and stderr to `GuestOutput`, and the machine reports
unsupported features there. `trace_call` prints an `strace`-like log for debugging.
"""

import sys
from contextlib import suppress
from typing import Final

from simharness.processes.shared.event_log import EventLog
from simharness.processes.shared.sdk_output import SdkOutput
from simharness.processes.tracer.abi.native import RESULT
from simharness.processes.tracer.threads import Thread
from simharness.simulator.hosts.external import PROGRAM_ERROR_TOLERATED, PROGRAM_FAILED

SDK_STREAM: Final = "assertions"
"""The name of the stream behind `SDK_DEVICE`."""
_PATH_ARGUMENTS: Final = {
    **dict.fromkeys(("open", "stat", "lstat", "access", "readlink", "mkdir", "unlink", "rename", "chdir"), 0),
    **dict.fromkeys(
        ("openat", "newfstatat", "faccessat", "faccessat2", "readlinkat", "mkdirat", "unlinkat", "renameat"), 1
    ),
}
"""For each system call, the index of the argument that `trace_call` prints as a path."""
_PRINT_AS_HEX_FROM: Final = 1 << 20


class GuestOutput:
    """Passes the output of the guests to the log, and records the failures that the tracer sees."""

    def __init__(self, log: EventLog, tolerate: tuple[str, ...]) -> None:
        self._log = log
        self._tolerate = tolerate
        self._sdk_output = SdkOutput(log)

    def write(self, thread: Thread, descriptor: int, stream: str, data: bytes) -> None:
        """Record what a thread writes to one of the machine's streams."""
        if thread.process.is_debug_command:
            if stream != SDK_STREAM:
                thread.machine.debug_commands.write(stream, data)
        elif stream == SDK_STREAM:
            self._sdk_output.write((thread.process.id, descriptor), data)
        else:
            self.print(stream, data, is_muted=thread.is_muted)

    def print(self, stream: str, data: bytes, *, is_muted: bool = False) -> None:
        """Record each complete line. Muted text shows only among the last lines before a failure."""
        if is_muted:
            self._log.last_lines.extend(data.decode("utf-8", "backslashreplace").splitlines())
        else:
            self._log.print(stream, data)

    def add_failure(self, name: str, summary: str, *, tolerated: bool = False, **fields: object) -> None:
        """Record a failure with any `fields`, or only a tolerated error if the `tolerate` setting lists its `name`."""
        kind = PROGRAM_ERROR_TOLERATED if tolerated or name in self._tolerate else PROGRAM_FAILED
        self._log.add(kind, error=summary, signature=name, traceback="", tolerate=name, **fields)


def trace_call(thread: Thread) -> None:
    """Write the call that a thread has just made to standard error, with the virtual time."""
    machine = thread.machine
    if thread.is_before_call:
        thread.run()
    arguments = [str(value) if abs(value) < _PRINT_AS_HEX_FROM else hex(value) for value in thread.arguments[:4]]
    if (index := _PATH_ARGUMENTS.get(thread.call_name)) is not None:
        with suppress(OSError):
            arguments[index] = repr(thread.read_text(thread.arguments[index]))
    seconds, rest_ns = divmod(machine.scheduler.now_ns + machine.start.boot_ns, 1_000_000_000)
    result = "(is restarted)" if thread.restart is not None else thread.registers[RESULT]
    name = f"{machine.start.peer} {thread.process.name}[{machine.processes.virtual_id(thread.tid)}]"
    call = f"{thread.call_name}({', '.join(arguments)})"
    sys.stderr.write(f"{seconds:4}.{rest_ns // 1_000:06} {name} {call} = {result}\n")
