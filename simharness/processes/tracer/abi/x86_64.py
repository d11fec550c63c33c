"""All of the interface that depends on the processor: registers, instructions, and three structs. This is for x86-64."""

import ctypes
from typing import Annotated, Any, Final

from simharness.processes.containment.call_numbers import numbers_on
from simharness.processes.tracer.abi.c_types import Byte, Long, Struct, UInt, ULong, c_struct
from simharness.processes.tracer.abi.ipc import IpcPerm

HEADERS: Final = (
    "sys/reg.h",
    "asm/ptrace-abi.h",
    "asm/prctl.h",
    "asm/stat.h",
    "linux/fcntl.h",
    "linux/sem.h",
    "linux/elf.h",
    "linux/eventpoll.h",
)

ARCHITECTURE: Final = "x86_64"
CALL_NUMBERS: Final = numbers_on(ARCHITECTURE)
"""The number of each call, by its name."""

PTRACE_GETREGS: Final = 12
PTRACE_SETREGS: Final = 13
Registers: Final = ctypes.c_long * 27
"""`struct user_regs_struct`, as an array. The following are indices in it."""
RBX: Final = 5
R10: Final = 7
R9: Final = 8
R8: Final = 9
RAX: Final = 10
RCX: Final = 11
RDX: Final = 12
RSI: Final = 13
RDI: Final = 14
ORIG_RAX: Final = 15
RIP: Final = 16
EFLAGS: Final = 18
RSP: Final = 19
FS_BASE: Final = 21
ARGUMENTS: Final = (RDI, RSI, RDX, R10, R8, R9)
NUMBER, RESULT, INSTRUCTION, STACK = ORIG_RAX, RAX, RIP, RSP
"""`NUMBER`, `ARGUMENTS` and `RESULT` are those of the call that a thread is in."""
NEXT_NUMBER, NEXT_ARGUMENTS = RAX, ARGUMENTS
"""Where the instruction for system calls finds the number and the arguments."""
CLONE_PARENT_TID, CLONE_CHILD_TID = RDX, R10
"""The arguments of `clone` that point to the id of the new thread. Their order differs between processors."""

NT_X86_XSTATE: Final = 0x202
EXTENDED_STATE: Final = (NT_X86_XSTATE,)
"""The register sets with all that `Registers` lacks, such as the vector registers."""
_FEATURES_IN_USE_AT, _TILE_DATA = 512, 1 << 18
"""Where NT_X86_XSTATE says which of its parts are in use, and the bit for the matrix registers of AMX."""

SYSCALL, CPUID, RDTSC, RDTSCP = b"\x0f\x05", b"\x0f\xa2", b"\x0f\x31", b"\x0f\x01\xf9"
"""The machine code of these instructions."""
MAX_INSTRUCTION_BYTES: Final = 15
_PREFIXES: Final = b"\x26\x2e\x36\x3e\x64\x65\x66\x67\xf2\xf3" + bytes(range(0x40, 0x50))
_NOT_STEPPED: Final = (SYSCALL, b"\xcc", b"\xcd", b"\xf1", b"\x9c", b"\x9d", b"\xcf", b"\xa4", b"\xa5")
"""Calls and traps enter the kernel. `pushf`, `popf` and `iret` would show or keep the flag that makes a thread step.
`movs` has two operands in memory, so it could copy a counter of a cycle unseen.
"""
ARCH_SET_CPUID: Final = 0x1012
LEAVES_WITH_INDEX: Final = (4, 7, 0xB, 0xD, 0xF, 0x10, 0x12, 0x14, 0x17, 0x18, 0x1D, 0x1E, 0x1F, 0x24, 0x8000_001D)
"""For these values of eax, the result of `cpuid` also depends on ecx. For the others, ecx is undefined."""
HIDDEN_FEATURES: Final = {
    1: (0, 0xFFFF_0000, 1 << 30, 0),  # the number of the processor; rdrand
    7: (0, 1 << 18 | 1 << 11 | 1 << 4, 1 << 22, 0),  # rdseed; transactions, which abort at random; rdpid
    0xB: (0, 0, 0, 0xFFFF_FFFF),  # these three have the number of the processor again
    0x1F: (0, 0, 0, 0xFFFF_FFFF),
    0x8000_001E: (0xFFFF_FFFF, 0xFF, 0xFF, 0),
}
"""The bits of eax, ebx, ecx and edx that are cleared in the result of `cpuid`, by leaf."""

SCRATCH_ADDRESS: Final = 0x6FFF_0000_0000
"""Where the tracer maps memory for the arguments that it rewrites. It is far from programs, heaps and libraries."""

O_LARGEFILE: Final = 0o100000


def can_step(code: bytes) -> bool:
    """Tell whether a single step runs this instruction as usual, and stops right after it."""
    return not code.lstrip(_PREFIXES).startswith(_NOT_STEPPED)


def comparable(registers: Any) -> bytes:
    """Return the registers without the flags for parity and half carry. An increment sets those by the lowest byte."""
    copy = Registers.from_buffer_copy(registers)
    copy[EFLAGS] &= ~0b10100
    return bytes(copy)


def can_set_extended_state(state: bytes) -> bool:
    """Tell whether a new thread accepts this state. Linux makes room for the matrix registers only when a thread uses them."""
    return not ctypes.c_ulong.from_buffer_copy(state, _FEATURES_IN_USE_AT).value & _TILE_DATA


@c_struct("struct stat", "st_")
class Stat(Struct):
    """The status of a file."""

    dev: ULong
    ino: ULong
    nlink: ULong
    mode: UInt
    uid: UInt
    gid: UInt
    rdev: ULong
    size: Long
    blksize: Long
    blocks: Long
    atime: Long
    atime_nsec: Long
    mtime: Long
    mtime_nsec: Long
    ctime: Long
    ctime_nsec: Long
    _rest: Annotated[tuple[int, ...], Byte * 24] = ()


@c_struct("struct semid64_ds", "sem_")
class SemidDs(Struct):
    """The status of a set of semaphores, with the time of the last operation and the number of semaphores."""

    perm: IpcPerm
    otime: Long
    _ctime: Annotated[tuple[int, ...], Byte * 24] = ()
    nsems: ULong
    _rest: Annotated[tuple[int, ...], Byte * 16] = ()


@c_struct("struct epoll_event")
class EpollEvent(Struct):
    """Events, and a value of the guest's choice. There is no padding between them."""

    events: UInt
    data: Annotated[tuple[int, ...], Byte * 8]
