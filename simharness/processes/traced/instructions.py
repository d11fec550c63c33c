"""Closes the ways in which a guest could read real time or randomness without a system call."""

import mmap
import signal
import struct
from typing import Final

from simharness.processes.traced.abi import x86_64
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
from simharness.processes.traced.threads import Thread

USER_ID: Final = 1_000
"""The id of the user and the group of a machine."""
SCRATCH_BYTES: Final = 16_384
_MAP_FIXED_NOREPLACE: Final = 0x100000
_AT_IGNORE, _AT_RANDOM, _AT_VDSO = 1, 25, 33
_AT_IDS: Final = range(11, 15)
_MAX_STACK_BYTES: Final = 1 << 20
_COUNTER_NS: Final = 50
"""Reading the processor's counter takes time too, so a loop on it ends."""
_WORD: Final = 0xFFFF_FFFF
_CPUID_RESULTS: Final[dict[tuple[int, int], list[int]]] = {}
_LEAVES_WITH_INDEX: Final = (4, 7, 0xB, 0xD, 0xF, 0x10, 0x12, 0x14, 0x17, 0x18, 0x1D, 0x1E, 0x1F, 0x24, 0x8000_001D)


def edit_auxiliary_vector(thread: Thread) -> None:
    """Seed the random bytes that a new program finds on its stack, and hide the vDSO, which reads the real clock."""
    start = thread.registers[STACK]
    words = memoryview(thread.read(start, _MAX_STACK_BYTES)).cast("Q")
    index = words[0] + 2  # after the number of arguments, the arguments and a null
    while words[index]:  # the environment
        index += 1
    for at in range(index + 1, len(words), 2):
        key = words[at]
        if not key:
            return
        if key == _AT_VDSO:
            thread.pack("QQ", start + 8 * at, _AT_IGNORE, 0)
        elif key == _AT_RANDOM:
            thread.write(words[at + 1], thread.machine.random.randbytes(16))
        elif key in _AT_IDS:
            thread.pack("QQ", start + 8 * at, key, USER_ID)


def prepare_program(thread: Thread) -> None:
    """Before the first call of a program, map memory for rewritten arguments, and make `cpuid` trap if the processor can.

    The stack has no room for arguments: that of a goroutine may be nearly full.
    """
    flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | _MAP_FIXED_NOREPLACE
    thread.inject("mmap", SCRATCH_ADDRESS, SCRATCH_BYTES, mmap.PROT_READ | mmap.PROT_WRITE, flags, -1, 0)
    thread.inject("arch_prctl", x86_64.ARCH_SET_CPUID, 0)
    thread.process.call_address = thread.registers[INSTRUCTION] - x86_64.CALL_LENGTH


def emulate(thread: Thread, stop: int) -> bool:
    """Run the instruction at which a thread has stopped, if it is one that traps. Return whether it is."""
    if stop != signal.SIGSEGV:
        return False
    registers = thread.registers
    try:
        code = thread.read(registers[INSTRUCTION], 3)
    except OSError:
        return False
    if code.startswith(x86_64.CPUID):
        registers[RAX], registers[RBX], registers[RCX], registers[RDX] = _cpuid(thread)
    elif code.startswith((x86_64.RDTSC, x86_64.RDTSCP)):
        scheduler = thread.machine.scheduler
        scheduler.now_ns += _COUNTER_NS
        registers[RAX], registers[RDX] = struct.unpack("II", struct.pack("Q", 2 * scheduler.now_ns))  # 2 GHz
        if code == x86_64.RDTSCP:
            registers[RCX] = 0
    else:
        return False
    registers[INSTRUCTION] += 3 if code == x86_64.RDTSCP else 2
    thread.store_registers()
    return True


def _cpuid(thread: Thread) -> list[int]:
    """Return the result of `cpuid` without the hidden features. Python cannot run the instruction, so a guest does, once."""
    registers = thread.registers
    leaf = registers[RAX] & _WORD
    key = leaf, registers[RCX] & _WORD if leaf in _LEAVES_WITH_INDEX else 0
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
    registers[INSTRUCTION], registers[NUMBER] = thread.process.call_address, -1
    registers[RAX], registers[RDI], registers[RSI] = x86_64.CALL_NUMBERS["arch_prctl"], x86_64.ARCH_SET_CPUID, value
    thread.step()
