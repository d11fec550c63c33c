"""What a thread has in the kernel and `fork` does not copy: registers, masks, pending signals and its kind of stop."""

import ctypes
from typing import Final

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
from simharness.processes.tracer.calls import signals
from simharness.processes.tracer.ptrace import CALL_STOP, system_call
from simharness.processes.tracer.snapshots.guest_calls import BUFFER, CannotCopyError, call_in, point_at_call
from simharness.processes.tracer.threads import ALL_SIGNALS, Thread, signal_bit

_SETTINGS: Final = {PR_SET_TIMERSLACK: PR_GET_TIMERSLACK, PR_SET_KEEPCAPS: PR_GET_KEEPCAPS}
"""The options of `prctl` that a guest may set for one thread, each with the option that reads it."""


class FrozenThread:
    """The state of one thread. Reading it changes nothing.

    Raises:
        CannotCopyError: If a copy would differ.
    """

    def __init__(self, thread: Thread) -> None:
        self.thread = thread
        self._is_before_call = thread.is_before_call
        self._known_registers: list[int] = thread.registers[:]
        thread.load_registers()
        self._registers: list[int] = thread.registers[:]
        thread.registers[:] = self._known_registers
        self._extended_state = thread.extended_state()
        if not IS_ARM and not can_set_extended_state(self._extended_state[0]):
            raise CannotCopyError(f"{thread.process.name} uses the CPU's matrix registers")
        masks = thread.signal_masks()
        # The two differ while a call such as `ppoll` has put its own mask in place.
        self._mask, self._mask_of_call = thread.blocked_signals(), masks.blocked
        self._own_signals = _pending(thread, masks.own, of_process=False)
        is_main = thread.tid == thread.process.pid
        self._shared_signals = _pending(thread, masks.shared, of_process=True) if is_main else []
        self.name = thread.process.read_file(f"task/{thread.tid}/comm").removesuffix(b"\n")
        head, size = ctypes.c_long(), ctypes.c_long()
        system_call("get_robust_list", thread.tid, ctypes.addressof(head), ctypes.addressof(size))
        self._robust_list = head.value, size.value
        self._stack = SignalStack(sp=0, flags=0, size=0)
        self.settings: dict[int, int] = {}

    def take_over(self) -> None:
        """Make the original ready for `call_in`, and ask it for the rest of its state. It can never go on afterwards."""
        thread = self.thread
        thread.block_signals(ALL_SIGNALS)
        if len(thread.process.threads) > 1:  # `fork` copies these for the main thread
            call_in(thread, "sigaltstack", 0, BUFFER)
            self._stack = SignalStack.read(thread, BUFFER)
            self.settings = {option: call_in(thread, "prctl", reader) for option, reader in _SETTINGS.items()}

    def restore_settings(self, main: "FrozenThread") -> None:
        """Give a new copy the state that only calls of its own can set. It has inherited from the main thread."""
        thread = self.thread
        thread.registers[:] = self._registers
        if thread.clear_tid_address:
            call_in(thread, "set_tid_address", thread.clear_tid_address)
        if self._robust_list[0]:
            call_in(thread, "set_robust_list", *self._robust_list)
        if self is not main and self._stack.size:
            call_in(thread, "sigaltstack", BUFFER, 0, data=bytes(self._stack))
        if self.name != main.name:
            call_in(thread, "prctl", PR_SET_NAME, BUFFER, data=self.name + b"\0")
        for option, value in self.settings.items():
            if value != main.settings[option]:
                call_in(thread, "prctl", option, value)

    def restore_stop(self) -> None:
        """Bring the copy into a stop from which it goes on as the original would have."""
        thread = self.thread
        thread.block_signals(self._mask)
        # This call only puts a mask in place. It has the original's first argument, which arm64 keeps for a restart.
        arguments = self._known_registers[ARGUMENTS[0]], 0, 0, BUFFER, ULONG.size
        point_at_call(thread, "ppoll", *arguments, data=ULONG.pack(self._mask_of_call))
        while thread.resume() != CALL_STOP:
            pass
        if not self._is_before_call:
            # From this stop the kernel restarts an interrupted call or delivers a signal, and then puts the usual mask back.
            thread.registers[:] = self._registers  # arm64 ignores a change of x7 after the call
            thread.attempt(*arguments, name="ppoll")
        thread.registers[:] = self._registers
        thread.store_registers()
        thread.set_extended_state(self._extended_state)
        thread.registers[:] = self._known_registers

    def restore_signals(self) -> None:
        """Queue the pending signals. All threads must be in their last stop, or one of them would take a signal now."""
        for info in self._own_signals:
            signals.queue(self.thread, info.signo, signals.disguised(info), to_process=False)
        for info in self._shared_signals:
            signals.queue(self.thread, info.signo, signals.disguised(info), to_process=True)


def _pending(thread: Thread, mask: int, *, of_process: bool) -> list[SigInfo]:
    infos = thread.pending_signals(of_process=of_process) if mask else []
    if mask != sum(
        sorted({signal_bit(info.signo) for info in infos})
    ):  # Linux drops the details if the user has too many
        raise CannotCopyError(f"{thread.process.name} has a pending signal whose sender is unknown")
    return [signals.translated(thread, info) for info in infos]
