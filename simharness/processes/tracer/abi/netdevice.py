"""Network interfaces (`netdevice(7)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Byte, Char, Int, Pointer, Struct, c_struct

HEADERS: Final = ("sys/socket.h", "linux/if.h", "linux/if_arp.h")

IFF_UP: Final = 0x1
IFF_BROADCAST: Final = 0x2
IFF_LOOPBACK: Final = 0x8
IFF_RUNNING: Final = 0x40
IFF_MULTICAST: Final = 0x1000
IFF_LOWER_UP: Final = 0x1_0000

ARPHRD_ETHER: Final = 1
ARPHRD_LOOPBACK: Final = 772


@c_struct("struct ifreq", "ifr_")
class IfReq(Struct):
    """An interface name, followed by a union for the result. Only its `ifindex` member is declared."""

    name: Annotated[bytes, Char * 16]
    ifindex: Int = 0
    _rest: Annotated[tuple[int, ...], Byte * 20] = ()


@c_struct("struct ifconf", "ifc_")
class IfConf(Struct):
    """A buffer for an array of `IfReq`."""

    len: Int
    buf: Pointer
