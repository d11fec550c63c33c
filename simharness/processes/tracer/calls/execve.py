"""Find the program for `execve` and `execveat`. `processes.execute` then runs the call.

The path that a traced program (a *guest*) uses may really lead elsewhere, for example to the peer's
disk. The argument is then rewritten to point into the guest's scratch memory (`path_arguments.py`).
The first scratch slot holds the real path, and the second holds a new `argv` for a script.
"""

import errno
import os
import posixpath
import stat
from pathlib import Path

from simharness.processes.shared.sdk_output import SDK_DEVICE, SDK_VARIABLE, VARIABLE_CHANGED
from simharness.processes.tracer import warm_exec
from simharness.processes.tracer.abi.c_types import POINTER, Int
from simharness.processes.tracer.abi.fcntl import AT_FDCWD
from simharness.processes.tracer.abi.limits import BINPRM_BUF_SIZE
from simharness.processes.tracer.abi.native import SCRATCH_ADDRESS
from simharness.processes.tracer.call_results import DONE, NotSimulatedCallError
from simharness.processes.tracer.calls import processes
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.calls.path_arguments import SLOT_BYTES, rewritten_arguments, store_path
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.threads import HandlerResult, Thread
from simharness.processes.tracer.virtual_files import link_of


@handles("execve")
def _execve(machine: Machine, thread: Thread, path_at: int) -> HandlerResult:
    return _execute_path(machine, thread, AT_FDCWD, thread.read_text(path_at), path_index=0)


@handles("execveat")
def _execveat(machine: Machine, thread: Thread, directory: Int, path_at: int) -> HandlerResult:
    path = thread.read_text(path_at)
    if path:
        return _execute_path(machine, thread, directory, path, path_index=1)
    # Without a path, the descriptor is the program itself.
    processes.execute(machine, thread, posixpath.basename(link_of(thread, directory)), thread.arguments)
    return DONE


def _execute_path(machine: Machine, thread: Thread, directory: int, path: str, path_index: int) -> HandlerResult:
    """Start the program at `path`, which is argument number `path_index` of the current call."""
    thread.process.is_worker = False  # if the call fails, its exit status only tells that to the parent
    files = machine.files
    location = files.locate(thread, path, directory)
    arguments = rewritten_arguments(thread, path_index, location)
    interpreter = _read_shebang(location.real) if location.is_rewritten else []
    if interpreter:
        # The kernel would reveal the script's real path to the interpreter, so start the
        # interpreter directly. As in the kernel, the script's path replaces argv[0].
        arguments[path_index] = store_path(thread, files.locate(thread, os.fsdecode(interpreter[0])).real)
        argv_index = path_index + 1
        rest_at = arguments[argv_index] + POINTER.size
        arguments[argv_index] = _store_argv(thread, [*interpreter, os.fsencode(path)], rest_at)
    # A copy of the template calls `execve` before its command begins only to ask for a cold start.
    wants_cold_start = thread.process.warm_exec is not None and not thread.process.is_warm
    if processes.execute(machine, thread, posixpath.basename(path), arguments) and not wants_cold_start:
        _report_other_sdk_file(machine, thread)
        warm_exec.start_if_possible(machine, thread, path)
    return DONE


def _report_other_sdk_file(machine: Machine, thread: Thread) -> None:
    """Fail the run if a program that has just been loaded would write its assertions elsewhere."""
    for entry in os.fsdecode(thread.process.read_file("environ")).split("\0"):
        name, _, value = entry.partition("=")
        if name == SDK_VARIABLE and value != SDK_DEVICE:
            machine.output.add_failure(SDK_VARIABLE, VARIABLE_CHANGED)


def _read_shebang(real: str) -> list[bytes]:
    """Return an executable script's interpreter and its optional argument, or [] for other files."""
    status = Path(real).stat()
    if not (stat.S_ISREG(status.st_mode) and status.st_mode & stat.S_IXUSR):
        return []
    with Path(real).open("rb") as file:
        line = file.readline(BINPRM_BUF_SIZE)
    return line[2:].strip().split(None, 1) if line.startswith(b"#!") else []


def _store_argv(thread: Thread, prefix: list[bytes], rest_at: int) -> int:
    """Build an argv array in the second scratch slot, and return its address.

    The array holds `prefix`, followed by the entries of the guest's array at `rest_at`.
    """
    address = SCRATCH_ADDRESS + SLOT_BYTES
    strings = b""
    pointers = b""
    for word in prefix:
        pointers += POINTER.pack(address + len(strings))
        strings += word + b"\0"
    while any(pointers[-POINTER.size :]):  # a null pointer ends the array
        pointers += thread.read(rest_at, POINTER.size)
        rest_at += POINTER.size
    if len(strings + pointers) > SLOT_BYTES:
        raise NotSimulatedCallError("a script with very many arguments", errno.E2BIG)
    thread.write(address, strings + pointers)
    return address + len(strings)
