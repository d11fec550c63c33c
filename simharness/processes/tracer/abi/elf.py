"""The parts of an executable file that name its functions (`elf(5)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Byte, Struct, UChar, UInt, ULong, UShort, c_struct

HEADERS: Final = ("elf.h",)

SHT_SYMTAB: Final = 2
SHT_DYNSYM: Final = 11
STT_FUNC: Final = 2
"""The lower four bits of `Symbol.info` for a function."""


@c_struct("Elf64_Ehdr", "e_")
class FileHeader(Struct):
    """The file header, which locates the table of section headers."""

    _before: Annotated[tuple[int, ...], Byte * 40] = ()
    shoff: ULong
    _between: Annotated[tuple[int, ...], Byte * 12] = ()
    shnum: UShort


@c_struct("Elf64_Shdr")
class SectionHeader(Struct):
    """A section header. For a symbol table, `sh_link` is the index of its string table."""

    sh_name: UInt
    sh_type: UInt
    sh_flags: ULong
    sh_addr: ULong
    sh_offset: ULong
    sh_size: ULong
    sh_link: UInt
    _rest: Annotated[tuple[int, ...], Byte * 20] = ()


@c_struct("Elf64_Sym", "st_")
class Symbol(Struct):
    """A symbol: `name` is a string table offset, `shndx` a section index, and `value` an address."""

    name: UInt
    info: UChar
    other: UChar
    shndx: UShort
    value: ULong
    size: ULong
