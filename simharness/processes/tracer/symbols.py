"""Look up the functions and sections of ELF programs and libraries.

The tracer uses this to report where a thread is stuck, to patch library functions that read
hardware randomness, and to recognise Go programs.
"""

import mmap
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from simharness.processes.tracer.abi.elf import SHT_DYNSYM, SHT_SYMTAB, STT_FUNC, FileHeader, SectionHeader, Symbol
from simharness.processes.tracer.threads import Process

_FILE_MAPPING: Final = re.compile(rb"^(\w+)-(\w+) \S+ (\w+) \S+ \d+ +(/.*)", re.MULTILINE)
"""A line of `/proc/PID/maps`. The groups are the start, end, file offset and path."""
_SYMBOL_TYPE_MASK: Final = 0xF


class FunctionSymbol(NamedTuple):
    """A function and its byte range in the file. C++ names are mangled."""

    name: str
    offset: int
    size: int


def functions_of(file: Path) -> Iterator[FunctionSymbol]:
    """Yield a file's functions, exported functions first. A missing or non-ELF file yields nothing."""
    with suppress(OSError, ValueError, IndexError), _mapped(file) as data:
        sections = _sections_of(data)
        for table in [section for kind in (SHT_DYNSYM, SHT_SYMTAB) for section in sections if section.sh_type == kind]:
            for start in range(table.sh_offset, table.sh_offset + table.sh_size, Symbol.SIZE):
                symbol = Symbol.from_buffer_copy(data[start : start + Symbol.SIZE])
                if symbol.info & _SYMBOL_TYPE_MASK == STT_FUNC and symbol.size and symbol.shndx:
                    code_section = sections[symbol.shndx]
                    name = _string_at(data, sections[table.sh_link].sh_offset + symbol.name)
                    yield FunctionSymbol(
                        name, symbol.value - code_section.sh_addr + code_section.sh_offset, symbol.size
                    )


def has_section(file: Path, name: str) -> bool:
    """Tell whether a file is a readable ELF file with a section of this name."""
    with suppress(OSError, ValueError, IndexError), _mapped(file) as data:
        sections = _sections_of(data)
        names = sections[FileHeader.unpack(data[: FileHeader.SIZE]).shstrndx]
        return any(_string_at(data, names.sh_offset + section.sh_name) == name for section in sections)
    return False


def _mapped(file: Path) -> mmap.mmap:
    with file.open("rb") as stream:
        return mmap.mmap(stream.fileno(), 0, prot=mmap.PROT_READ)


def _sections_of(data: mmap.mmap) -> list[SectionHeader]:
    header = FileHeader.unpack(data[: FileHeader.SIZE])
    starts = range(header.shoff, header.shoff + header.shnum * SectionHeader.SIZE, SectionHeader.SIZE)
    return [SectionHeader.unpack(data[start : start + SectionHeader.SIZE]) for start in starts]


def _string_at(data: mmap.mmap, offset: int) -> str:
    return data[offset : data.find(b"\0", offset)].decode(errors="replace")


def describe_address(process: Process, address: int) -> str:
    """Return `FUNCTION (FILE+OFFSET)`, or as much of that as is known."""
    for start, end, first_offset, path in _FILE_MAPPING.findall(process.read_file("maps")):
        if int(start, 16) <= address < int(end, 16):
            file = Path(os.fsdecode(path))
            offset = address - int(start, 16) + int(first_offset, 16)
            place = f"{file.name}+{offset:#x}"
            for function in functions_of(file):
                if function.offset <= offset < function.offset + function.size:
                    return f"{function.name} ({place})"
            return place
    return f"generated code at {address:#x}"
