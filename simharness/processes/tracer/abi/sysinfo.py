"""The memory and the load of a machine (`sysinfo(2)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Byte, Long, Struct, UInt, ULong, UShort, c_struct

HEADERS: Final = ("linux/sysinfo.h",)


@c_struct("struct sysinfo")
class SysInfo(Struct):
    """The result of `sysinfo`. Memory sizes are in units of `mem_unit` bytes."""

    uptime: Long
    loads: Annotated[tuple[int, ...], Byte * 24] = ()
    totalram: ULong
    freeram: ULong
    sharedram: ULong = 0
    bufferram: ULong = 0
    totalswap: ULong = 0
    freeswap: ULong = 0
    procs: UShort
    totalhigh: ULong = 0
    freehigh: ULong = 0
    mem_unit: UInt
