"""Save and restore the kernel's per-thread state for a snapshot.

That state includes the registers, the signal mask, pending signals, and whether the thread has
stopped before a system call. `FrozenProcess` creates blank threads in each copy of a process, and
uses this module to make them continue exactly as the originals would have.
"""

import ctypes
from typing import Final

from simharness.processes.tracer import signals
from simharness.processes.tracer.abi.c_types import ULONG
from simharness.processes.tracer.abi.native import ARGUMENTS, IS_ARM
from simharness.processes.tracer.abi.prctl import (
    PR_GET_KEEPCAPS,
    PR_GET_TIMERSLACK,
    PR_SET_KEEPCAPS,
    PR_SET_NAME,
    PR_SET_TIMERSLACK,
)
from simharness.processes.tracer.abi.siginfo import SigInfo, SignalStack
from simharness.processes.tracer.abi.x86_64 import can_set_extended_state
from simharness.processes.tracer.calls.signals import translated
from simharness.processes.tracer.machine import Machine
from simharness.processes.tracer.ptrace import CALL_STOP, system_call
from simharness.processes.tracer.snapshots.guest_calls import BUFFER, CannotCopyError, call_in, point_at_call
from simharness.processes.tracer.threads import ALL_SIGNALS, Thread, signal_bit

_SETTINGS: Final = {PR_SET_TIMERSLACK: PR_GET_TIMERSLACK, PR_SET_KEEPCAPS: PR_GET_KEEPCAPS}
"""Maps each `prctl` option that sets a per-thread value to the option that reads it."""


class FrozenThread:
    """The saved state of one thread.

    The constructor only reads, and `take_over` saves the rest. Once `thread` refers to a copy, call
    `restore_settings`, `restore_stop` and `restore_signals`, in that order.

    Raises:
        CannotCopyError: If the thread cannot be copied exactly.
    """

    def __init__(self, machine: Machine, thread: Thread) -> None:
        self.thread = thread
        self._is_before_call = thread.is_before_call
        # `thread.registers` is the tracer's cache and may differ from the kernel's values. Save
        # both.
        self._cached_registers: list[int] = thread.registers[:]
        thread.load_registers()
        self._kernel_registers: list[int] = thread.registers[:]
        thread.registers[:] = self._cached_registers
        self._extended_state = thread.extended_state()
        if not IS_ARM and not can_set_extended_state(self._extended_state[0]):
            raise CannotCopyError(f"{thread.process.name} uses the CPU's matrix registers")

        masks = thread.signal_masks()
        # The two masks differ while a call such as `ppoll` has installed a temporary mask.
        self._mask = thread.blocked_signals()
        self._temporary_mask = masks.blocked
        self._thread_signals = _read_pending_signals(machine, thread, masks.own, of_process=False)
        is_main = thread.tid == thread.process.pid
        self._process_signals = _read_pending_signals(machine, thread, masks.shared, of_process=True) if is_main else []

        self.name = thread.process.read_file(f"task/{thread.tid}/comm").removesuffix(b"\n")
        head = ctypes.c_long()
        size = ctypes.c_long()
        system_call("get_robust_list", thread.tid, ctypes.addressof(head), ctypes.addressof(size))
        self._robust_list_head = head.value
        self._robust_list_size = size.value

        # `take_over` fills these in, because only the thread itself can query them.
        self._signal_stack = SignalStack(sp=0, flags=0, size=0)
        self.settings: dict[int, int] = {}

    def take_over(self) -> None:
        """Prepare the original for `call_in`, and query its settings. It cannot be resumed afterwards."""
        thread = self.thread
        thread.block_signals(ALL_SIGNALS)
        if len(thread.process.threads) > 1:  # `fork` copies these for the main thread
            call_in(thread, "sigaltstack", 0, BUFFER)
            self._signal_stack = SignalStack.read(thread, BUFFER)
            self.settings = {option: call_in(thread, "prctl", reader) for option, reader in _SETTINGS.items()}

    def restore_settings(self, main: "FrozenThread") -> None:
        """Restore what only the thread itself can set. The copy has inherited the settings of `main`."""
        thread = self.thread
        thread.registers[:] = self._kernel_registers
        if thread.clear_tid_address:
            call_in(thread, "set_tid_address", thread.clear_tid_address)
        if self._robust_list_head:
            call_in(thread, "set_robust_list", self._robust_list_head, self._robust_list_size)
        if self is not main and self._signal_stack.size:
            call_in(thread, "sigaltstack", BUFFER, 0, data=bytes(self._signal_stack))
        if self.name != main.name:
            call_in(thread, "prctl", PR_SET_NAME, BUFFER, data=self.name + b"\0")
        for option, value in self.settings.items():
            if value != main.settings[option]:
                call_in(thread, "prctl", option, value)

    def restore_stop(self) -> None:
        """Put the copy into a ptrace stop from which it resumes as the original would have.

        A dummy `ppoll` without descriptors provides the stop: before the call if the original had
        stopped before a call, and otherwise after the call was interrupted.
        """
        thread = self.thread
        thread.block_signals(self._mask)
        # `ppoll` also installs the temporary mask. It gets the original's first argument, because
        # arm64 remembers that value for restarting a call.
        arguments = self._cached_registers[ARGUMENTS[0]], 0, 0, BUFFER, ULONG.size
        point_at_call(thread, "ppoll", *arguments, data=ULONG.pack(self._temporary_mask))
        while thread.resume() != CALL_STOP:
            pass
        if not self._is_before_call:
            # From here the kernel restarts an interrupted call or delivers a signal, and then
            # restores the normal mask.
            thread.registers[:] = self._kernel_registers  # arm64 ignores a change of x7 after the call
            thread.attempt(*arguments, name="ppoll")
        thread.registers[:] = self._kernel_registers
        thread.store_registers()
        thread.set_extended_state(self._extended_state)
        thread.registers[:] = self._cached_registers

    def restore_signals(self) -> None:
        """Queue the pending signals.

        Every thread must have finished `restore_stop`, or it could consume a signal too early.
        """
        for info in self._thread_signals:
            signals.queue(self.thread, info.signo, signals.disguised(info), to_process=False)
        for info in self._process_signals:
            signals.queue(self.thread, info.signo, signals.disguised(info), to_process=True)


def _read_pending_signals(machine: Machine, thread: Thread, mask: int, *, of_process: bool) -> list[SigInfo]:
    """Return the details of the signals in `mask`, as the program would receive them."""
    infos = thread.pending_signals(of_process=of_process) if mask else []
    described_mask = 0
    for info in infos:
        described_mask |= signal_bit(info.signo)
    # Linux drops a signal's details when the user has too many signals queued.
    if described_mask != mask:
        raise CannotCopyError(f"{thread.process.name} has a pending signal whose sender is unknown")
    return [translated(machine, thread, info) for info in infos]
