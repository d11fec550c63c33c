"""Structs and codes for signals and their handlers (`sigaction(2)`, `sigevent(7)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Byte, Int, Long, Pointer, Struct, UInt, ULong, c_struct

HEADERS: Final = ("linux/signal.h",)

SI_USER: Final = 0
SI_KERNEL: Final = 0x80
"""The highest `si_code`."""
SI_QUEUE: Final = -1
SI_TIMER: Final = -2
SI_TKILL: Final = -6

SA_NOCLDWAIT: Final = 2

SIGEV_SIGNAL: Final = 0
SIGEV_NONE: Final = 1
SIGEV_THREAD_ID: Final = 4


@c_struct("siginfo_t", "si_")
class SigInfo(Struct):
    """The `siginfo_t` variant for a signal from a process. `status` and the times are for SIGCHLD."""

    signo: Int
    errno: Int
    code: Int
    _padding: Int = 0
    pid: Int
    uid: UInt
    status: Int
    utime: Long
    stime: Long
    _rest: Annotated[tuple[int, ...], Byte * 80] = ()


@c_struct("siginfo_t", "si_")
class TimerSigInfo(Struct):
    """The form of `siginfo_t` for a POSIX timer. `tid` is the id of the timer."""

    signo: Int
    errno: Int = 0
    code: Int
    _padding: Int = 0
    tid: Int
    overrun: Int
    value: Long
    _rest: Annotated[tuple[int, ...], Byte * 96] = ()


@c_struct("struct sigaction", "sa_")
class SigAction(Struct):
    """A signal's disposition, in the kernel's layout rather than the C library's."""

    handler: Pointer
    flags: ULong
    restorer: Pointer
    mask: ULong


@c_struct("stack_t", "ss_")
class SignalStack(Struct):
    """A thread's alternate stack for signal handlers. `size` is 0 if there is none."""

    sp: Pointer
    flags: Int
    size: ULong


@c_struct("struct sigevent", "sigev_")
class SigEvent(Struct):
    """How a POSIX timer notifies its process when it expires."""

    value: Long
    signo: Int
    notify: Int
    notify_thread_id: Int = 0
    _rest: Annotated[tuple[int, ...], Byte * 44] = ()
