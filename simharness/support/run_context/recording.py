"""Record how executables reply to the engine, so that a run can be replayed without starting them.

A failure report needs details, such as every call and message, that are too slow to collect for all
examples of a search. So the engine runs the failing scenario again, against the recorded replies.
The engine's requests are an executable's only input, so the recording is valid as long as they stay
the same. If a request differs, `from_recording` starts over with real processes.

Never use a replay to confirm that a run is deterministic: its replies are identical by construction.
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
