"""The requests that the runner sends to a template. `templates.py` explains the protocol."""

import signal
from pathlib import Path
from typing import Final

import msgspec

from simharness.systems.training.pytorch.records import Command, Import

MAX_MESSAGE_BYTES: Final = 1 << 17
STACK_SIGNAL: Final = signal.SIGURG
"""Makes a rank write the stack of its main thread to `stack_file`."""


def stack_file(temporary_directory: str | Path, pid: int) -> Path:
    """Return the file for the stack of a rank."""
    return Path(temporary_directory, f"{pid}.stack")


class AddTemplate(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Fork another template, which sets `env` and then imports. It comes with the new template's channel."""

    env: dict[str, str]
    imports: tuple[Import, ...]


class StartRank(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Fork a rank. It comes with the rank's channel, its output file, and a listening socket for the store."""

    env: dict[str, str]
    command: Command
    project: str
    working_directory: str
    is_frozen: bool
