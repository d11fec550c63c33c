"""Track a machine's processes and threads, and handle `clone`, `execve` and `exit`.

Every thread has two ids. The *real* id (`Thread.tid`, `Process.pid`) comes from the kernel and
differs between runs. Traced programs (*guests*) see only the *virtual* id, which is assigned in
order of creation. `Processes` translates between them. Waiting for children is in `children.py`.
"""

import errno
import os
import signal
from pathlib import PurePath
from typing import TYPE_CHECKING, Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer import instructions
from simharness.processes.tracer.abi.c_types import INT, Int
from simharness.processes.tracer.abi.native import ARGUMENTS, CLONE_CHILD_TID, CLONE_PARENT_TID, RESULT
from simharness.processes.tracer.abi.resource import Rusage
from simharness.processes.tracer.abi.sched import (
    CLONE_CHILD_CLEARTID,
    CLONE_CHILD_SETTID,
    CLONE_FILES,
    CLONE_FS,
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
    CLONE_THREAD,
    CLONE_UNTRACED,
    CLONE_VFORK,
    CLONE_VM,
    CSIGNAL,
)
from simharness.processes.tracer.call_results import DONE, CallAction
from simharness.processes.tracer.calls import children, futexes, signals
from simharness.processes.tracer.calls.handler import HandlerResult, NotSimulatedCallError, handles
from simharness.processes.tracer.known_programs import is_shell, is_tool, script_of
from simharness.processes.tracer.ptrace import EXEC_STOP, EXIT_STOP, system_call
from simharness.processes.tracer.threads import INIT_ID, Process, Thread, Wait, Waiting

if TYPE_CHECKING:
    from simharness.processes.tracer.machine import Machine

FIRST_ID: Final = 4_200_000
"""Above Linux's maximum pid of 4,194,304, so an untranslated id can never hit a real process."""
_NAMESPACES: Final = (
    CLONE_NEWNS | CLONE_NEWCGROUP | CLONE_NEWUTS | CLONE_NEWIPC | CLONE_NEWUSER | CLONE_NEWPID | CLONE_NEWNET
)


