"""Signals. They are real, so the tracer only translates ids, and wakes the threads that can take one."""

import ctypes
import errno
import os
import signal
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.c_types import Int
from simharness.processes.tracer.abi.siginfo import SI_KERNEL, SI_QUEUE, SI_TKILL, SI_USER, SigInfo
from simharness.processes.tracer.abi.signalfd import SignalfdSigInfo
from simharness.processes.tracer.calls.action import RESTART, RUN
from simharness.processes.tracer.calls.handler import HandlerResult, NotSimulatedCallError, handles
from simharness.processes.tracer.calls.identity import USER_ID
from simharness.processes.tracer.ptrace import ThreadEndedError, system_call
from simharness.processes.tracer.threads import INIT_ID, Blocking, Process, Thread, Wait, Waiting, Woken, signal_bit

_STOPS: Final = (signal.SIGSTOP, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)
_FROM_PROCESS: Final = (SI_USER, SI_QUEUE, SI_TKILL)
"""The codes of signals that name their sender."""
_ALL_PROCESSES: Final = -1
_DISGUISE: Final = -1_000
"""Linux lets one process send another only negative codes. So the tracer adds this, and subtracts it before a guest looks."""


def send(thread: Thread, number: int, info: bytes = b"", *, to_process: bool = True) -> None:
    """Send a signal from the machine's kernel to the process of a thread, or to that thread. `info` is a `siginfo_t`."""
    queue(thread, number, info, to_process=to_process)
    notify(thread.process, number)


def queue(thread: Thread, number: int, info: bytes, *, to_process: bool) -> None:
    """Make a signal pending as `send` does, but wake no thread."""
    thread.process.is_killed |= number == signal.SIGKILL
    buffer = ctypes.create_string_buffer(info)
    pid = thread.process.pid  # the id stays its own until the tracer reaps it
    if to_process:
        system_call("rt_sigqueueinfo" if info else "kill", pid, number, ctypes.addressof(buffer))
    else:
        system_call("rt_tgsigqueueinfo" if info else "tgkill", pid, thread.tid, number, ctypes.addressof(buffer))


def notify(process: Process, number: int = 0) -> None:
    """Act on a signal that a process may have got. Linux wakes no stopped thread for it, except for SIGKILL."""
    if not process.threads:
        return
    machine = process.threads[0].machine
    if number == signal.SIGKILL:
        machine.processes.reap(process)
        return
    process.may_have_signal = True
    taken = 0
    for thread in process.threads:  # as on Linux, the main thread is preferred
        wait, masks = thread.wait, thread.signal_masks()
        if wait is not None and not wait.is_interruptible:
            continue
        pending = masks.own | masks.shared & ~taken
        taken |= pending & ~masks.blocked
        if wait is not None and pending:
            # A poll by the tracer would erase the event of a signalfd, so the guest has to look first.
            reads_signals = thread.call_name == "rt_sigtimedwait" or (process.has_signalfd and wait.descriptors)
            if pending & masks.interrupting or reads_signals:
                machine.scheduler.wake(thread, Woken.SIGNAL)


def deliver(thread: Thread, number: int) -> None:
    """Let a thread that has stopped for a signal receive it."""
    if number in _STOPS or thread.restart is not None:
        masks, bit = thread.signal_masks(), signal_bit(number)
        if masks.caught & bit:
            thread.restart = None  # its call fails with EINTR
        elif number in _STOPS and not masks.ignored & bit:
            thread.machine.report_not_simulated(thread, f"signal {signal.Signals(number).name}")
            return
    thread.set_signal_info(translated(thread, thread.signal_info()))
    thread.signal = number


def disguised(info: SigInfo) -> bytes:
    """Return what `send` needs for a guest to receive this `siginfo_t`, whatever its code is."""
    copy = SigInfo.unpack(bytes(info))
    if copy.code >= 0 or copy.code == SI_TKILL:
        copy.code += _DISGUISE
    return bytes(copy)


def _check_sender(thread: Thread, info: SigInfo | SignalfdSigInfo) -> None:
    """Notice a `kill` by a process that is neither the tracer nor a guest."""
    is_stranger = info.pid not in {INIT_ID, os.getpid()} and thread.machine.processes.virtual_id(info.pid) == INIT_ID
    if info.code == SI_USER and is_stranger and info.signo != signal.SIGCONT:
        thread.note_outside_signal(info.signo)


