"""Handle `clone`, `execve` and `exit`, and the calls that return the ids of a thread. Waiting for children is in `children.py`.

The path that a traced program (a *guest*) uses may really lead elsewhere, for example to the peer's
disk. The argument is then rewritten to point into the guest's scratch memory (`path_arguments.py`).
The first scratch slot holds the real path, and the second holds a new `argv` for a script.
"""

import errno
import os
import posixpath
import signal
import stat
from pathlib import Path, PurePath
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.shared.sdk_output import SDK_DEVICE, SDK_VARIABLE, VARIABLE_CHANGED
from simharness.processes.tracer import futexes, instructions, warm_exec
from simharness.processes.tracer.abi.c_types import INT, POINTER, Int
from simharness.processes.tracer.abi.fcntl import AT_FDCWD
from simharness.processes.tracer.abi.limits import BINPRM_BUF_SIZE
from simharness.processes.tracer.abi.native import ARGUMENTS, CLONE_CHILD_TID, CLONE_PARENT_TID, RESULT, SCRATCH_ADDRESS
from simharness.processes.tracer.abi.resource import Rusage
from simharness.processes.tracer.abi.sched import (
    CLONE_CHILD_CLEARTID,
    CLONE_CHILD_SETTID,
    CLONE_NEWCGROUP,
    CLONE_NEWIPC,
    CLONE_NEWNET,
    CLONE_NEWNS,
    CLONE_NEWPID,
    CLONE_NEWUSER,
    CLONE_NEWUTS,
    CLONE_PARENT,
    CLONE_PARENT_SETTID,
    CLONE_PIDFD,
    CLONE_UNTRACED,
    CLONE_VFORK,
    CLONE_VM,
)
from simharness.processes.tracer.call_results import DONE, CallAction, NotSimulatedCallError
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.calls.path_arguments import SLOT_BYTES, rewritten_arguments, store_path
from simharness.processes.tracer.known_programs import is_shell, is_tool, script_of
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.processes import release_vfork_parent
from simharness.processes.tracer.ptrace import EXEC_STOP, EXIT_STOP
from simharness.processes.tracer.threads import HandlerResult, Thread, Wait, Waiting
from simharness.processes.tracer.virtual_files import link_of

_NAMESPACES: Final = (
    CLONE_NEWNS | CLONE_NEWCGROUP | CLONE_NEWUTS | CLONE_NEWIPC | CLONE_NEWUSER | CLONE_NEWPID | CLONE_NEWNET
)


def clone_into(machine: Machine, thread: Thread, flags: int, replaced: Thread | None = None) -> Thread | None:
    """Run the thread's pending `clone` or `fork`, and add the child to `machine`, or put it in the place of `replaced`.

    Return the child, or None if the call failed. On success the parent is still inside the call,
    and the caller must complete it with `thread.enter()`.
    """
    parent_tid_at = thread.registers[CLONE_PARENT_TID]
    child_tid_at = thread.registers[CLONE_CHILD_TID]
    saved: list[int] = thread.registers[:]
    stack = thread.arguments[1] if thread.call_name == "clone" else 0
    # The tracer becomes the real parent: see `children.py`.
    has_failed = thread.enter(flags | CLONE_PARENT, stack, name="clone") == EXIT_STOP
    _restore_arguments(thread, saved)
    if has_failed:
        return None
    if replaced is None:
        child = machine.processes.add(thread.event_message(), thread, flags)
    else:
        child = machine.processes.replace_process(replaced, thread.event_message())
    child.load_registers()
    _restore_arguments(child, saved)
    virtual_id = machine.processes.virtual_id(child.tid)
    # Where the flags ask for the new thread's id, the guest must find the virtual one.
    if flags & CLONE_PARENT_SETTID:
        INT.store(thread, parent_tid_at, virtual_id)
    if flags & CLONE_CHILD_SETTID:
        INT.store(child, child_tid_at, virtual_id)
    if flags & CLONE_CHILD_CLEARTID:
        child.clear_tid_address = child_tid_at
    return child


def _restore_arguments(thread: Thread, saved: list[int]) -> None:
    """Restore the argument registers, which a call must preserve. `vfork` keeps its return address in one."""
    for index in ARGUMENTS:
        thread.registers[index] = saved[index]
    thread.store_registers()


def fork_template(machine: Machine, thread: Thread, replaced: Thread | None = None) -> Thread:
    """Fork a template, a preloaded Python process waiting in `clone`. See `clone_into` for the arguments."""
    child = clone_into(machine, thread, thread.arguments[0] | CLONE_PARENT, replaced)
    if child is None:
        raise failure(-thread.registers[RESULT])
    thread.enter()
    return child


