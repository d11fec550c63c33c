"""Records the replies of executables in a run, so that its report needs no process.

A page and a bundle need more than a search keeps of each example, such as every call and message. Collecting that would slow
down all examples. So the engine runs a failing scenario again, and gets the recorded replies. Executables see nothing but its
requests, so a recording is valid as long as those are equal. If one differs, the run starts again with real processes.

A replay cannot show nondeterminism, so a second run must never be one.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import Final, TypeVar

from simharness.support.errors import OutsideError
from simharness.support.run_context.attachments import Attachments

_T = TypeVar("_T")


class NotRecordedError(OutsideError):
    """A replay has made a request that its recording lacks. The engine passes this error on, and blames no host."""


@dataclass(repr=False)
class Recording:
    """The inputs of the engine in one run. It is plain data, so a worker process can return it."""

    steps: list[tuple[bytes, bytes]] = field(default_factory=list)
    """The hash of each request, with the encoded reply. Empty without executables, and if the run was too large."""
    attachments: Attachments = field(default_factory=Attachments)
    """Other data that a replay needs, such as the serial runs of a consistency check. It must be picklable."""
    is_replaying: bool = False


_CURRENT: Final[ContextVar[Recording | None]] = ContextVar("simharness_recording", default=None)


@contextmanager
def using_recording(recording: Recording | None) -> Iterator[None]:
    """Record the run that begins in a block. With None, it is neither recorded nor replayed."""
    token = _CURRENT.set(recording)
    try:
        yield
    finally:
        _CURRENT.reset(token)


def current_recording() -> Recording | None:
    """Return the recording of the running block."""
    return _CURRENT.get()


def from_recording(recording: Recording | None, run: Callable[[], _T]) -> _T:
    """Call a function that runs a scenario, with recorded replies. If they do not fit, call it again and record that run."""
    if recording is not None and recording.steps:
        with suppress(NotRecordedError), using_recording(replace(recording, is_replaying=True)):
            return run()
    with using_recording(recording):
        return run()
