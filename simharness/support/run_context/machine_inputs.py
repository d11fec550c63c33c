"""Detect that a run on another machine has used other files or programs than this machine has.

A *machine input* is something that a run uses and its scenario does not contain, such as a data file
or a server. A worker on a cluster runs each item inside `collecting_inputs`, and returns a digest of
each input. The main process accepts the result only if it computes the same digests.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple, Protocol

from simharness.support.file_digests import file_digest


class MachineInput(Protocol):
    """A hashable value that can be pickled, and that each machine resolves by itself."""

    @property
    def name(self) -> str:
        """The name in messages."""

    def digest(self) -> str:
        """Identify the input's contents on this machine. The digest is empty if the input is missing."""


class RealFile(NamedTuple):
    """A file. Its name is its absolute path."""

    name: str

    def digest(self) -> str:
        """Return the digest of the file, or an empty string if it cannot be read."""
        try:
            return file_digest(self.name)
        except (OSError, ValueError):
            return ""


_CURRENT: Final[ContextVar[list[MachineInput] | None]] = ContextVar("simharness_machine_inputs", default=None)


@contextmanager
def collecting_inputs() -> Iterator[list[MachineInput]]:
    """Collect the inputs of all runs in a block. The list may have duplicates."""
    inputs: list[MachineInput] = []
    token = _CURRENT.set(inputs)
    try:
        yield inputs
    finally:
        _CURRENT.reset(token)


def note_inputs(inputs: Iterable[MachineInput]) -> None:
    """Add inputs to the current collection. Without a collection, `inputs` is not consumed."""
    if (collected := _CURRENT.get()) is not None:
        collected.extend(inputs)
