"""Flags for memory mappings (`mmap(2)`)."""

from typing import Final

HEADERS: Final = ("linux/mman.h", "linux/memfd.h")

PROT_READ: Final = 1
PROT_WRITE: Final = 2
PROT_EXEC: Final = 4

MAP_SHARED: Final = 1
MAP_PRIVATE: Final = 2
MAP_FIXED: Final = 0x10
MAP_ANONYMOUS: Final = 0x20
MAP_FIXED_NOREPLACE: Final = 0x10_0000

MS_SYNC: Final = 4

MFD_ALLOW_SEALING: Final = 2

MADV_DONTFORK: Final = 10
MADV_DOFORK: Final = 11
MADV_WIPEONFORK: Final = 18
MADV_KEEPONFORK: Final = 19
