"""Handle `clone`, `execve` and `exit`, and the calls that return the ids of a thread. Waiting for children is in `children.py`."""

import errno
import os
import signal
from pathlib import PurePath
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer import futexes, instructions
from simharness.processes.tracer.abi.c_types import INT, Int
from simharness.processes.tracer.abi.native import ARGUMENTS, CLONE_CHILD_TID, CLONE_PARENT_TID, RESULT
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
from simharness.processes.tracer.known_programs import is_shell, is_tool, script_of
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.processes import release_vfork_parent
from simharness.processes.tracer.ptrace import EXEC_STOP, EXIT_STOP
from simharness.processes.tracer.threads import HandlerResult, Thread, Wait, Waiting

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


def execute(machine: Machine, thread: Thread, name: str, arguments: list[int]) -> bool:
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