@handles("clone", "fork", "vfork")
def _clone(machine: Machine, thread: Thread, flags: int) -> Waiting[int | CallAction]:
    if thread.call_name == "fork":
        flags = signal.SIGCHLD
    elif thread.call_name == "vfork":
        flags = CLONE_VM | CLONE_VFORK | signal.SIGCHLD
    if flags & _NAMESPACES:
        raise failure(errno.EPERM)
    if flags & (CLONE_PIDFD | CLONE_UNTRACED):
        raise NotSimulatedCallError("clone with CLONE_PIDFD or CLONE_UNTRACED", errno.EINVAL)
    if thread is machine.ready_template:
        # A template stays stopped here, and `fork_template` runs the call on its behalf.
        yield Wait(is_interruptible=False)
    child = clone_into(machine, thread, flags)
    if child is None:
        return DONE
    virtual_id = machine.processes.virtual_id(child.tid)
    if flags & CLONE_VFORK:
        child.process.vfork_parent = thread
        child.process.is_worker = False  # an exit before `execve` only says that the program could not start
        yield Wait(is_interruptible=False)  # until `release_vfork_parent`
    thread.enter()
    return virtual_id


def _execute(machine: Machine, thread: Thread, name: str, arguments: list[int]) -> bool:
    """Run the pending `execve` with these arguments, and rename the process to `name`. Return whether it has succeeded."""
    saved: list[int] = thread.registers[:]
    if thread.enter(*arguments) != EXEC_STOP:
        result = thread.registers[RESULT]
        thread.registers[:] = saved
        thread.finish(result)
        return False
    process = thread.process
    # `execve` kills all other threads. Wait until they are gone.
    while len(process.threads) > 1:
        thread.tracees.next_stop()
    process.replace_program(name)
    machine.timers[process].drop_posix_timers()
    command = os.fsdecode(process.read_file("cmdline")).split("\0")
    own_folders = (*machine.start.template.project, str(machine.disk.files))
    executable = process.link("exe")
    process.is_shell = is_shell(executable)
    process.script = PurePath(script_of(executable, command)).name
    process.is_worker = process is machine.outcome.main or not is_tool(executable, command, own_folders)
    machine.processes.take_main_id(thread)
    thread.clear_tid_address = 0
    instructions.after_execve(machine, thread)
    release_vfork_parent(process)
    return True


@handles("execve")
def _execve(machine: Machine, thread: Thread, path_at: int) -> HandlerResult:
    return _execute_path(machine, thread, AT_FDCWD, thread.read_text(path_at), path_index=0)


@handles("execveat")
def _execveat(machine: Machine, thread: Thread, directory: Int, path_at: int) -> HandlerResult:
    path = thread.read_text(path_at)
    if path:
        return _execute_path(machine, thread, directory, path, path_index=1)
    # Without a path, the descriptor is the program itself.
    _execute(machine, thread, posixpath.basename(link_of(thread, directory)), thread.arguments)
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
    if _execute(machine, thread, posixpath.basename(path), arguments) and not wants_cold_start:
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


@handles("exit")
def _exit(machine: Machine, thread: Thread) -> Waiting[CallAction]:
    process = thread.process
    if thread.tid == process.pid and len(process.threads) > 1:
        # Linux reports the main thread's exit only after all other threads have exited. So pretend
        # that it has exited, and delay the real call until then.
        INT.store(thread, thread.clear_tid_address, 0)
        futexes.wake_joiner(machine.futexes, thread)
        yield Wait(is_ready=lambda: len(process.threads) == 1, is_interruptible=False)
    return _exit_now(machine, thread)


@handles("exit_group")
def _exit_now(_machine: Machine, thread: Thread) -> CallAction:
    thread.resume()  # it raises ThreadEndedError
    return DONE


@handles("getrusage")
def _getrusage(_machine: Machine, thread: Thread, _who: Int, usage: int) -> HandlerResult:
    Rusage().write(thread, usage)
    return 0


@handles("getpid")
def _getpid(_machine: Machine, thread: Thread) -> HandlerResult:
    return thread.process.id


@handles("gettid")
def _gettid(machine: Machine, thread: Thread) -> HandlerResult:
    return machine.processes.virtual_id(thread.tid)


@handles("set_tid_address")
def _set_tid_address(machine: Machine, thread: Thread, address: int) -> HandlerResult:
    thread.clear_tid_address = address
    thread.run()
    return _gettid(machine, thread)
