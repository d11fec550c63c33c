"""The life of processes and threads, and their ids."""

import errno
import signal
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
from simharness.processes.tracer.calls import children, futexes, signals
from simharness.processes.tracer.calls.action import DONE, CallAction
from simharness.processes.tracer.calls.handler import HandlerResult, NotSimulatedCallError, handles
from simharness.processes.tracer.ptrace import EXEC_STOP, EXIT_STOP, system_call
from simharness.processes.tracer.threads import INIT_ID, Process, Thread, Wait, Waiting

if TYPE_CHECKING:
    from simharness.processes.tracer.machine import ExecutableMachine

FIRST_ID: Final = 4_200_000
"""Linux has no id above 4,194,304. So an id that a handler forgets to translate finds no real process."""
_NAMESPACES: Final = (
    CLONE_NEWNS | CLONE_NEWCGROUP | CLONE_NEWUTS | CLONE_NEWIPC | CLONE_NEWUSER | CLONE_NEWPID | CLONE_NEWNET
)


class Processes:
    """The processes of one machine."""

    def __init__(self, machine: "ExecutableMachine", first_id: int) -> None:
        self._machine, self._first_id, self._last_id = machine, first_id, first_id
        self.alive: list[Process] = []
        self.ends = 0
        self._virtual: dict[int, int] = {}
        self._threads: dict[int, Thread] = {}
        self.zombies: list[Process] = []
        """The processes that have ended, and that their parents have not waited for."""

    def add(self, tid: int, creator: Thread | None = None, flags: int = 0) -> Thread:
        """Add a new thread, with the flags of the `clone` by which `creator` has made it."""
        self._machine.tracees.wait_for_new(tid)
        self._last_id += 1
        if creator is not None and flags & CLONE_THREAD:
            process = creator.process
        else:
            process = Process(tid, self._last_id, creator.process if creator else None)
            process.start_ns = self._machine.scheduler.now_ns
            self.alive.append(process)
            if creator is not None and flags & CLONE_PARENT:
                process.parent, process.exit_signal = creator.process.parent, creator.process.exit_signal
            elif creator is not None:
                process.exit_signal = flags & CSIGNAL
            if creator is not None and flags & CLONE_VM:
                process.address_space = creator.process.address_space
        if creator is not None and _is_unusual(flags):
            process.has_unusual_sharing = creator.process.has_unusual_sharing = True
        self._virtual[tid] = self._last_id
        thread = self._threads[self._last_id] = Thread(self._machine, process, tid)
        self._machine.scheduler.runnable.append(thread)
        return thread

    def replace_thread(self, thread: Thread, tid: int) -> None:
        """Let a thread stand for a new real one, its copy."""
        self._machine.tracees.wait_for_new(tid)
        self._virtual[tid], thread.tid = self._virtual[thread.tid], tid
        self._machine.tracees.by_tid[tid] = thread

    def virtual_id(self, real: int) -> int:
        """Return the id that guests know for a real one. An id of theirs stays as it is."""
        return self._virtual.get(real, INIT_ID) if 0 < real < FIRST_ID else real

    def thread(self, virtual: int) -> Thread:
        """Return the thread with this id. The id of a process is that of its main thread.

        Raises:
            OSError: ESRCH.
        """
        thread = self._threads.get(virtual)
        if thread is None or thread.has_ended:
            raise failure(errno.ESRCH)
        return thread

    def has_ended(self, virtual: int) -> bool:
        """Tell whether this is the id of a thread that has ended."""
        return self._first_id < virtual <= self._last_id and virtual not in self._threads

    def process(self, virtual: int) -> Process:
        """Return the process with this id, which may be a zombie.

        Raises:
            OSError: ESRCH.
        """
        return next((zombie for zombie in self.zombies if zombie.id == virtual), None) or self.thread(virtual).process

    def members(self, group: int) -> list[Process]:
        """Return the processes of a group, zombies included."""
        return [process for process in (*self.alive, *self.zombies) if process.group == group]

    def take_main_id(self, thread: Thread) -> None:
        """Give the only thread of a process the id of the process, after `execve`."""
        self._threads = {virtual: other for virtual, other in self._threads.items() if other is not thread}
        self._threads[self._virtual[thread.tid]] = thread

    def reap(self, process: Process) -> None:
        """Wait for the end of a process that is dying. Nothing else may run meanwhile, because it ends in real time."""
        while process.threads:
            self._machine.tracees.next_stop()

    def kill_all(self) -> None:
        """Kill all processes."""
        dying = list(self.alive)
        for process in dying:
            process.parent, process.parent_death_signal, process.is_killed = None, 0, True
            system_call("pidfd_send_signal", process.pidfd, signal.SIGKILL)
        for process in dying:
            self.reap(process)

    def forget_all(self) -> None:
        """Drop all processes, and leave the real ones as they are. They are parked, and belong to another tracer."""
        for process in self.alive:
            for thread in process.threads:
                self._machine.scheduler.end_wait(thread)
                if thread.call is not None:
                    thread.call.close()
            process.close()
        self.alive.clear()

    def thread_ended(self, thread: Thread, status: int) -> None:
        """Remove a thread, and with the last one its process."""
        process, scheduler = thread.process, self._machine.scheduler
        scheduler.end_wait(thread)
        if thread.call is not None and thread is not scheduler.running:
            thread.call.close()
        process.threads.remove(thread)
        self._threads.pop(self._virtual[thread.tid], None)
        if not process.threads:
            self._process_ended(process, status)
        elif thread.call_name == "exit" and thread.clear_tid_address:
            futexes.wake_joiner(thread)

    def _process_ended(self, process: Process, status: int) -> None:
        self.alive.remove(process)
        self.ends += 1
        self._machine.scheduler.calls += 1  # its locks are free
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


