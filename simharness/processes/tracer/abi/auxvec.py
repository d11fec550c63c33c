"""The auxiliary vector, which a new program finds on its stack (`getauxval(3)`)."""

from typing import Final

from simharness.processes.tracer.abi.c_types import Struct, ULong, c_struct

HEADERS: Final = ("elf.h",)

AT_NULL: Final = 0
AT_IGNORE: Final = 1
AT_UID: Final = 11
AT_EUID: Final = 12
AT_GID: Final = 13
AT_EGID: Final = 14
AT_HWCAP: Final = 16
AT_RANDOM: Final = 25
AT_HWCAP2: Final = 26
AT_SYSINFO_EHDR: Final = 33
"""The address of the vDSO."""


@c_struct("Elf64_auxv_t", "a_")
class AuxiliaryEntry(Struct):
    """One entry of the vector. `un` is its value, named after the C union `a_un`."""

    type: ULong
    un: ULong
