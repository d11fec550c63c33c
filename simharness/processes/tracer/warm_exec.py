"""Decide whether a Python child can start from the template of its peer, instead of importing everything again.

The *template* is a process that has imported the peer's libraries, and a *copy* is a fork of it (`templates.py`).
A launcher such as `torchrun train.py` starts `python train.py` by `execve`. The kernel runs that
call as usual. If the new process passes three checks, a copy of the template then takes its place,
before its first instruction (`ReadyTemplate.copy_over`):

1. The engine has found the program in the launcher's arguments, and has read its source (`Boot.children`).
2. `_describe` finds that the process has inherited nothing that a copy would lack.
3. The copy finds that no import of the template has read a variable that is new or changed. Otherwise it repeats the `execve`.

The process keeps its virtual id, parent, session, limits and timers, because the tracer holds those.
"""

import os
import posixpath
import signal
from typing import Final

from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.shared.installed import is_this_python
from simharness.processes.tracer.shared.protocol import IMPLIED_OPTIONS, PythonChild, WarmExec
from simharness.processes.tracer.threads import Thread, signal_bit

STANDARD_STREAMS: Final = (0, 1, 2)
_STARTUP_PREFIXES: Final = ("PYTHON", "__PYVENV", "LD_", "GLIBC_", "MALLOC_", "LC_", "LANG", "LOCPATH", "OPENSSL_")
"""Variables that Python and its C libraries read before a template watches its imports."""
_MAY_BE_IGNORED: Final = sum(map(signal_bit, (signal.SIGPIPE, signal.SIGXFSZ, 32, 33)))
"""Python ignores the first two signals anyway. glibc reserves the others, and ignores them in `posix_spawn`."""


def start_if_possible(machine: Machine, thread: Thread, path: str) -> None:
    """Replace the program that `execve` has just loaded from `path` with a copy of the template, if that can run it."""
    wanted = None if thread.process.is_debug_command else _describe(machine, thread, path)
    if wanted is not None and machine.shared.copy_template_over(machine, thread):
        thread.process.warm_exec = wanted


def _describe(machine: Machine, thread: Thread, path: str) -> WarmExec | None:
    """Describe the program that `execve` has just loaded from `path`, or return None if it needs a cold start."""
    start = machine.start
    if not start.children or not is_this_python(path) or thread.process.needs_cold_start:
        return None
    command = _read_strings(thread, "cmdline")
    child = next((child for child in start.children if _runs(command, child)), None)
    # Python finds its virtual environment from its first argument.
    if child is None or command[0] not in {path, posixpath.basename(path)}:
        return None
    if not _inherits_only_streams(machine, thread):
        return None

    env = {name: value for name, _, value in (entry.partition("=") for entry in _read_strings(thread, "environ"))}
    template_env = dict(start.template.env) | start.env
    new_variables = [name for name, value in env.items() if template_env.get(name) != value]
    keeps_variables = start.env.items() <= env.items()
    if not keeps_variables or any(not name or name.startswith(_STARTUP_PREFIXES) for name in new_variables):
        return None
    return WarmExec(command, env, child.start, [*new_variables, *child.watched_variables])


def _read_strings(thread: Thread, name: str) -> list[str]:
    return os.fsdecode(thread.process.read_file(name)).split("\0")[:-1]


def _runs(command: list[str], child: PythonChild) -> bool:
    arguments = command[1:]
    while arguments and arguments[0] in IMPLIED_OPTIONS:
        del arguments[0]
    return tuple(arguments) == child.words


def _inherits_only_streams(machine: Machine, thread: Thread) -> bool:
    """Return whether a process has no other descriptors, no locks, and the template's directory and signal state."""
    process = thread.process
    descriptors = sorted(map(int, sorted(os.listdir(f"/proc/{process.pid}/fd"))))  # noqa: PTH208  # we need only names
    if tuple(descriptors) != STANDARD_STREAMS or process in machine.sigio_owners:
        return False
    if any(b"lock:" in process.read_file(f"fdinfo/{number}") for number in descriptors):
        return False
    masks = thread.signal_masks()
    if masks.own or masks.shared or masks.blocked or masks.ignored & ~_MAY_BE_IGNORED:
        return False
    return machine.files.guest_path(process.link("cwd")) == machine.start.template.working_directory