class Processes:
    """The process table of one machine.

    `add` registers each new thread, and `thread_ended` removes it. A process is in `alive` as long
    as it has a thread, and may then stay in `zombies`. Virtual ids are never reused.
    """

    def __init__(self, machine: "Machine", first_id: int) -> None:
        self._machine = machine
        self._first_id = first_id
        self._last_id = first_id
        self.alive: list[Process] = []
        """Oldest first."""
        self.ends = 0
        """How many processes have exited. A blocked `wait4` watches this number."""
        self._virtual_ids: dict[int, int] = {}
        """Maps real to virtual ids. Entries outlive their thread, which a pending signal may name."""
        self._threads: dict[int, Thread] = {}
        """The live threads, by virtual id."""
        self.zombies: list[Process] = []
        """The processes that have ended, and that their parents have not waited for."""

    def add(self, tid: int, creator: Thread | None = None, flags: int = 0) -> Thread:
        """Register a new thread, and make it runnable.

        `creator` is the thread that called `clone` with `flags`, or None if the tracer started the
        process. Without CLONE_THREAD, the thread gets a new `Process`.
        """
        self._machine.tracees.wait_for_new(tid)
        self._last_id += 1
        if creator is not None and flags & CLONE_THREAD:
            process = creator.process
        else:
            process = self._create_process(tid, creator, flags)
            self.alive.append(process)
        if creator is not None and _has_unusual_sharing(flags):
            process.has_unusual_sharing = creator.process.has_unusual_sharing = True
        self._virtual_ids[tid] = self._last_id
        thread = self._threads[self._last_id] = Thread(self._machine, process, tid)
        self._machine.scheduler.runnable.append(thread)
        return thread

    def _create_process(self, pid: int, creator: Thread | None, flags: int) -> Process:
        process = Process(pid, self._last_id, creator.process if creator else None)
        process.start_ns = self._machine.scheduler.now_ns
        if creator is None:
            return process
        if flags & CLONE_PARENT:
            process.parent = creator.process.parent
            process.exit_signal = creator.process.exit_signal
        else:
            process.exit_signal = flags & CSIGNAL
        if flags & CLONE_VM:
            process.address_space = creator.process.address_space
        return process

    def replace_thread(self, thread: Thread, tid: int) -> None:
        """Point `thread` at its replacement, such as a copy from a snapshot, whose real id is `tid`. The virtual id stays."""
        self._machine.tracees.wait_for_new(tid)
        self._virtual_ids[tid] = self._virtual_ids[thread.tid]
        thread.tid = tid
        self._machine.tracees.by_tid[tid] = thread

    def replace_process(self, thread: Thread, pid: int) -> Thread:
        """Kill the real process of a lone thread, and let the new process `pid` take its place. Return the thread."""
        tracees = self._machine.tracees
        old_pid = thread.tid
        self.replace_thread(thread, pid)
        del tracees.by_tid[old_pid]  # so that no guest learns of its end
        system_call("pidfd_send_signal", thread.process.pidfd, signal.SIGKILL)
        while tracees.next_stop() != (old_pid, 0):
            pass
        thread.process.replace_by_copy(pid)
        return thread

    def virtual_id(self, real_id: int) -> int:
        """Translate a real id. A process outside the machine appears as init.

        Zero, negative ids and ids that are already virtual are returned unchanged.
        """
        return self._virtual_ids.get(real_id, INIT_ID) if 0 < real_id < FIRST_ID else real_id

    def thread(self, virtual_id: int) -> Thread:
        """Return the thread with this id. The id of a process is that of its main thread.

        Raises:
            OSError: ESRCH.
        """
        thread = self._threads.get(virtual_id)
        if thread is None or thread.has_ended:
            raise failure(errno.ESRCH)
        return thread

    def has_ended(self, virtual_id: int) -> bool:
        """Tell whether this is the id of a thread that has ended."""
        return self._first_id < virtual_id <= self._last_id and virtual_id not in self._threads

    def process(self, virtual_id: int) -> Process:
        """Return the process with this id, which may be a zombie.

        Raises:
            OSError: ESRCH.
        """
        for zombie in self.zombies:
            if zombie.id == virtual_id:
                return zombie
        return self.thread(virtual_id).process

    def members(self, group: int) -> list[Process]:
        """Return the processes of a group, zombies included."""
        return [process for process in (*self.alive, *self.zombies) if process.group == group]

    def take_main_id(self, thread: Thread) -> None:
        """Re-register a thread after `execve`, which has made it the main thread of its process."""
        self._threads = {virtual_id: other for virtual_id, other in self._threads.items() if other is not thread}
        self._threads[self._virtual_ids[thread.tid]] = thread

    def reap(self, process: Process) -> None:
        """Block until a dying process is gone. It dies in real time, so nothing else may run meanwhile."""
        while process.threads:
            self._machine.tracees.next_stop()

    def kill_all(self) -> None:
        """Kill all processes, without letting them notice each other's deaths."""
        dying = list(self.alive)
        for process in dying:
            process.parent = None
            process.parent_death_signal = 0
            process.is_killed = True
            system_call("pidfd_send_signal", process.pidfd, signal.SIGKILL)
        for process in dying:
            self.reap(process)

    def forget_all(self) -> None:
        """Drop all processes without killing them. They are parked, and belong to another tracer."""
        for process in self.alive:
            for thread in process.threads:
                self._machine.scheduler.end_wait(thread)
                if thread.call is not None:
                    thread.call.close()
            process.close()
        self.alive.clear()

    def thread_ended(self, thread: Thread, status: int) -> None:
        """Remove a thread that has exited, and its process if no other thread remains."""
        process = thread.process
        scheduler = self._machine.scheduler
        scheduler.end_wait(thread)
        if thread.call is not None and thread is not scheduler.running:
            thread.call.close()
        process.threads.remove(thread)
        self._threads.pop(self._virtual_ids[thread.tid], None)
        if not process.threads:
            self._process_ended(process, status)
        elif thread.call_name == "exit" and thread.clear_tid_address:
            futexes.wake_joiner(thread)

    def _process_ended(self, process: Process, status: int) -> None:
        self.alive.remove(process)
        self.ends += 1
        # The process's file locks are now free. Counting a call makes `Thread.retry` try again.
        self._machine.scheduler.calls += 1
        process.close()
        process.status = status
        self.zombies = [zombie for zombie in self.zombies if zombie.parent is not process]
        release_vfork_parent(process)
        self._machine.process_ended(process, status)
        for child in [child for child in self.alive if child.parent is process]:
            child.parent = None
            if child.parent_death_signal and child.threads:
                signals.send(child.threads[0], child.parent_death_signal)
        if children.tell_parent(process):
            self.zombies.append(process)