def _is_unusual(flags: int) -> bool:
    """Tell whether `clone` makes neither a plain thread nor a plain process. `vfork` shares memory only for a moment."""
    shared = flags & (CLONE_FILES | CLONE_FS | (0 if flags & CLONE_VFORK else CLONE_VM))
    return shared != (CLONE_FILES | CLONE_FS | CLONE_VM if flags & CLONE_THREAD else 0)


def release_vfork_parent(process: Process) -> None:
    """Resume the thread that has created this process with `vfork`."""
    parent, process.vfork_parent = process.vfork_parent, None
    if parent is not None and not parent.has_ended:
        parent.machine.scheduler.wake(parent)


def clone_into(thread: Thread, machine: "ExecutableMachine", flags: int) -> Thread | None:
    """Run the `clone` or `fork` before which a thread has stopped, up to where the child exists. None if the call has failed."""
    parent_word, child_word = thread.registers[CLONE_PARENT_TID], thread.registers[CLONE_CHILD_TID]
    saved: list[int] = thread.registers[:]
    stack = thread.arguments[1] if thread.call_name == "clone" else 0
    # The tracer becomes the real parent: see `children.py`.
    has_failed = thread.enter(flags | CLONE_PARENT, stack, name="clone") == EXIT_STOP
    _restore_arguments(thread, saved)
    if has_failed:
        return None
    child = machine.processes.add(thread.event_message(), thread, flags)
    child.load_registers()
    _restore_arguments(child, saved)
    virtual = machine.processes.virtual_id(child.tid)
    if flags & CLONE_PARENT_SETTID:
        INT.store(thread, parent_word, virtual)
    if flags & CLONE_CHILD_SETTID:
        INT.store(child, child_word, virtual)
    if flags & CLONE_CHILD_CLEARTID:
        child.clear_tid_address = child_word
    return child


def _restore_arguments(thread: Thread, saved: list[int]) -> None:
    """The guest relies on a call to keep these registers. `vfork` even has its return address in one."""
    for index in ARGUMENTS:
        thread.registers[index] = saved[index]
    thread.store_registers()


def fork_template(thread: Thread, machine: "ExecutableMachine") -> Thread:
    """Run the `clone` before which a template has stopped, and return the child, which belongs to this machine."""
    child = clone_into(thread, machine, thread.arguments[0] | CLONE_PARENT)
    if child is None:
        raise failure(-thread.registers[RESULT])
    child.process.group = child.process.session = INIT_ID  # those of the template are ids of another machine
    thread.enter()
    return child


@handles("clone", "fork", "vfork")
def _clone(thread: Thread, flags: int) -> Waiting[int | CallAction]:
    flags = {"fork": signal.SIGCHLD, "vfork": CLONE_VM | CLONE_VFORK | signal.SIGCHLD}.get(thread.call_name, flags)
    if flags & _NAMESPACES:
        raise failure(errno.EPERM)
    if flags & (CLONE_PIDFD | CLONE_UNTRACED):
        raise NotSimulatedCallError("clone with CLONE_PIDFD or CLONE_UNTRACED", errno.EINVAL)
    if thread is thread.machine.ready_template:
        yield Wait(is_interruptible=False)
    child = clone_into(thread, thread.machine, flags)
    if child is None:
        return DONE
    virtual = thread.machine.processes.virtual_id(child.tid)
    if flags & CLONE_VFORK:
        child.process.vfork_parent = thread
        yield Wait(is_interruptible=False)
    thread.enter()
    return virtual


def execute(thread: Thread, name: str, arguments: list[int]) -> None:
    """Run `execve` with these arguments. `name` is that of the new program."""
    saved: list[int] = thread.registers[:]
    if thread.enter(*arguments) != EXEC_STOP:
        result = thread.registers[RESULT]
        thread.registers[:] = saved
        thread.finish(result)
        return
    process = thread.process
    while len(process.threads) > 1:
        thread.tracees.next_stop()
    process.replace_program(name)
    thread.machine.processes.take_main_id(thread)
    thread.clear_tid_address = 0
    instructions.after_execve(thread)
    release_vfork_parent(process)


@handles("exit")
def _exit(thread: Thread) -> Waiting[CallAction]:
    process = thread.process
    if thread.tid == process.pid and len(process.threads) > 1:
        # Linux would report the end of the main thread only after the others, so it stays.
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
