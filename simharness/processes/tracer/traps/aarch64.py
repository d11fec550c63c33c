"""On arm64, reads of the counter trap. A program learns of the other instructions from the auxiliary vector."""

from contextlib import suppress
from typing import Final

from simharness.processes.tracer.abi import aarch64
from simharness.processes.tracer.abi.aarch64 import INSTRUCTION, SYSCALL, ZERO_REGISTER
from simharness.processes.tracer.abi.auxvec import AT_HWCAP, AT_HWCAP2
from simharness.processes.tracer.abi.c_types import UINT, ULONG
from simharness.processes.tracer.abi.prctl import PR_SET_TSC, PR_TSC_SIGSEGV
from simharness.processes.tracer.ptrace import CALL_STOP
from simharness.processes.tracer.threads import ALL_SIGNALS, Thread
from simharness.processes.tracer.traps.counter import FREQUENCY_HZ, read_counter

REPLACED_FUNCTIONS: Final[dict[tuple[str, str], bytes]] = {}
HIDDEN_CAPABILITIES: Final = {
    AT_HWCAP: aarch64.HWCAP_CPUID,  # the registers that describe the processor would show the features below
    # Random numbers; matrix registers, which a snapshot does not copy; waits until a value of the real counter.
    AT_HWCAP2: aarch64.HWCAP2_RNG | aarch64.HWCAP2_SME | aarch64.HWCAP2_WFXT,
}
"""The bits that are cleared in entries of the auxiliary vector."""


def prepare_tracer() -> None:
    """Do nothing: no trap of arm64 makes a switch between processes slower."""


def after_execve(thread: Thread) -> None:
    """Switch pointer authentication off, which has random keys. Trap the counter again, because `execve` has ended that.

    The dynamic linker reads the counter before its first call. So the first instruction is a system call for a moment.
    """
    with suppress(OSError):  # the processor lacks it
        thread.set_register_set(aarch64.NT_ARM_PAC_ENABLED_KEYS, ULONG.pack(0))
    thread.enter()  # to the end of `execve`
    saved, entry = thread.registers[:], thread.registers[INSTRUCTION]
    mask, code = thread.blocked_signals(), thread.read(entry, len(SYSCALL))
    thread.block_signals(ALL_SIGNALS)
    thread.write(entry, SYSCALL)
    thread.set_next_call(entry, aarch64.CALL_NUMBERS["prctl"], (PR_SET_TSC, PR_TSC_SIGSEGV))
    while thread.resume() != CALL_STOP:
        pass
    result = thread.run()
    assert result == 0, "the tracer has tried this call"
    thread.write(entry, code)
    thread.block_signals(mask)
    thread.registers[:] = saved
    thread.store_registers()


def before_first_call(_thread: Thread) -> None:
    """Do nothing: the only trap is set."""


def emulate(thread: Thread) -> bool:
    """Run the instruction that has raised SIGSEGV, if it is one that traps. Return whether it is."""
    registers = thread.registers
    try:
        code = UINT.read(thread, registers[INSTRUCTION])
    except OSError:
        return False
    operation, target = code & ~ZERO_REGISTER, code & ZERO_REGISTER
    if operation not in {*aarch64.READ_COUNTER, aarch64.READ_FREQUENCY}:
        return False
    value = FREQUENCY_HZ if operation == aarch64.READ_FREQUENCY else read_counter(thread)
    if target != ZERO_REGISTER:
        registers[target] = value
    registers[INSTRUCTION] += len(SYSCALL)
    thread.store_registers()
    return True
