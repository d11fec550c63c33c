"""The decisions that a supervisor can make (§5.3 of the design)."""

import msgspec

from simharness.systems.supervisor.effects import BackendCall
from simharness.systems.supervisor.events import Batch


class Commit(msgspec.Struct, frozen=True):
    """Append this batch at the version that was read."""

    batch: Batch


class Send(msgspec.Struct, frozen=True):
    """Make this backend call. `then` is committed after it: only the bug DEADLINE_AFTER_SEND has any."""

    call: BackendCall
    then: Batch = ()


class Resolve(msgspec.Struct, frozen=True):
    """Find the checkpoint to resume from."""


class Wait(msgspec.Struct, frozen=True):
    """Look again at `until_ns`."""

    until_ns: int


class Done(msgspec.Struct, frozen=True):
    """The record is closed."""


Decision = Commit | Send | Resolve | Wait | Done
