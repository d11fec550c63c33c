"""The names of a machine and its kernel (`uname(2)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Char, Struct, c_struct

HEADERS: Final = ("linux/utsname.h",)

NEW_UTS_LEN: Final = 64


@c_struct("struct new_utsname")
class UtsName(Struct):
    """The result of `uname`. Each name has at most `NEW_UTS_LEN` bytes."""

    sysname: Annotated[bytes, Char * 65]
    nodename: Annotated[bytes, Char * 65]
    release: Annotated[bytes, Char * 65]
    version: Annotated[bytes, Char * 65]
    machine: Annotated[bytes, Char * 65]
    domainname: Annotated[bytes, Char * 65]
