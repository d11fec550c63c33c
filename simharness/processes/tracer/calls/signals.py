"""Deliver signals to traced programs (*guests*), and handle the calls related to them.

The kernel queues the signals and runs their handlers. The tracer translates between real process ids
and the virtual ids that guests see, and undoes the disguise of the signals that it has sent itself.
"""

import errno
import os
import signal
from typing import Final

from simharness.processes.net.errors import failure
from simharness.processes.tracer.abi.c_types import Int
from simharness.processes.tracer.abi.siginfo import SI_KERNEL, SI_QUEUE, SI_TKILL, SI_USER, SigInfo
from simharness.processes.tracer.abi.signalfd import SignalfdSigInfo
from simharness.processes.tracer.call_results import RESTART, RUN, NotSimulatedCallError
from simharness.processes.tracer.calls.handler import handles
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.ptrace import ThreadEndedError
from simharness.processes.tracer.signals import DISGUISE_OFFSET, notify, send
from simharness.processes.tracer.threads import (
    INIT_ID,
    USER_ID,
    Blocking,
    HandlerResult,
    Process,
    Thread,
    Wait,
    Waiting,
    Woken,
    signal_bit,
)

_STOP_SIGNALS: Final = (signal.SIGSTOP, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)
_CODES_WITH_SENDER: Final = (SI_USER, SI_QUEUE, SI_TKILL)
_ALL_PROCESSES: Final = -1
_MAX_DISGUISED_CODE: Final = DISGUISE_OFFSET + SI_KERNEL


def deliver(machine: Machine, thread: Thread, number: int) -> None:
    """Pass on the signal that a thread has stopped for, unless it would suspend the process."""
    if number in _STOP_SIGNALS or thread.restart is not None:
        masks = thread.signal_masks()
        bit = signal_bit(number)
        if masks.caught & bit:
            # A handler will run, so the interrupted call does not continue with its old deadline.
            thread.restart = None
        elif number in _STOP_SIGNALS and not masks.ignored & bit:
            machine.output.report_not_simulated(thread, f"signal {signal.Signals(number).name}")
            return
    thread.set_signal_info(translated(machine, thread, thread.signal_info()))
    thread.signal = number


def _check_sender(machine: Machine, thread: Thread, info: SigInfo | SignalfdSigInfo) -> None:
    """Report a signal that was sent with `kill` from outside the simulation."""
    is_outsider = info.pid not in {INIT_ID, os.getpid()} and machine.processes.virtual_id(info.pid) == INIT_ID
    if info.code == SI_USER and is_outsider and info.signo != signal.SIGCONT:
        thread.note_outside_signal(info.signo)


def translated(machine: Machine, thread: Thread, info: SigInfo) -> SigInfo:
    """Undo the disguise of `info` and make its ids virtual, in place. Return `info`."""
    _check_sender(machine, thread, info)
    if info.code <= _MAX_DISGUISED_CODE:
        info.code -= DISGUISE_OFFSET
    if info.code in _CODES_WITH_SENDER:
        info.pid = machine.processes.virtual_id(info.pid)
        info.uid = USER_ID
    return info


def translate_read_info(machine: Machine, thread: Thread, address: int) -> None:
    """Translate a signal that a guest has read from a signalfd."""
    info = SignalfdSigInfo.read(thread, address)
    _check_sender(machine, thread, info)
    if info.code <= _MAX_DISGUISED_CODE:
        info.code -= DISGUISE_OFFSET
        # Linux decoded this as a queued signal, whose value overlaps a child's exit status.
        info.status = info.int
        info.int = 0
        info.ptr = 0
    info.pid = machine.processes.virtual_id(info.pid)
    info.uid = USER_ID
    info.write(thread, address)


def translate_stored_info(machine: Machine, thread: Thread, address: int) -> None:
    """Translate a `siginfo_t` that the kernel has stored in the guest, unless the pointer is null."""
    if address:
        translated(machine, thread, SigInfo.read(thread, address)).write(thread, address)


