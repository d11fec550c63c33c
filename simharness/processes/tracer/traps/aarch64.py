"""Keep arm64 programs from reading real time or randomness through CPU instructions.

Reading the counter is made to raise SIGSEGV, and `emulate` supplies virtual time. Other
nondeterministic features are hidden from the auxiliary vector, where programs look for them. The
package docstring says when each function is called.
"""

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
    # The CPU's ID registers would reveal the features that are hidden below.
    AT_HWCAP: aarch64.HWCAP_CPUID,
    # RNG gives random numbers, SME has registers that snapshots do not copy, and WFXT waits on the
    # real counter.
    AT_HWCAP2: aarch64.HWCAP2_RNG | aarch64.HWCAP2_SME | aarch64.HWCAP2_WFXT,
}
"""The bits that are cleared in entries of the auxiliary vector."""
_TARGET_REGISTER_BITS: Final = 0b11111


def prepare_tracer() -> None:
    """Do nothing. Unlike on x86-64, the traps do not slow down context switches."""


def after_execve(thread: Thread) -> None:
    """Disable pointer authentication, whose keys are random, and trap the counter again.

    `execve` resets the trap, and the dynamic linker reads the counter before its first system call.
    So we temporarily patch a system call over the program's first instruction to run `prctl`.
    """
    with suppress(OSError):  # not every CPU has pointer authentication
        thread.set_register_set(aarch64.NT_ARM_PAC_ENABLED_KEYS, ULONG.pack(0))
    thread.enter()  # to the end of `execve`

    saved_registers = thread.registers[:]
    entry_point = thread.registers[INSTRUCTION]
    saved_mask = thread.blocked_signals()
    saved_code = thread.read(entry_point, len(SYSCALL))
    thread.block_signals(ALL_SIGNALS)
    thread.write(entry_point, SYSCALL)
    thread.set_next_call(entry_point, aarch64.CALL_NUMBERS["prctl"], (PR_SET_TSC, PR_TSC_SIGSEGV))
    while thread.resume() != CALL_STOP:
        pass
    result = thread.run()
    assert result == 0, "the tracer has tried this call"

    thread.write(entry_point, saved_code)
    thread.block_signals(saved_mask)
    thread.registers[:] = saved_registers
    thread.store_registers()


def before_first_call(_thread: Thread) -> None:
    """Do nothing, because `after_execve` has already set the only trap."""


def emulate(thread: Thread) -> bool:
    """Emulate the instruction that raised SIGSEGV. Return False if the fault was not one of our traps."""
    registers = thread.registers
    try:
        code = UINT.read(thread, registers[INSTRUCTION])
    except OSError:
        return False
    operation = code & ~_TARGET_REGISTER_BITS
    target = code & _TARGET_REGISTER_BITS
    if operation not in {*aarch64.READ_COUNTER, aarch64.READ_FREQUENCY}:
        return False
    value = FREQUENCY_HZ if operation == aarch64.READ_FREQUENCY else read_counter(thread)
    if target != ZERO_REGISTER:
        registers[target] = value
    registers[INSTRUCTION] += len(SYSCALL)  # all instructions have the same length
    thread.store_registers()
    return True
