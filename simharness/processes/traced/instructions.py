"""Closes the ways in which a guest could read real time or randomness without a system call."""

import signal
from contextlib import suppress
from typing import Final

from simharness.processes.traced.abi import x86_64
from simharness.processes.traced.abi.auxvec import (
    AT_EGID,
    AT_EUID,
    AT_GID,
    AT_IGNORE,
    AT_NULL,
    AT_RANDOM,
    AT_SYSINFO_EHDR,
    AT_UID,
    AuxiliaryEntry,
)
from simharness.processes.traced.abi.c_types import ULONG, as_uint
from simharness.processes.traced.abi.limits import PATH_MAX
from simharness.processes.traced.abi.mman import MAP_ANONYMOUS, MAP_FIXED_NOREPLACE, MAP_PRIVATE, PROT_READ, PROT_WRITE
from simharness.processes.traced.abi.prctl import PR_SET_TSC, PR_TSC_SIGSEGV
from simharness.processes.traced.abi.x86_64 import (
    INSTRUCTION,
    NUMBER,
    RAX,
    RBX,
    RCX,
    RDI,
    RDX,
    RSI,
    SCRATCH_ADDRESS,
    STACK,
)
from simharness.processes.traced.calls.identity import USER_ID
from simharness.processes.traced.ptrace import NO_CALL, system_call
from simharness.processes.traced.threads import Thread

SCRATCH_BYTES: Final = 4 * PATH_MAX
"""Room for two paths of a guest, each with the real directory before it."""
_MAX_STACK_BYTES: Final = 1 << 20
"""So much is read of the stack of a new program, to reach the auxiliary vector behind the arguments and the environment."""
_RANDOM_BYTES: Final = 16
"""AT_RANDOM points to so many. The C library makes its stack canary of them."""
_COUNTER_NS: Final = 50
"""Reading the processor's counter takes time too, so a loop on it ends."""
_COUNTS_PER_NS: Final = 2
"""The counter runs at 2 GHz."""
_CPUID_RESULTS: Final[dict[tuple[int, int], list[int]]] = {}


def trap_counter() -> None:
    """Make `rdtsc` raise SIGSEGV in this process, and in all that it starts."""
    system_call("prctl", PR_SET_TSC, PR_TSC_SIGSEGV)


def trap_cpuid() -> None:
    """Make `cpuid` raise SIGSEGV in this process, if the processor can. `execve` ends that."""
    with suppress(OSError):
        system_call("arch_prctl", x86_64.ARCH_SET_CPUID, 0)


def edit_auxiliary_vector(thread: Thread) -> None:
    """Seed the random bytes that a new program finds on its stack, and hide the vDSO, which reads the real clock."""
    start = thread.registers[STACK]
    words = memoryview(thread.read(start, _MAX_STACK_BYTES)).cast("Q")
    index = words[0] + 2  # after the number of arguments, the arguments and a null
    while words[index]:  # the environment
        index += 1
    for at in range(index + 1, len(words), 2):
        key, address = words[at], start + at * ULONG.size
        if key == AT_NULL:
            return
        if key == AT_SYSINFO_EHDR:
            AuxiliaryEntry(type=AT_IGNORE, un=0).write(thread, address)
        elif key == AT_RANDOM:
            thread.write(words[at + 1], thread.machine.random.randbytes(_RANDOM_BYTES))
        elif key in {AT_UID, AT_EUID, AT_GID, AT_EGID}:
            AuxiliaryEntry(type=key, un=USER_ID).write(thread, address)


def prepare_program(thread: Thread) -> None:
    """Before the first call of a program, map memory for rewritten arguments, and make `cpuid` trap if the processor can.

    The stack has no room for arguments: that of a goroutine may be nearly full.
    """
    flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED_NOREPLACE
    thread.inject("mmap", SCRATCH_ADDRESS, SCRATCH_BYTES, PROT_READ | PROT_WRITE, flags, -1, 0)
    thread.inject("arch_prctl", x86_64.ARCH_SET_CPUID, 0)
    thread.process.call_address = thread.registers[INSTRUCTION] - len(x86_64.SYSCALL)


def emulate(thread: Thread, stop: int) -> bool:
    """Run the instruction at which a thread has stopped, if it is one that traps. Return whether it is."""
    if stop != signal.SIGSEGV:
        return False
    registers = thread.registers
    try:
        code = thread.read(registers[INSTRUCTION], len(x86_64.RDTSCP))  # the longest of them
    except OSError:
        return False
    if code.startswith(x86_64.CPUID):
        registers[RAX], registers[RBX], registers[RCX], registers[RDX] = _cpuid(thread)
    elif code.startswith((x86_64.RDTSC, x86_64.RDTSCP)):
        scheduler = thread.machine.scheduler
        scheduler.now_ns += _COUNTER_NS
        registers[RDX], registers[RAX] = divmod(
            _COUNTS_PER_NS * scheduler.now_ns, 2**32
        )  # the upper and the lower half
        if code == x86_64.RDTSCP:
            registers[RCX] = 0  # the number of the processor
    else:
        return False
    registers[INSTRUCTION] += len(code if code == x86_64.RDTSCP else x86_64.RDTSC)  # `cpuid` is as long as `rdtsc`
    thread.store_registers()
    return True


def _cpuid(thread: Thread) -> list[int]:
    """Return the result of `cpuid` without the hidden features. Python cannot run the instruction, so a guest does, once."""
    registers = thread.registers
    leaf = as_uint(registers[RAX])
    key = leaf, as_uint(registers[RCX]) if leaf in x86_64.LEAVES_WITH_INDEX else 0
    if key not in _CPUID_RESULTS:
        saved: list[int] = registers[:]
        _allow_cpuid(thread, 1)
        registers[:] = saved
        thread.step()
        hidden = x86_64.HIDDEN_FEATURES.get(leaf, (0, 0, 0, 0))
        values = (registers[RAX], registers[RBX], registers[RCX], registers[RDX])
        _CPUID_RESULTS[key] = [value & ~mask for value, mask in zip(values, hidden, strict=True)]
        _allow_cpuid(thread, 0)
        registers[:] = saved
    return _CPUID_RESULTS[key]


def _allow_cpuid(thread: Thread, value: int) -> None:
    registers = thread.registers
    registers[INSTRUCTION], registers[NUMBER] = thread.process.call_address, NO_CALL
    registers[RAX], registers[RDI], registers[RSI] = x86_64.CALL_NUMBERS["arch_prctl"], x86_64.ARCH_SET_CPUID, value
    thread.step()
