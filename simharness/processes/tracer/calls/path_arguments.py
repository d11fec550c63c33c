"""Read and redirect the path arguments of a system call.

A traced program (a *guest*) has its own view of the file system: its `/tmp/x` is really a file in
the tracer's directory. `FileSystem.locate` finds that real path. To make the kernel use it, a handler
*rewrites* the argument to point at a copy of the real path in the guest's *scratch memory*, a
region that the tracer maps into every process. The next rewritten call overwrites that copy.
"""

import os
from contextlib import nullcontext
from typing import Final

from simharness.processes.containment.capabilities import without_overrides
from simharness.processes.containment.write_access import Change
from simharness.processes.tracer.abi.native import SCRATCH_ADDRESS
from simharness.processes.tracer.file_system import Location
from simharness.processes.tracer.instructions import SCRATCH_BYTES
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.threads import Thread

SLOT_BYTES: Final = SCRATCH_BYTES // 2
"""The scratch memory has two slots, because a call has at most two paths."""


def store_path(thread: Thread, path: str, slot: int = 0) -> int:
    """Write a path to the guest's scratch memory, and return its address."""
    thread.write(SCRATCH_ADDRESS + slot * SLOT_BYTES, os.fsencode(path) + b"\0")
    return SCRATCH_ADDRESS + slot * SLOT_BYTES


def policy_for_symlink(no_follow: int) -> Change:
    """Return the `Change` that tells `locate` whether to follow a symlink at the end of a path."""
    return Change.LINK if no_follow else Change.CONTENT


def locate_argument(machine: Machine, thread: Thread, directory: int, address: int, no_follow: int = 0) -> Location:
    """Locate the path at `address`. A relative path starts at the descriptor `directory`."""
    return machine.files.locate(thread, thread.read_text(address), directory, policy_for_symlink(no_follow))


def real_status(machine: Machine, real: str, *, follows: bool = True) -> os.stat_result:
    """Stat a file for the guest. Permissions on private directories apply even if the tracer is root."""
    with without_overrides() if machine.files.is_private(real) else nullcontext():
        return os.stat(real, follow_symlinks=follows)  # noqa: PTH116  # faster


def rewritten_arguments(thread: Thread, index: int, location: Location) -> list[int]:
    """Return the current call's arguments, with the path at `index` rewritten if necessary."""
    arguments = thread.arguments
    if location.is_rewritten:
        arguments[index] = store_path(thread, location.real)
    return arguments