def translated(thread: Thread, info: SigInfo) -> SigInfo:
    """Give a `siginfo_t` its true code, and the ids of the machine."""
    _check_sender(thread, info)
    if info.code <= _DISGUISE + SI_KERNEL:
        info.code -= _DISGUISE
    if info.code in _FROM_PROCESS:
        info.pid, info.uid = thread.machine.processes.virtual_id(info.pid), USER_ID
    return info


def translate_read_info(thread: Thread, address: int) -> None:
    """Translate a signal that a guest has read from a signalfd."""
    info = SignalfdSigInfo.read(thread, address)
    _check_sender(thread, info)
    if info.code <= _DISGUISE + SI_KERNEL:
        # Linux has taken it for a queued signal, whose value lies where the status of a child does.
        info.code, info.status, info.int, info.ptr = info.code - _DISGUISE, info.int, 0, 0
    info.pid, info.uid = thread.machine.processes.virtual_id(info.pid), USER_ID
    info.write(thread, address)


def translate_stored_info(thread: Thread, address: int) -> None:
    """Translate a `siginfo_t` that the kernel has stored in the guest, unless the pointer is null."""
    if address:
        translated(thread, SigInfo.read(thread, address)).write(thread, address)


@handles("kill", "rt_sigqueueinfo")
def _kill(thread: Thread, pid: Int, number: Int) -> HandlerResult:
    """Only a process that the tracer has not reaped can be a target: the real id of any other may belong to a stranger."""
    processes = thread.machine.processes
    if pid == _ALL_PROCESSES:
        raise NotSimulatedCallError("a signal to all processes", errno.EPERM)
    if pid == INIT_ID:
        raise failure(errno.EPERM)
    if pid <= 0 and thread.call_name != "kill":
        raise failure(errno.ESRCH)
    members = [processes.process(pid)] if pid > 0 else processes.members(-pid or thread.process.group)
    if not members:
        raise failure(errno.ESRCH)
    # The sender comes last: with a signal pending it could make no further call.
    targets = sorted([process for process in members if process.threads], key=lambda process: process is thread.process)
    if number != signal.SIGKILL:
        for process in targets[:-1]:
            thread.inject("kill", process.pid, number)
    return _signal(thread, targets, number, targets[-1].pid) if targets else 0


@handles("tgkill", "rt_tgsigqueueinfo")
def _tgkill(thread: Thread, pid: Int, tid: Int, number: Int) -> HandlerResult:
    target = thread.machine.processes.thread(tid)
    if thread.machine.processes.virtual_id(target.process.pid) != pid:
        raise failure(errno.ESRCH)
    return _signal(thread, [target.process], number, target.process.pid, target.tid)


@handles("tkill")
def _tkill(thread: Thread, tid: Int, number: Int) -> HandlerResult:
    target = thread.machine.processes.thread(tid)
    return _signal(thread, [target.process], number, target.tid)


def _signal(thread: Thread, targets: list[Process], number: int, *ids: int) -> Waiting[int]:
    if number == signal.SIGKILL:
        # One after the other, the sender last. If the kernel killed them all, they would end in any order.
        for process in targets:
            if process.threads:
                send(process.threads[0], number)
        if thread.has_ended:
            raise ThreadEndedError
        return 0
    result = thread.run(*ids)
    if not result and number:
        for process in targets:
            notify(process, number)
        if any(other.woken is Woken.SIGNAL for other in thread.process.threads):  # else the sender would take it
            yield Wait(thread.machine.scheduler.now_ns, is_interruptible=False)
    return result


@handles("signalfd", "signalfd4")
def _signalfd(thread: Thread) -> HandlerResult:
    thread.process.has_signalfd = True
    return RUN


@handles("pause", "rt_sigsuspend")
def pause(thread: Thread) -> Blocking:
    """Wait for a signal."""
    thread.process.may_have_signal = True  # the kernel sends SIGPIPE by itself, and it may be pending
    return thread.block(())


@handles("rt_sigtimedwait")
def _sigtimedwait(thread: Thread, _signals: int, info: int, timeout: int) -> Blocking:
    result = yield from thread.block((), thread.deadline_after(thread.read_time(timeout) if timeout else None))
    if result is not RESTART and result > 0:
        translate_stored_info(thread, info)
    return result
