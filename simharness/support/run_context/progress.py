"""Tells the user of the slow steps inside a run. The pytest plugin and the command line listen; no run depends on that."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

ProgressListener = Callable[[str, bool], None]
"""Takes the text of a step, and whether each run repeats that step."""
_LISTENER: Final[ContextVar[ProgressListener | None]] = ContextVar("simharness_progress", default=None)
_CHECKPOINT: Final[ContextVar[Callable[[str], None] | None]] = ContextVar("simharness_checkpoint", default=None)


@contextmanager
def listening(listener: ProgressListener) -> Iterator[None]:
    """Pass the steps of a block to a listener."""
    token = _LISTENER.set(listener)
    try:
        yield
    finally:
        _LISTENER.reset(token)


def announce(text: str, *, in_each_run: bool = False) -> None:
    """Say which step comes next. An empty text says that the last one is over."""
    if (listener := _LISTENER.get()) is not None:
        listener(text, in_each_run)


@contextmanager
def stage(name: str) -> Iterator[None]:
    """Put a name, such as a count, before each step of a block. If it were a step itself, the next one would replace it."""
    outer = _LISTENER.get()

    def prefixed(text: str, in_each_run: bool) -> None:  # noqa: FBT001  # a `ProgressListener`
        if outer is not None:
            outer(text and f"{name}; {text}", in_each_run)

    with listening(prefixed):
        yield


@contextmanager
def at_checkpoints(function: Callable[[str], None] | None) -> Iterator[None]:
    """Call a function after each turn of a process in a block, with its peer. It may abandon the run with an interrupt."""
    token = _CHECKPOINT.set(function)
    try:
        yield
    finally:
        _CHECKPOINT.reset(token)


@contextmanager
def also_at_checkpoints(function: Callable[[str], None]) -> Iterator[None]:
    """Like `at_checkpoints`, but the function of an outer block is still called."""
    outer = _CHECKPOINT.get()

    def both(peer: str) -> None:
        if outer is not None:
            outer(peer)
        function(peer)

    with at_checkpoints(both):
        yield


def checkpoint(peer: str) -> None:
    """Say that a peer has run."""
    if (function := _CHECKPOINT.get()) is not None:
        function(peer)
