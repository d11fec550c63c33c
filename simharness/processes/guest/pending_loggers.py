"""Keep a program's log configuration away from the loggers of modules that it has not imported yet.

`dictConfig` disables or resets the loggers that exist, and a real process creates a library's loggers only
when it imports that library. A peer has inherited them from its template, so it puts their settings back at that import.
"""

import logging
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from simharness.processes.guest.hooks import before


class _Settings(NamedTuple):
    level: int
    handlers: tuple[logging.Handler, ...]
    propagate: bool
    disabled: bool


class PendingLoggers:
    """The loggers that shared imports have created, by module. A template creates this object after its last import."""

    def __init__(self, loggers: Mapping[str, Iterable[logging.Logger]]) -> None:
        self._loggers = loggers
        self._settings = {
            logger.name: _Settings(logger.level, tuple(logger.handlers), logger.propagate, logger.disabled)
            for created in loggers.values()
            for logger in created
        }
        """The settings of the loggers that a real process would not have yet, by name."""

    def start(self) -> None:
        """Begin to watch the program. A logger that it asks for by name exists from then on, and keeps its changes."""
        before(logging.Manager, "getLogger", lambda _manager, name: self._settings.pop(name, None))

    def accept(self, module: str) -> None:
        """Give the loggers of a module the settings that its import has left."""
        for logger in self._loggers.get(module, ()):
            if settings := self._settings.pop(logger.name, None):
                logger.handlers = [*settings.handlers]
                logger.propagate = settings.propagate
                logger.disabled = settings.disabled
                if logger.level != settings.level:
                    logger.setLevel(settings.level)
