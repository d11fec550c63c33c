"""Keep x86-64 programs from reading real time or randomness through CPU instructions.

`rdtsc`, `rdtscp` and, if the CPU allows, `cpuid` raise SIGSEGV, and `emulate` supplies their results.
Instructions such as `rdrand` cannot be trapped, so the emulated `cpuid` reports them as missing.
The package docstring says when each function is called.
"""

from contextlib import suppress
from typing import Final

from simharness.processes.tracer.abi import x86_64
from simharness.processes.tracer.abi.c_types import UINT, as_uint
from simharness.processes.tracer.abi.x86_64 import INSTRUCTION, NUMBER, RAX, RBX, RCX, RDI, RDX, RSI
from simharness.processes.tracer.ptrace import NO_CALL, system_call
from simharness.processes.tracer.threads import Thread
from simharness.processes.tracer.traps.counter import read_counter

HIDDEN_CAPABILITIES: Final[dict[int, int]] = {}
_RETURN_RANDOM_INT: Final = b"".join(
    (
        b"\x50\x48\x89\xe7",  # push rax; mov rdi, rsp
        b"\xbe\x04\x00\x00\x00\x31\xd2",  # mov esi, 4; xor edx, edx
        b"\xb8" + UINT.pack(x86_64.CALL_NUMBERS["getrandom"]) + x86_64.SYSCALL,  # mov eax, NUMBER; syscall
        b"\x58\xc3",  # pop rax; ret
    )
)
REPLACED_FUNCTIONS: Final = {("libstdc++", "_ZNSt13random_device9_M_getvalEv"): _RETURN_RANDOM_INT}
"""Replacement machine code, by library name prefix and symbol. C++'s `random_device` would
otherwise use `rdseed` or `rdrand` on CPUs that cannot trap `cpuid`.
"""
_CPUID_RESULTS: Final[dict[tuple[int, int], list[int]]] = {}
"""Caches eax, ebx, ecx and edx for each leaf and subleaf."""


def prepare_tracer() -> None:
    """Trap `cpuid` in the tracer too, if the CPU can, to speed up context switches.

    Switching between processes with different settings writes a CPU register, which in a virtual
    machine doubles the cost of a ptrace stop. Call this after all imports, because libraries run
    `cpuid` when they load.
    """
    with suppress(OSError):
        system_call("arch_prctl", x86_64.ARCH_SET_CPUID, 0)


def after_execve(_thread: Thread) -> None:
    """Do nothing. Trapping `cpuid` takes a system call, which `before_first_call` injects."""


def before_first_call(thread: Thread) -> None:
    """Trap `cpuid` if the CPU can. `execve` has reset the setting."""
    thread.inject("arch_prctl", x86_64.ARCH_SET_CPUID, 0)


def emulate(thread: Thread) -> bool:
    """Emulate the instruction that raised SIGSEGV. Return False if the fault was not one of our traps."""
    registers = thread.registers
    try:
        code = thread.read(registers[INSTRUCTION], len(x86_64.RDTSCP))  # the longest trapped instruction
    except OSError:
        return False
    if code.startswith(x86_64.CPUID):
        registers[RAX], registers[RBX], registers[RCX], registers[RDX] = _cpuid(thread)
    elif code.startswith((x86_64.RDTSC, x86_64.RDTSCP)):
        registers[RDX], registers[RAX] = divmod(read_counter(thread), 2**32)  # the upper and the lower half
        if code == x86_64.RDTSCP:
            registers[RCX] = 0  # the number of the processor
    else:
        return False
    registers[INSTRUCTION] += len(code if code == x86_64.RDTSCP else x86_64.RDTSC)  # `cpuid` is as long as `rdtsc`
    thread.store_registers()
    return True


def _cpuid(thread: Thread) -> list[int]:
    """Return the result of `cpuid`, with the hidden features cleared.

    Python cannot run the instruction. On a cache miss, we lift the trap and single-step the thread.
    """
    registers = thread.registers
    leaf = as_uint(registers[RAX])
    subleaf = as_uint(registers[RCX]) if leaf in x86_64.LEAVES_WITH_INDEX else 0
    key = (leaf, subleaf)
    if key not in _CPUID_RESULTS:
        saved: list[int] = registers[:]
        _set_cpuid(thread, is_allowed=True)
        registers[:] = saved
        thread.step()
        hidden = x86_64.HIDDEN_FEATURES.get(leaf, (0, 0, 0, 0))
        values = (registers[RAX], registers[RBX], registers[RCX], registers[RDX])
        _CPUID_RESULTS[key] = [value & ~mask for value, mask in zip(values, hidden, strict=True)]
        _set_cpuid(thread, is_allowed=False)
        registers[:] = saved
    return _CPUID_RESULTS[key]


def _set_cpuid(thread: Thread, *, is_allowed: bool) -> None:
    """Run `arch_prctl` in a thread that is not stopped at a call. This clobbers its registers."""
    registers = thread.registers
    registers[INSTRUCTION] = thread.process.call_address
    registers[NUMBER] = NO_CALL
    registers[RAX] = x86_64.CALL_NUMBERS["arch_prctl"]
    registers[RDI] = x86_64.ARCH_SET_CPUID
    registers[RSI] = int(is_allowed)
    thread.step()
