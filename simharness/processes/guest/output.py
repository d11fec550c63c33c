"""Turn a program's printed lines and log records into events.

`install` replaces the standard streams and patches `logging`. A runtime that captures the streams
by other means calls only `record_logging`. While log handlers run, the streams are *muted* for that
thread, so that a record does not appear a second time as a printed line.
"""

import io
import logging
import sys
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from threading import get_ident
from typing import Any, Final

from simharness.processes.shared.event_log import EventLog, is_event, printed_event

_RECORDED: Final = "_simharness_recorded"
"""Marks a log record whose printed line is an event. Several handlers may print it."""


class LineWriter(io.TextIOBase):
    """A standard stream that records each line as an event."""

    encoding = "utf-8"
    errors = "backslashreplace"

    def __init__(self, log: EventLog, name: str, descriptor: int) -> None:
        self._log = log
        self.name = name
        self._descriptor = descriptor
        self.muted_threads: list[int] = []
        """The threads that are inside a log handler. Other threads may print while a handler waits."""

    def write(self, text: str) -> int:
        """Record each complete line."""
        self.write_bytes(text.encode(self.encoding, self.errors))
        return len(text)

    def write_bytes(self, data: bytes) -> None:
        """Record each complete line of encoded text."""
        if get_ident() not in self.muted_threads:
            self._log.print(self.name, data)

    def writable(self) -> bool:
        """Return True."""
        return True

    def fileno(self) -> int:
        """Return the usual descriptor of the stream."""
        return self._descriptor

    @property
    def buffer(self) -> "ByteWriter":
        """The same stream for bytes."""
        return ByteWriter(self)


class ByteWriter(io.RawIOBase):
    """The binary `buffer` of a `LineWriter`."""

    def __init__(self, lines: LineWriter) -> None:
        self._lines = lines

    def write(self, data: Any) -> int:
        """Record the text of these bytes."""
        self._lines.write_bytes(bytes(data))
        return len(data)

    def writable(self) -> bool:
        """Return True."""
        return True


def running_log_call() -> Mapping[str, Any]:
    """From a hook on `isEnabledFor`, return the arguments of the logging call, such as `Logger.info`.

    The result is empty if code outside `logging` has called `isEnabledFor` directly.
    """
    # Skip our hooks, and overrides of `isEnabledFor`.
    frame = sys._getframe(1)
    while frame.f_back is not None and (
        frame.f_code.co_name == "isEnabledFor" or frame.f_globals.get("__package__") == __package__
    ):
        frame = frame.f_back
    return frame.f_locals if frame.f_globals is vars(logging) else {}


def watch_dropped_events(observe: Callable[[Any], object]) -> None:
    """Call `observe` with each event that a logger drops, because of a level or a filter, or because it is disabled."""
    is_enabled_for = logging.Logger.isEnabledFor
    original_filter = logging.Logger.filter

    def watched_is_enabled_for(logger: logging.Logger, level: int) -> bool:
        is_enabled = is_enabled_for(logger, level)
        if not is_enabled and is_event(message := running_log_call().get("msg")):
            observe(message)
        return is_enabled

    def watched_filter(logger: logging.Logger, record: logging.LogRecord) -> Any:
        result = original_filter(logger, record)
        if not result and is_event(record.msg):
            observe(record.msg)
        return result

    logging.Logger.isEnabledFor = watched_is_enabled_for  # type: ignore[assignment]  # a stand-in
    logging.Logger.filter = watched_filter  # type: ignore[assignment]  # a stand-in


def install(log: EventLog) -> None:
    """Record printed lines and log records as events."""
    streams = LineWriter(log, "stdout", 1), LineWriter(log, "stderr", 2)
    sys.stdout = sys.__stdout__ = streams[0]  # type: ignore[assignment,misc]  # a stand-in
    sys.stderr = sys.__stderr__ = streams[1]  # type: ignore[assignment,misc]  # a stand-in

    @contextmanager
    def muted() -> Iterator[None]:
        thread = get_ident()
        for stream in streams:
            stream.muted_threads.append(thread)
        try:
            yield
        finally:
            for stream in streams:
                stream.muted_threads.remove(thread)

    record_logging(log, muted, keeps_last_lines=True)


def record_logging(
    log: EventLog, muted: Callable[[], AbstractContextManager[None]], *, keeps_last_lines: bool = False
) -> None:
    """Record log records as events. `muted` keeps the standard streams from being recorded.

    Every record that a logger is enabled for becomes one event, whatever handlers the program uses. If a handler also writes it to
    a standard stream, it is not recorded twice. A log record whose message is a dictionary with `kind` becomes an event of that
    kind, whatever the level of its logger is. If a handler prints any other record as a JSON object with `kind`, that line
    becomes a second event. With `keeps_last_lines`, records also count as the program's last output.
    """
    original_call_handlers = logging.Logger.callHandlers
    format_record = logging.Handler.format

    def call_handlers(self: logging.Logger, record: logging.LogRecord) -> None:
        if is_event(record.msg):
            log.add_own_event(record.msg)
        else:
            text = record.getMessage()
            if record.exc_info and record.exc_info[1] is not None:
                text += "\n" + log.text("".join(traceback.format_exception(record.exc_info[1])).rstrip())
            if keeps_last_lines:
                log.last_lines.extend(text.splitlines())
            log.add_own_event({"kind": "ProgramLogged", "level": record.levelname, "logger": record.name, "text": text})
        with muted():
            original_call_handlers(self, record)

    def watched_format(self: logging.Handler, record: logging.LogRecord) -> str:
        # The streams are muted while a handler writes, so they cannot see the line of a JSON formatter.
        line = format_record(self, record)
        is_printed = getattr(self, "stream", None) in (sys.stdout, sys.stderr)
        is_new = is_printed and not is_event(record.msg) and _RECORDED not in vars(record)
        if is_new and (fields := printed_event(str(line))) is not None:
            vars(record)[_RECORDED] = True
            log.add_own_event(fields)
        return line

    logging.Logger.callHandlers = call_handlers
    logging.Handler.format = watched_format
    watch_dropped_events(log.add_own_event)
