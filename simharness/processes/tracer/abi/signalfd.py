"""Signals that are read from a descriptor (`signalfd(2)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Byte, Int, Struct, UInt, ULong, c_struct

HEADERS: Final = ("linux/signalfd.h",)


@c_struct("struct signalfd_siginfo", "ssi_")
class SignalfdSigInfo(Struct):
    """One signal."""

    signo: UInt
    errno: Int
    code: Int
    pid: Int
    uid: UInt
    _others: Annotated[tuple[int, ...], Byte * 20] = ()
    status: Int
    int: Int
    ptr: ULong
    utime: ULong
    stime: ULong
    _rest: Annotated[tuple[Int, ...], Byte * 56] = ()