def _has_unusual_sharing(flags: int) -> bool:
    """Return whether these `clone` flags create neither a normal thread nor a normal process.

    A thread shares descriptors, working directory and memory, and a process shares none of them.
    Snapshots cannot copy anything in between.
    """
    all_resources = CLONE_FILES | CLONE_FS | CLONE_VM
    shared = flags & all_resources
    if flags & CLONE_VFORK:
        shared &= ~CLONE_VM  # the memory is shared only until `execve`
    expected = all_resources if flags & CLONE_THREAD else 0
    return shared != expected


def release_vfork_parent(process: Process) -> None:
    """Resume the thread that has created this process with `vfork`."""
    parent = process.vfork_parent
    process.vfork_parent = None
    if parent is not None and not parent.has_ended:
        parent.machine.scheduler.wake(parent)


def clone_into(thread: Thread, machine: "Machine", flags: int, replaced: Thread | None = None) -> Thread | None:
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


def fork_template(thread: Thread, machine: "Machine", replaced: Thread | None = None) -> Thread:
    """Fork a template, a preloaded Python process waiting in `clone`. See `clone_into` for the arguments."""
    child = clone_into(thread, machine, thread.arguments[0] | CLONE_PARENT, replaced)
    if child is None:
        raise failure(-thread.registers[RESULT])
    thread.enter()
    return child


@handles("clone", "fork", "vfork")
def _clone(thread: Thread, flags: int) -> Waiting[int | CallAction]:
    if thread.call_name == "fork":
        flags = signal.SIGCHLD
    elif thread.call_name == "vfork":
        flags = CLONE_VM | CLONE_VFORK | signal.SIGCHLD
    if flags & _NAMESPACES:
        raise failure(errno.EPERM)
    if flags & (CLONE_PIDFD | CLONE_UNTRACED):
        raise NotSimulatedCallError("clone with CLONE_PIDFD or CLONE_UNTRACED", errno.EINVAL)
    if thread is thread.machine.ready_template:
        # A template stays stopped here, and `fork_template` runs the call on its behalf.
        yield Wait(is_interruptible=False)
    child = clone_into(thread, thread.machine, flags)
    if child is None:
        return DONE
    virtual_id = thread.machine.processes.virtual_id(child.tid)
    if flags & CLONE_VFORK:
        child.process.vfork_parent = thread
        child.process.is_worker = False  # an exit before `execve` only says that the program could not start
        yield Wait(is_interruptible=False)  # until `release_vfork_parent`
    thread.enter()
    return virtual_id


def execute(thread: Thread, name: str, arguments: list[int]) -> bool:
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
    command = os.fsdecode(process.read_file("cmdline")).split("\0")
    own_folders = (*thread.machine.start.template.project, str(thread.machine.disk.files))
    executable = process.link("exe")
    process.is_shell = is_shell(executable)
    process.script = PurePath(script_of(executable, command)).name
    process.is_worker = process is thread.machine.outcome.main or not is_tool(executable, command, own_folders)
    thread.machine.processes.take_main_id(thread)
    thread.clear_tid_address = 0
    instructions.after_execve(thread)
    release_vfork_parent(process)
    return True


@handles("exit")
def _exit(thread: Thread) -> Waiting[CallAction]:
    process = thread.process
    if thread.tid == process.pid and len(process.threads) > 1:
        # Linux reports the main thread's exit only after all other threads have exited. So pretend
        # that it has exited, and delay the real call until then.
        INT.store(thread, thread.clear_tid_address, 0)
        futexes.wake_joiner(thread)
        yield Wait(is_ready=lambda: len(process.threads) == 1, is_interruptible=False)
    return _exit_now(thread)


@handles("exit_group")
def _exit_now(thread: Thread) -> CallAction:
    thread.resume()  # it raises ThreadEndedError
    return DONE


@handles("getrusage")
def _getrusage(thread: Thread, _who: Int, usage: int) -> HandlerResult:
    Rusage().write(thread, usage)
    return 0


@handles("getpid")
def _getpid(thread: Thread) -> HandlerResult:
    return thread.process.id


@handles("gettid")
def _gettid(thread: Thread) -> HandlerResult:
    return thread.machine.processes.virtual_id(thread.tid)


@handles("set_tid_address")
def _set_tid_address(thread: Thread, address: int) -> HandlerResult:
    thread.clear_tid_address = address
    thread.run()
    return _gettid(thread)
