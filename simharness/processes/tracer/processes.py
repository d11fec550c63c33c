"""The process table of a machine.

Every thread has two ids. The *real* id (`Thread.tid`, `Process.pid`) comes from the kernel and
differs between runs. Traced programs (*guests*) see only the *virtual* id, which is assigned in
order of creation. `Processes` translates between them.
"""

import errno
import os
import signal
from collections.abc import Callable
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer import futexes, signals
from simharness.processes.tracer.abi.sched import (
    CLONE_FILES,
    CLONE_FS,
    CLONE_PARENT,
    CLONE_THREAD,
    CLONE_VFORK,
    CLONE_VM,
    CSIGNAL,
)
from simharness.processes.tracer.abi.siginfo import SigInfo
from simharness.processes.tracer.ptrace import Tracees, system_call
from simharness.processes.tracer.threads import INIT_ID, USER_ID, Process, Scheduler, Thread, signal_bit

FIRST_ID: Final = 4_200_000
"""Above Linux's maximum pid of 4,194,304, so an untranslated id can never hit a real process."""


class Processes:
    """The process table of one machine.

    `add` registers each new thread, and `_thread_ended` removes it. A process is in `alive` as long
    as it has a thread, and may then stay in `zombies`. Virtual ids are never reused.
    `on_end` gets each process that has left `alive`, with its `wait` status.
    """

    def __init__(
        self,
        peer: str,
        tracees: Tracees,
        scheduler: Scheduler,
        queues: futexes.Queues,
        first_id: int,
        on_end: Callable[[Process, int], None],
    ) -> None:
        self._peer = peer
        self._tracees = tracees
        self._scheduler = scheduler
        self._futexes = queues
        self._on_end = on_end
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
        self._tracees.wait_for_new(tid)
        self._last_id += 1
        if creator is not None and flags & CLONE_THREAD:
            process = creator.process
        else:
            process = self._create_process(tid, creator, flags)
            self.alive.append(process)
        if creator is not None and _has_unusual_sharing(flags):
            process.has_unusual_sharing = creator.process.has_unusual_sharing = True
        self._virtual_ids[tid] = self._last_id
        thread = self._threads[self._last_id] = Thread(self._tracees, self._scheduler, process, tid, self._thread_ended)
        self._scheduler.runnable.append(thread)
        return thread

    def _create_process(self, pid: int, creator: Thread | None, flags: int) -> Process:
        process = Process(pid, self._last_id, creator.process if creator else None, self._peer)
        process.start_ns = self._scheduler.now_ns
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
        self._tracees.wait_for_new(tid)
        self._virtual_ids[tid] = self._virtual_ids[thread.tid]
        thread.tid = tid
        self._tracees.by_tid[tid] = thread

    def replace_process(self, thread: Thread, pid: int) -> Thread:
        """Kill the real process of a lone thread, and let the new process `pid` take its place. Return the thread."""
        tracees = self._tracees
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

    def kill_all(self) -> None:
        """Kill all processes, without letting them notice each other's deaths."""
        dying = list(self.alive)
        for process in dying:
            process.parent = None
            process.parent_death_signal = 0
            process.is_killed = True
            system_call("pidfd_send_signal", process.pidfd, signal.SIGKILL)
        for process in dying:
            process.reap()

    def forget_all(self) -> None:
        """Drop all processes without killing them. They are parked, and belong to another tracer."""
        for process in self.alive:
            for thread in process.threads:
                self._scheduler.end_wait(thread)
                if thread.call is not None:
                    thread.call.close()
            process.close()
        self.alive.clear()

    def _thread_ended(self, thread: Thread, status: int) -> None:
        """Remove a thread that has exited, and its process if no other thread remains."""
        process = thread.process
        scheduler = self._scheduler
        scheduler.end_wait(thread)
        if thread.call is not None and thread is not scheduler.running:
            thread.call.close()
        process.threads.remove(thread)
        self._threads.pop(self._virtual_ids[thread.tid], None)
        if not process.threads:
            self._process_ended(process, status)
        elif thread.call_name == "exit" and thread.clear_tid_address:
            futexes.wake_joiner(self._futexes, thread)

    def _process_ended(self, process: Process, status: int) -> None:
        self.alive.remove(process)
        self.ends += 1
        # The process's file locks are now free. Counting a call makes `Thread.retry` try again.
        self._scheduler.calls += 1
        process.close()
        process.status = status
        self.zombies = [zombie for zombie in self.zombies if zombie.parent is not process]
        release_vfork_parent(process)
        self._on_end(process, status)
        for child in [child for child in self.alive if child.parent is process]:
            child.parent = None
            if child.parent_death_signal and child.threads:
                signals.send(child.threads[0], child.parent_death_signal)
        if _tell_parent(process):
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
        parent.scheduler.wake(parent)


def _tell_parent(child: Process) -> bool:
    """Signal the parent that `child` has exited. Return whether the child becomes a zombie.

    As on Linux, it does not if the parent ignores SIGCHLD or has set SA_NOCLDWAIT.
    """
    parent = child.parent
    if parent is None:
        return False
    sends_sigchld = child.exit_signal == signal.SIGCHLD
    if sends_sigchld and parent.threads[0].signal_masks().ignored & signal_bit(signal.SIGCHLD):
        return False
    if 0 < child.exit_signal < signal.NSIG:
        signals.send(parent.threads[0], child.exit_signal, signals.disguised(exit_info(child, child.exit_signal)))
    return not (sends_sigchld and parent.declines_zombies)


def exit_info(child: Process, signal_number: int) -> SigInfo:
    """Return the `siginfo_t` that describes the end of a child."""
    status = child.status
    assert status is not None
    if os.WIFEXITED(status):
        code = os.CLD_EXITED
        value = os.WEXITSTATUS(status)
    else:
        code = os.CLD_DUMPED if os.WCOREDUMP(status) else os.CLD_KILLED
        value = os.WTERMSIG(status)
    return SigInfo(signo=signal_number, errno=0, code=code, pid=child.id, uid=USER_ID, status=value, utime=0, stime=0)
