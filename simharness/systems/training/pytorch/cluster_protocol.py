"""How the test function of a `Cluster` starts and stops the job on its machines, and what they report.

The test function acts as the scheduler. Each time a machine's launcher starts, it draws a *token* and
reports it. It runs `torchrun` for as long as its order file holds that token, so an order that was
meant for its predecessor cannot start it. The order files are on a volume, where no fault reaches them.
"""

import json
import os
from typing import Final

import msgspec

from simharness.systems.training.pytorch.records import Command

ORDERS: Final = "/orders"
"""The volume with a file for each machine."""
POLL_SECONDS: Final = 0.5
LAUNCH_VARIABLE: Final = "SIMHARNESS_LAUNCH"
"""Passes the `Launch` on to the workers. They start warm only if their arguments are known in advance."""

LAUNCHER_WAITS: Final = "TrainLauncherWaits"
"""The event kind for a launcher that waits for its order. It has the launcher's `token`."""
LAUNCHER_FINISHED: Final = "TrainLauncherFinished"
"""The event kind for a `torchrun` that has succeeded. It has the `token`, and a `Survey` as JSON in `files`."""
RANK_STARTED: Final = "TrainRankStarted"
"""The event kind for the start of a rank's process. It has the `rank`, and a `token` for the process."""
RANK_FINISHED: Final = "TrainRankFinished"
"""The event kind for a script that has ended without an error."""
RECORD: Final = "TrainRecord"
"""The event kind for a record of the probe. It has the process's `token`, and the `record` as JSON."""
LISTING: Final = "TrainListing"
"""The event kind for a `Listing`, with the same fields."""


class Launch(msgspec.Struct, frozen=True, kw_only=True):
    """The argument of a launcher, as JSON."""

    command: Command
    machines: tuple[str, ...]
    ranks_per_machine: int
    is_elastic: bool
    checkpoints: str
    working_directory: str
    resume: tuple[str, ...]
    resume_function: str | None
    """A function that replaces `resume`, as `module:name`."""


def new_token() -> str:
    """Return a token. The simulator seeds the random bytes."""
    return os.urandom(4).hex()


def emit(kind: str, **fields: object) -> None:
    """Record an event. A single write keeps it apart from the output of the other ranks."""
    os.write(1, f"\n{json.dumps({'kind': kind, **fields})}\n".encode())
