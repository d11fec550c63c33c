"""Capabilities (`capget(2)`)."""

from typing import Final

from simharness.processes.tracer.abi.c_types import Struct, UInt, c_struct

HEADERS: Final = ("linux/capability.h",)

LINUX_CAPABILITY_VERSION_3: Final = 0x20080522
LINUX_CAPABILITY_U32S_3: Final = 2


@c_struct("struct __user_cap_data_struct")
class CapabilityData(Struct):
    """32 bits of each capability set. Version 3 of the interface uses an array of two."""

    effective: UInt = 0
    permitted: UInt = 0
    inheritable: UInt = 0
