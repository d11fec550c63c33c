"""The arm64 parts of the Linux ABI: registers, instruction encodings and struct layouts.

Portable code imports these through `native.py`. The names that both architectures define are
documented in `x86_64.py`.
"""

import ctypes
from typing import Annotated, Any, Final

from simharness.processes.containment.call_numbers import numbers_on
from simharness.processes.tracer.abi.c_types import Byte, Int, Long, Struct, UInt, ULong, c_struct
from simharness.processes.tracer.abi.ipc import IpcPerm

HEADERS: Final = ("asm/hwcap.h", "asm/stat.h", "linux/fcntl.h", "linux/sem.h", "linux/elf.h", "linux/eventpoll.h")

ARCHITECTURE: Final = "aarch64"
CALL_NUMBERS: Final = numbers_on(ARCHITECTURE)

# Register sets for PTRACE_GETREGSET and PTRACE_SETREGSET.
NT_PRSTATUS: Final = 1
NT_PRFPREG: Final = 2
NT_ARM_TLS: Final = 0x401
NT_ARM_SYSTEM_CALL: Final = 0x404
NT_ARM_PAC_ENABLED_KEYS: Final = 0x40A
EXTENDED_STATE: Final = (NT_PRFPREG, NT_ARM_TLS)
"""The SVE registers need not be saved, because a system call discards their extra bits."""

Registers: Final = ctypes.c_long * 36
"""`struct user_regs_struct` as an array (x0 to x30, sp, pc, pstate), plus two slots of our own for
`NUMBER` and `FIRST_ARGUMENT`. The constants below are indices into the array.
"""
RESULT: Final = 0
STACK: Final = 31
INSTRUCTION: Final = 32
NUMBER: Final = 34
FIRST_ARGUMENT: Final = 35
"""A call's result overwrites its first argument in x0, so the argument is kept separately."""
ARGUMENTS: Final = (FIRST_ARGUMENT, 1, 2, 3, 4, 5)
NEXT_NUMBER: Final = 8
NEXT_ARGUMENTS: Final = (0, 1, 2, 3, 4, 5)
CLONE_PARENT_TID: Final = 2
CLONE_CHILD_TID: Final = 4
STOP_DIRECTION: Final = 7
"""During a PTRACE_SYSCALL stop, x7 distinguishes entry from exit. The kernel restores it afterwards."""
ZERO_REGISTER: Final = 31
"""As the target of an instruction, this number discards the result."""

SYSCALL: Final = b"\x01\x00\x00\xd4"
"""The machine code of `svc 0`. All instructions have this length."""
MAX_INSTRUCTION_BYTES: Final = 4
_NOT_STEPPED: Final = (
    (0xFF00_0000, 0xD400_0000),  # system calls and traps
    (0x3F80_0000, 0x0800_0000),  # exclusive loads and stores, which fail when single-stepped
    (0x3B20_0C00, 0x1900_0400),  # memory copies
)
"""The (mask, value) patterns of instructions that must not be single-stepped."""

# Encodings of `mrs`, without the target register in the lowest five bits.
READ_FREQUENCY: Final = 0xD53B_E000  # CNTFRQ_EL0
READ_COUNTER: Final = (0xD53B_E040, 0xD53B_E0C0)  # CNTVCT_EL0 and CNTVCTSS_EL0

HWCAP_CPUID: Final = 1 << 11
HWCAP2_RNG: Final = 1 << 16
HWCAP2_SME: Final = 1 << 23
HWCAP2_WFXT: Final = 1 << 31

SCRATCH_ADDRESS: Final = 0x30_0000_0000
"""Low enough for kernels with a 39-bit address space."""

O_LARGEFILE: Final = 0o400000


def can_step(code: bytes) -> bool:
    """Return whether an instruction can be single-stepped without changing its behaviour."""
    word = int.from_bytes(code, "little")
    return all(word & mask != value for mask, value in _NOT_STEPPED)


def comparable(registers: Any) -> bytes:
    """Return the register state for spin loop detection. Unlike on x86-64, no flags need masking."""
    return bytes(registers)


@c_struct("struct stat", "st_")
class Stat(Struct):
    """The status of a file."""

    dev: ULong
    ino: ULong
    mode: UInt
    nlink: UInt
    uid: UInt
    gid: UInt
    rdev: ULong
    _padding: ULong = 0
    size: Long
    blksize: Int
    blocks: Long
    atime: Long
    atime_nsec: Long
    mtime: Long
    mtime_nsec: Long
    ctime: Long
    ctime_nsec: Long
    _rest: ULong = 0


@c_struct("struct semid64_ds", "sem_")
class SemidDs(Struct):
    """The status of a set of semaphores."""

    perm: IpcPerm
    otime: Long
    _ctime: Long = 0
    nsems: ULong
    _rest: Annotated[tuple[int, ...], Byte * 16] = ()


@c_struct("struct epoll_event")
class EpollEvent(Struct):
    """An event mask and the program's user data."""

    events: UInt
    _padding: UInt = 0
    data: Annotated[tuple[int, ...], Byte * 8]
