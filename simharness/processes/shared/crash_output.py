"""Find panics and stack traces in what a process writes to its standard error.

The runtimes of Go, Rust, Node.js and the JVM print a *crash report* for an error that no code has
handled: a *title* with the message, and usually a stack. Go and Node.js then exit. Rust and the JVM
end only the thread, and Go's HTTP server only the request.
"""

import re
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

_FATAL_TITLE: Final = re.compile(r"panic: |fatal error: ")
"""Go is about to exit."""
_RUST_TITLE: Final = re.compile(r"thread '.*' (\(\d+\) )?panicked at ")
_HANDLER_PANIC: Final = ": panic serving "
"""Go's HTTP server writes this to the program's logger, which may have any format and any destination."""
_SURVIVABLE_TITLE: Final = re.compile(rf'^{_RUST_TITLE.pattern}|^Exception in thread "|http2?{_HANDLER_PANIC}')
_FRAME: Final = re.compile(
    r'\s+(at .*:\d+|at .*\(.*\)$|File ".*", line \d|from \S+:\d|\S+\.go:\d+( \+0x|$))|Node\.js v\d|Crash dump is being written'
)
"""A stack frame of Node.js, the JVM, Python, Ruby or Go, or the last line of a crash of Node.js or Erlang."""
_ERROR_NAME: Final = re.compile(r"\S*(Error|Exception)\b")
_LAST_LINES: Final = 12
_MAX_REPORT_LINES: Final = 24
_MAX_LINE_BYTES: Final = 1_000


def has_stack(lines: Iterable[str]) -> bool:
    """Tell whether any of these lines is a frame of a stack trace."""
    return any(map(_FRAME.match, lines))


@dataclass
class CrashReport:
    """A panic or a stack trace."""

    title: str
    lines: list[str]
    """The first lines of the report, as they were printed."""
    at_ns: int
    has_own_title: bool = False
    """Whether a runtime has announced it. Otherwise it is only a stack, which code may have logged before it continued."""
    is_survivable: bool = False
    """Whether it shows an unhandled error even if the process does not exit."""


class ErrorOutput:
    """The end of one process's standard error, wherever that leads."""

    def __init__(self) -> None:
        self.last_lines: deque[str] = deque(maxlen=_LAST_LINES)
        self.crash: CrashReport | None = None
        """The report that would explain an exit now. A survivable one stays until the caller removes it."""
        self._unfinished_line = b""

    def write(self, data: bytes, now_ns: int) -> None:
        """Take note of bytes that the process writes."""
        *lines, rest = (self._unfinished_line + data).split(b"\n")
        self._unfinished_line = rest[:_MAX_LINE_BYTES]
        for line in lines:
            self._add_line(line[:_MAX_LINE_BYTES].decode("utf-8", "backslashreplace"), now_ns)

    def write_elsewhere(self, data: bytes, now_ns: int) -> None:
        """Take note of bytes that a Go program writes to another descriptor, which may be its log."""
        if _HANDLER_PANIC.encode() in data:
            self.write(data + b"\n", now_ns)

    def forget_logged_stack(self, *, before_ns: int) -> None:
        """Drop an old stack that no runtime has announced. The process has logged it, and has continued."""
        if self.crash and not self.crash.has_own_title and self.crash.at_ns < before_ns:
            self.crash = None

    def _add_line(self, line: str, now_ns: int) -> None:
        crash = self.crash
        if crash and not crash.has_own_title and not has_stack([*self.last_lines, line]):
            crash = self.crash = None  # the process has continued

        survivable = _SURVIVABLE_TITLE.search(line)
        if (title := survivable or _FATAL_TITLE.match(line)) and not (crash and crash.is_survivable):
            text = line[title.start() :].partition(r"\ngoroutine ")[0]  # a JSON logger puts the stack on the same line
            self.crash = CrashReport(text, [line], now_ns, has_own_title=True, is_survivable=bool(survivable))
        elif _FRAME.match(line) and not (crash and (crash.has_own_title or self._continues_stack())):
            self.crash = CrashReport(self._title_of_stack(), [*self.last_lines, line], now_ns)
        elif crash and len(crash.lines) < _MAX_REPORT_LINES:
            if len(crash.lines) == 1 and _RUST_TITLE.match(crash.title) and crash.title.endswith(":"):
                crash.title += f" {line}"  # Rust prints the message on a line of its own
            crash.lines.append(line)
        self.last_lines.append(line)

    def _continues_stack(self) -> bool:
        """Tell whether no new error has been named since the last frame."""
        for line in reversed(self.last_lines):
            if _FRAME.match(line):
                return True
            if _ERROR_NAME.match(line):
                return False
        return False

    def _title_of_stack(self) -> str:
        """Return the line that names the error above a stack. Its message may have several lines."""
        lines = [line for line in self.last_lines if line.strip()]
        return next(filter(_ERROR_NAME.match, reversed(lines)), lines[-1] if lines else "")
