"""On x86-64, `rdtsc` and `cpuid` trap. A program learns of the other instructions from `cpuid`."""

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
"""New code, by the start of a library's name and a symbol. C++'s `random_device` would run `rdseed` or `rdrand`."""
_CPUID_RESULTS: Final[dict[tuple[int, int], list[int]]] = {}


def prepare_tracer() -> None:
    """Make `cpuid` trap in this process too, if the processor can. Libraries run it when they load, so all must be loaded.

    A switch between a process with that trap and one without writes a register of the processor. In a virtual machine, that
    takes as long as the rest of a stop.
    """
    with suppress(OSError):
        system_call("arch_prctl", x86_64.ARCH_SET_CPUID, 0)


def after_execve(_thread: Thread) -> None:
    """Do nothing: the trap of `cpuid` needs a system call."""


def before_first_call(thread: Thread) -> None:
    """Make `cpuid` trap, if the processor can. `execve` has ended that."""
    thread.inject("arch_prctl", x86_64.ARCH_SET_CPUID, 0)


def emulate(thread: Thread) -> bool:
    """Run the instruction that has raised SIGSEGV, if it is one that traps. Return whether it is."""
    registers = thread.registers
    try:
        code = thread.read(registers[INSTRUCTION], len(x86_64.RDTSCP))  # the longest of them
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
