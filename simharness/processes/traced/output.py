"""The events of a machine: what its guests print, and their failures."""

import json
import sys
from collections import deque
from contextlib import suppress
from typing import Final

from simharness.model.program_events import PROGRAM_ERROR_TOLERATED, PROGRAM_FAILED
from simharness.model.records import ENGINE_EVENTS
from simharness.processes.host.event_log import EventLog
from simharness.processes.traced.abi.x86_64 import RESULT
from simharness.processes.traced.threads import Thread

_LAST_LINES: Final = 12
_PATH_ARGUMENTS: Final = {
    **dict.fromkeys(("open", "stat", "lstat", "access", "readlink", "mkdir", "unlink", "rename", "chdir"), 0),
    **dict.fromkeys(
        ("openat", "newfstatat", "faccessat", "faccessat2", "readlinkat", "mkdirat", "unlinkat", "renameat"), 1
    ),
}


class Output:
    """Turns lines into events. A line that is a JSON object with a `kind` is an event of that kind."""

    def __init__(self, log: EventLog, tolerate: tuple[str, ...]) -> None:
        self._log, self._tolerate = log, tolerate
        self._parts: dict[str, bytes] = {}
        self._last_lines: deque[str] = deque(maxlen=_LAST_LINES)

    def print(self, stream: str, data: bytes, *, is_muted: bool = False) -> None:
        """Record each complete line. Muted text shows only among the last lines before a failure."""
        if is_muted:
            self._last_lines.extend(data.decode("utf-8", "backslashreplace").splitlines())
            return
        *lines, self._parts[stream] = (self._parts.get(stream, b"") + data).split(b"\n")
        for line in lines:
            text = line.decode("utf-8", "backslashreplace")
            if not (text.startswith("{") and '"kind"' in text and self._add_event(text)):
                self._last_lines.append(text)
                self._log.add("ProgramPrinted", stream=stream, text=self._log.text(text))

    def _add_event(self, text: str) -> bool:
        with suppress(ValueError, RecursionError):
            fields = json.loads(text)
            if isinstance(kind := fields.pop("kind", None), str) and kind and kind not in ENGINE_EVENTS:
                self._log.add(kind, **fields)
                return True
        return False

    def finish_lines(self) -> None:
        """Record printed text without a final line break."""
        for stream in [stream for stream, part in self._parts.items() if part]:
            self.print(stream, b"\n")

    def add_failure(self, name: str, summary: str, *, shows_output: bool = False, tolerated: bool = False) -> None:
        """Record a failure. `name` is what the setting `tolerate` calls it."""
        lines = [f"{summary}. Its last output:", *[f"  {line}" for line in self._last_lines]]
        details = self._log.text("\n".join(lines)) if shows_output and self._last_lines else ""
        kind = PROGRAM_ERROR_TOLERATED if tolerated or name in self._tolerate else PROGRAM_FAILED
        self._log.add(kind, error=summary, signature=name, traceback=details, tolerate=name)


def trace_call(thread: Thread) -> None:
    """Write the call that a thread has just made to standard error, with the virtual time."""
    machine = thread.machine
    if thread.is_before_call:
        thread.run()
    arguments = [str(value) if abs(value) < 1 << 20 else hex(value) for value in thread.arguments[:4]]
    if (index := _PATH_ARGUMENTS.get(thread.call_name)) is not None:
        with suppress(OSError):
            arguments[index] = repr(thread.read_text(thread.arguments[index]))
    seconds, rest_ns = divmod(machine.scheduler.now_ns + machine.start.boot_ns, 1_000_000_000)
    result = "(is restarted)" if thread.restart is not None else thread.registers[RESULT]
    name = f"{machine.start.peer} {thread.process.name}[{machine.processes.virtual_id(thread.tid)}]"
    sys.stderr.write(
        f"{seconds:4}.{rest_ns // 1_000:06} {name} {thread.call_name}({', '.join(arguments)}) = {result}\n"
    )