@handles("kill", "rt_sigqueueinfo")
def _kill(machine: Machine, thread: Thread, pid: Int, number: Int) -> HandlerResult:
    """Signal a process or a process group."""
    processes = machine.processes
    if pid == _ALL_PROCESSES:
        raise NotSimulatedCallError("a signal to all processes", errno.EPERM)
    if pid == INIT_ID:
        raise failure(errno.EPERM)
    if pid <= 0 and thread.call_name != "kill":
        raise failure(errno.ESRCH)
    if pid > 0:
        members = [processes.process(pid)]
    elif pid == 0:
        members = processes.members(thread.process.group)
    else:
        members = processes.members(-pid)
    if not members:
        raise failure(errno.ESRCH)
    # Skip zombies: they are already reaped, so their real pids may have been reused.
    targets = [process for process in members if process.threads]
    if not targets:
        return 0
    # The sender comes last, because we cannot inject calls once it has a signal pending.
    targets.sort(key=lambda process: process is thread.process)
    if number != signal.SIGKILL:
        for process in targets[:-1]:
            thread.inject("kill", process.pid, number)
    return _send_from_guest(thread, targets, number, targets[-1].pid)


@handles("tgkill", "rt_tgsigqueueinfo")
def _tgkill(machine: Machine, thread: Thread, pid: Int, tid: Int, number: Int) -> HandlerResult:
    target = machine.processes.thread(tid)
    if target.process.id != pid:
        raise failure(errno.ESRCH)
    return _send_from_guest(thread, [target.process], number, target.process.pid, target.tid)


@handles("tkill")
def _tkill(machine: Machine, thread: Thread, tid: Int, number: Int) -> HandlerResult:
    target = machine.processes.thread(tid)
    return _send_from_guest(thread, [target.process], number, target.tid)


def _send_from_guest(thread: Thread, targets: list[Process], number: int, *real_ids: int) -> Waiting[int]:
    """Run the guest's call with `real_ids` as its first arguments, then wake the targets."""
    if number > 0 and thread.process in targets:
        thread.process.own_signals |= signal_bit(number) & ~thread.process.received_signals
    if number == signal.SIGKILL:
        # Kill the targets one at a time, so that they exit in a deterministic order.
        for process in targets:
            if process.threads:
                send(process.threads[0], number)
        if thread.has_ended:
            raise ThreadEndedError
        return 0
    result = thread.run(*real_ids)
    if not result and number:
        for process in targets:
            notify(process, number)
        # Let a woken sibling thread run first, or the sender would take the signal itself.
        if any(other.woken is Woken.SIGNAL for other in thread.process.threads):
            yield Wait(thread.scheduler.now_ns, is_interruptible=False)
    return result


@handles("signalfd", "signalfd4")
def _signalfd(_machine: Machine, thread: Thread) -> HandlerResult:
    thread.process.has_signalfd = True
    return RUN


@handles("pause", "rt_sigsuspend")
def pause(_machine: Machine, thread: Thread) -> Blocking:
    """Wait for a signal."""
    thread.process.may_have_signal = True  # the kernel sends SIGPIPE by itself, and it may be pending
    return thread.block(())


@handles("rt_sigtimedwait")
def _sigtimedwait(machine: Machine, thread: Thread, signals: int, info: int, timeout_at: int) -> Blocking:
    timeout_ns = thread.read_time(timeout_at) if timeout_at else None
    # Unlike `poll`, this call starts its timer even if it is about to give up. That timer could expire in real time,
    # so the kernel gets a null pointer, which means no timeout. A timeout of zero starts no timer.
    kernel_timeout_at = timeout_at if timeout_ns == 0 else 0
    result = yield from thread.block((), thread.deadline_after(timeout_ns), signals, info, kernel_timeout_at)
    if result is not RESTART and result > 0:
        translate_stored_info(machine, thread, info)
    return result
