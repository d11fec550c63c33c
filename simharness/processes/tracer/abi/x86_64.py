"""The x86-64 parts of the Linux ABI: registers, instruction encodings and struct layouts.

Portable code imports these through `native.py`, and `aarch64.py` is the arm64 counterpart.
`test_abi.py` checks integer constants and structs against the C headers in `HEADERS`.
"""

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
"""`struct user_regs_struct` as an array. The constants below are indices into it."""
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

INSTRUCTION: Final = RIP
STACK: Final = RSP

# The system call in which a thread has stopped.
NUMBER: Final = ORIG_RAX
ARGUMENTS: Final = (RDI, RSI, RDX, R10, R8, R9)
RESULT: Final = RAX

# Where to put the number and arguments of a call that the thread has yet to enter.
NEXT_NUMBER: Final = RAX
NEXT_ARGUMENTS: Final = ARGUMENTS

# The `parent_tid` and `child_tid` arguments of `clone`, whose positions vary by architecture.
CLONE_PARENT_TID: Final = RDX
CLONE_CHILD_TID: Final = R10

NT_X86_XSTATE: Final = 0x202
EXTENDED_STATE: Final = (NT_X86_XSTATE,)
"""The ptrace register sets that hold what `Registers` omits, such as the vector registers."""
_FEATURES_IN_USE_AT: Final = 512
"""The offset in NT_X86_XSTATE of the bitmap that says which components are in use."""
_TILE_DATA: Final = 1 << 18
"""The bit for the AMX matrix registers in that bitmap."""

# Instruction encodings.
SYSCALL: Final = b"\x0f\x05"
CPUID: Final = b"\x0f\xa2"
RDTSC: Final = b"\x0f\x31"
RDTSCP: Final = b"\x0f\x01\xf9"
MAX_INSTRUCTION_BYTES: Final = 15
_PREFIXES: Final = b"\x26\x2e\x36\x3e\x64\x65\x66\x67\xf2\xf3" + bytes(range(0x40, 0x50))
"""The segment, size, repeat and REX prefixes that may precede an opcode."""
_NOT_STEPPED: Final = (
    # These enter the kernel.
    SYSCALL,
    b"\xcc",  # int3
    b"\xcd",  # int
    b"\xf1",  # int1
    # These would expose or preserve the trap flag that single-stepping sets.
    b"\x9c",  # pushf
    b"\x9d",  # popf
    b"\xcf",  # iret
    # These could copy a loop counter without it ever appearing in a register.
    b"\xa4",  # movsb
    b"\xa5",  # movs
)

ARCH_SET_CPUID: Final = 0x1012
LEAVES_WITH_INDEX: Final = (4, 7, 0xB, 0xD, 0xF, 0x10, 0x12, 0x14, 0x17, 0x18, 0x1D, 0x1E, 0x1F, 0x24, 0x8000_001D)
"""For these values of eax, the result of `cpuid` also depends on ecx. For the others, ecx is undefined."""
HIDDEN_FEATURES: Final = {
    1: (0, 0xFFFF_0000, 1 << 30, 0),  # the CPU's id; rdrand
    7: (0, 1 << 18 | 1 << 11 | 1 << 4, 1 << 22, 0),  # rdseed; transactions, which abort at random; rdpid
    0xB: (0, 0, 0, 0xFFFF_FFFF),  # this leaf and the next two also hold the CPU's id
    0x1F: (0, 0, 0, 0xFFFF_FFFF),
    0x8000_001E: (0xFFFF_FFFF, 0xFF, 0xFF, 0),
}
"""The bits of eax, ebx, ecx and edx that are cleared in the result of `cpuid`, by leaf."""

SCRATCH_ADDRESS: Final = 0x6FFF_0000_0000
"""Where each traced process gets memory for rewritten arguments, far from its own mappings."""

O_LARGEFILE: Final = 0o100000


def can_step(code: bytes) -> bool:
    """Return whether spin loop detection can safely single-step the instruction that starts `code`."""
    return not code.lstrip(_PREFIXES).startswith(_NOT_STEPPED)


def comparable(registers: Any) -> bytes:
    """Return the register state that spin loop detection compares between iterations.

    The parity and half-carry flags are cleared, because they vary when a loop merely increments a
    counter in memory.
    """
    copy = Registers.from_buffer_copy(registers)
    copy[EFLAGS] &= ~0b10100
    return bytes(copy)


def can_set_extended_state(state: bytes) -> bool:
    """Return whether an NT_X86_XSTATE register set can be loaded into a new thread.

    It cannot if it includes the AMX registers, for which Linux allocates room only on first use.
    """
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
    """An event mask and the program's user data. The struct is packed on x86-64."""

    events: UInt
    data: Annotated[tuple[int, ...], Byte * 8]
