"""Finds the functions of programs and libraries by their symbols."""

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


class FunctionSymbol(NamedTuple):
    """A function and its place in its file. A name of C++ is mangled."""

    name: str
    offset: int
    size: int


def functions_of(file: Path) -> Iterator[FunctionSymbol]:
    """Yield the functions that a file names, the exported ones first. Yield none if it is gone or has another format."""
    with (
        suppress(OSError, ValueError, IndexError),
        file.open("rb") as stream,
        mmap.mmap(stream.fileno(), 0, prot=mmap.PROT_READ) as data,
    ):
        header = FileHeader.unpack(data[: FileHeader.SIZE])
        starts = range(header.shoff, header.shoff + header.shnum * SectionHeader.SIZE, SectionHeader.SIZE)
        sections = [SectionHeader.unpack(data[start : start + SectionHeader.SIZE]) for start in starts]
        for table in [section for kind in (SHT_DYNSYM, SHT_SYMTAB) for section in sections if section.sh_type == kind]:
            for start in range(table.sh_offset, table.sh_offset + table.sh_size, Symbol.SIZE):
                symbol = Symbol.from_buffer_copy(data[start : start + Symbol.SIZE])
                if symbol.info % 16 == STT_FUNC and symbol.size and symbol.shndx:
                    code, name_at = sections[symbol.shndx], sections[table.sh_link].sh_offset + symbol.name
                    name = data[name_at : data.find(b"\0", name_at)].decode(errors="replace")
                    yield FunctionSymbol(name, symbol.value - code.sh_addr + code.sh_offset, symbol.size)


def describe_address(process: Process, address: int) -> str:
    """Return `FUNCTION (FILE+OFFSET)`, or as much of that as is known."""
    for start, end, first_offset, path in _FILE_MAPPING.findall(process.read_file("maps")):
        if int(start, 16) <= address < int(end, 16):
            file, offset = Path(os.fsdecode(path)), address - int(start, 16) + int(first_offset, 16)
            place = f"{file.name}+{offset:#x}"
            found = (function for function in functions_of(file) if 0 <= offset - function.offset < function.size)
            return next((f"{function.name} ({place})" for function in found), place)
    return f"generated code at {address:#x}"
