"""See each file change of a rank before it happens, whether Python, C++ or Rust code makes it.

A seccomp filter suspends the system call until the runner answers. That needs no privileges, and
Docker's default profile allows it.
"""

import os
from collections.abc import Mapping
from typing import Final, NamedTuple

from simharness.processes.containment import notifications
from simharness.processes.containment.confinement import ARCHITECTURE, IS_SUPPORTED, NOTIFY, install_filter
from simharness.processes.containment.system_calls import CallingThread, Resource, SystemCall, calls_by_number
from simharness.processes.containment.write_access import Change

_FLAG_WAIT_KILLABLE: Final = 32
"""Since Linux 5.19: no signal interrupts a call that the runner has received. A real file call is not interrupted either."""
_WRITTEN_DESCRIPTOR: Final = {
    **dict.fromkeys(("write", "pwrite64", "writev", "pwritev", "pwritev2", "sendfile", "ftruncate", "fallocate"), 0),
    **dict.fromkeys(("copy_file_range", "splice"), 2),
}
"""For each call that writes to an open file: the index of the argument with its descriptor."""
_OPEN_FLAGS: Final = {"open": 1, "openat": 2}
"""For each call that opens a file: the index of the argument with its flags."""
_ALL_CALLS: Final[Mapping[int, SystemCall]] = calls_by_number(ARCHITECTURE) if IS_SUPPORTED else {}
_CALLS: Final = {
    number: call
    for number, call in _ALL_CALLS.items()
    if call.resource is Resource.FILE or call.name in _WRITTEN_DESCRIPTOR
}


class FileCall(NamedTuple):
    """A suspended call."""

    cookie: int
    thread: int
    operation: str
    """The name of the call without its variant, such as `rename` for `renameat2`. An `open` of a log is an `append`."""
    paths: list[tuple[str, Change]]
    """The absolute paths that it names, still with symbolic links. Empty for a call on an open file."""
    open_file: str
    """The path of the open file that it writes to, if any."""


def suspend_file_calls() -> int | None:
    """Install the filter in this process, and return its listener. Return None if the machine does not allow that."""
    if not (IS_SUPPORTED and notifications.can_read_memory()):
        return None
    rules = notifications.compile_rules(_CALLS, NOTIFY)
    for flags in (notifications.LISTENER_FLAGS | _FLAG_WAIT_KILLABLE, notifications.LISTENER_FLAGS):
        if (listener := install_filter(rules, flags)) >= 0:
            return listener
    return None


def describe(notification: notifications.Notification) -> FileCall:
    """Read the arguments of a suspended call.

    Raises:
        OSError: If the caller has ended, or an argument is invalid.
    """
    call = _CALLS[notification.number]
    thread = notification.thread
    caller = CallingThread(thread, thread, notification.arguments)  # /proc has a directory for each thread too
    if call.name in _WRITTEN_DESCRIPTOR:
        descriptor = caller.integer(_WRITTEN_DESCRIPTOR[call.name])
        return FileCall(notification.cookie, thread, "write", [], os.readlink(f"/proc/{thread}/fd/{descriptor}"))  # noqa: PTH115  # may be no path
    paths = [(caller.path(argument)[1], argument.change) for argument in call.paths]
    operation = call.name if call.name == "creat" else call.name.removesuffix("2").removesuffix("at")
    if call.name in _OPEN_FLAGS and caller.integer(_OPEN_FLAGS[call.name]) & os.O_APPEND:
        operation = "append"
    return FileCall(notification.cookie, thread, operation, paths, "")
