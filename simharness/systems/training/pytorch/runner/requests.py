"""The requests that the runner sends to a template. `templates.py` explains the protocol."""

from typing import Final

import msgspec

from simharness.systems.training.pytorch.records import Command, Import

MAX_MESSAGE_BYTES: Final = 1 << 17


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
