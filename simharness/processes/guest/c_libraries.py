"""Find the shared libraries that a process loads, and the environment variables that they may read.

We cannot observe `getenv` in C code. So a library *may read* a variable if the variable's name is one
of its C strings. The search looks at the library in memory, because a peer must not make system calls for it.
"""

import ctypes
import os
import sys
from collections.abc import Iterator
from functools import cache
from typing import Any, Final, NamedTuple

_LIBC: Final = ctypes.PyDLL(None)
"""Unlike `CDLL`, `PyDLL` does not release the GIL for a call."""
_LIBC.memmem.restype = ctypes.c_void_p
_LIBC.memmem.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_char_p, ctypes.c_size_t)
_PT_LOAD: Final = 1
_PF_R: Final = 4
_READ_AFTER_IMPORT: Final = {
    b"libtorch_cpu.so": (
        *("MASTER_ADDR", "MASTER_PORT"),
        *("TORCHELASTIC_USE_AGENT_STORE", "TORCH_NCCL_ASYNC_ERROR_HANDLING"),
    ),
}
"""Variables that a library names, but does not read while it is imported. `torchrun` sets these for its workers."""


class Library(NamedTuple):
    """A loaded shared library."""

    regions: tuple[range, ...]
    """The addresses that hold its strings."""
    file_name: bytes = b""

    @cache  # noqa: B019  # libraries stay loaded, and a search of torch's takes a tenth of a second
    def may_read(self, variable: str) -> bool:
        """Tell whether the library contains the name, other than as the end of a longer name (`HOST` in `PGHOST`)."""
        if variable in _READ_AFTER_IMPORT.get(self.file_name, ()):
            return False
        for address in self.find(os.fsencode(variable)):
            if any(address == region.start for region in self.regions):
                return True  # the memory before a region may be unreadable
            previous = ctypes.string_at(address - 1, 1)
            if not previous.isalnum() and previous != b"_":
                return True
        return False

    def find(self, text: bytes) -> Iterator[int]:
        """Yield each address at which a C string ends with `text`."""
        wanted = text + b"\0"
        for region in self.regions:
            start = region.start
            while address := _LIBC.memmem(start, region.stop - start, wanted, len(wanted)):
                yield address
                start = address + 1


class _Segment(ctypes.Structure):
    """`Elf64_Phdr`."""

    _fields_ = (
        *((name, ctypes.c_uint32) for name in ("type", "flags")),
        *((name, ctypes.c_uint64) for name in ("offset", "address", "physical", "file_size", "size", "alignment")),
    )


class _LibraryInfo(ctypes.Structure):
    """The first fields of `struct dl_phdr_info`."""

    _fields_ = (
        ("base", ctypes.c_uint64),
        ("name", ctypes.c_char_p),
        ("segments", ctypes.POINTER(_Segment)),
        ("segment_count", ctypes.c_uint16),
        ("total_loads", ctypes.c_uint64),  # `dlpi_adds`
    )


_Visitor: Final = ctypes.PYFUNCTYPE(ctypes.c_int, ctypes.POINTER(_LibraryInfo), ctypes.c_size_t, ctypes.c_void_p)


class LibraryLoads:
    """Tells which libraries the process has loaded since the last question, or since this object was created."""

    def __init__(self) -> None:
        self._platform_loads = _MacosLoads() if sys.platform == "darwin" else _LinuxLoads()
        self.take_new()  # discard the libraries that are already loaded

    def take_new(self) -> list[Library]:
        """Return the new libraries. This is cheap if there are none."""
        return self._platform_loads.take_new()


class _LinuxLoads:
    """Finds the new libraries that use `getenv`. A *scan* is a call of `dl_iterate_phdr`, which visits each library."""

    def __init__(self) -> None:
        self._loads_at_previous_scan = 0
        self._loads_at_current_scan = 0
        """The linker's count of all loads in the process. If it has not changed, the scan ends at the first library."""
        self._seen: set[int] = set()
        """The base addresses of the libraries that were already examined."""
        self._new: list[Library] = []
        self._visitor = _Visitor(self._visit)

    def take_new(self) -> list[Library]:
        self._new = []
        _LIBC.dl_iterate_phdr(self._visitor, None)
        self._loads_at_previous_scan = self._loads_at_current_scan
        return self._new

    def _visit(self, pointer: Any, _size: int, _data: object) -> bool:
        """Note a library if it is new and uses `getenv`. Return True to end the iteration."""
        info = pointer.contents
        self._loads_at_current_scan = info.total_loads
        if info.total_loads == self._loads_at_previous_scan:
            return True
        if info.base in self._seen:
            return False
        self._seen.add(info.base)
        regions = []
        for segment in info.segments[: info.segment_count]:
            if segment.type == _PT_LOAD and segment.flags & _PF_R:
                start = info.base + segment.address
                regions.append(range(start, start + segment.file_size))
        library = Library(tuple(regions), info.name.rpartition(b"/")[2])
        if any(library.find(b"getenv")):
            self._new.append(library)
        return False


class _MacosLoads:
    """Finds the new libraries at the end of dyld's list of images, whether or not they use `getenv`."""

    def __init__(self) -> None:
        self._next_image_index = 0

    def take_new(self) -> list[Library]:
        _LIBC._dyld_get_image_header.restype = ctypes.c_void_p
        _LIBC.getsectiondata.restype = ctypes.c_void_p
        libraries = []
        for index in range(self._next_image_index, _LIBC._dyld_image_count()):
            header = ctypes.c_void_p(_LIBC._dyld_get_image_header(index))
            size = ctypes.c_ulong()
            if start := _LIBC.getsectiondata(header, b"__TEXT", b"__cstring", ctypes.byref(size)):
                libraries.append(Library((range(start, start + size.value),)))
            self._next_image_index = index + 1
        return libraries
