"""All of the interface that depends on the processor, for arm64. `x86_64.py` explains the names that both have."""

import ctypes
from typing import Annotated, Any, Final

from simharness.processes.containment.call_numbers import numbers_on
from simharness.processes.tracer.abi.c_types import Byte, Int, Long, Struct, UInt, ULong, c_struct
from simharness.processes.tracer.abi.ipc import IpcPerm

HEADERS: Final = ("asm/hwcap.h", "asm/stat.h", "linux/fcntl.h", "linux/sem.h", "linux/elf.h", "linux/eventpoll.h")

ARCHITECTURE: Final = "aarch64"
CALL_NUMBERS: Final = numbers_on(ARCHITECTURE)

NT_PRSTATUS: Final = 1
NT_PRFPREG: Final = 2
NT_ARM_TLS: Final = 0x401
NT_ARM_SYSTEM_CALL: Final = 0x404
NT_ARM_PAC_ENABLED_KEYS: Final = 0x40A
EXTENDED_STATE: Final = (NT_PRFPREG, NT_ARM_TLS)
"""A system call discards the rest of the vector registers of SVE."""

Registers: Final = ctypes.c_long * 36
"""`struct user_regs_struct`, as an array: x0 to x30, sp, pc and pstate. Two values follow that the kernel keeps apart."""
RESULT, STACK, INSTRUCTION, NUMBER, FIRST_ARGUMENT = 0, 31, 32, 34, 35
"""A call gets its first argument in x0, and returns its result there. So the argument needs a place of its own."""
ARGUMENTS: Final = (FIRST_ARGUMENT, 1, 2, 3, 4, 5)
NEXT_NUMBER, NEXT_ARGUMENTS = 8, (0, 1, 2, 3, 4, 5)
CLONE_PARENT_TID, CLONE_CHILD_TID = 2, 4
STOP_DIRECTION: Final = 7
"""In the stops of PTRACE_SYSCALL, x7 tells entry from exit. The kernel puts its true value back afterwards."""
ZERO_REGISTER: Final = 31
"""As the target of an instruction, this number discards the result."""

SYSCALL: Final = b"\x01\x00\x00\xd4"
"""The machine code of `svc 0`. All instructions have this length."""
MAX_INSTRUCTION_BYTES: Final = 4
_NOT_STEPPED: Final = ((0xFF00_0000, 0xD400_0000), (0x3F80_0000, 0x0800_0000), (0x3B20_0C00, 0x1900_0400))
"""A mask and a value for each of: calls and traps; exclusive loads and stores, which a step makes fail; copies of memory."""
READ_FREQUENCY, READ_COUNTER = 0xD53B_E000, (0xD53B_E040, 0xD53B_E0C0)
"""`mrs` of CNTFRQ_EL0, and of CNTVCT_EL0 and CNTVCTSS_EL0. The lowest five bits name the target."""

HWCAP_CPUID: Final = 1 << 11
HWCAP2_RNG: Final = 1 << 16
HWCAP2_SME: Final = 1 << 23
HWCAP2_WFXT: Final = 1 << 31

SCRATCH_ADDRESS: Final = 0x30_0000_0000
"""Some kernels have addresses of only 39 bits."""

O_LARGEFILE: Final = 0o400000


def can_step(code: bytes) -> bool:
    """Tell whether a single step runs this instruction as usual, and stops right after it."""
    word = int.from_bytes(code, "little")
    return all(word & mask != value for mask, value in _NOT_STEPPED)


def comparable(registers: Any) -> bytes:
    """Return the registers. An increment in memory sets no flags."""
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
    """Events, and a value of the guest's choice."""

    events: UInt
    _padding: UInt = 0
    data: Annotated[tuple[int, ...], Byte * 8]
