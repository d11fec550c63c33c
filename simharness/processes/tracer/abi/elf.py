"""The parts of an executable file that name its sections and functions, and that load a library (`elf(5)`)."""

from typing import Annotated, Final

from simharness.processes.tracer.abi.c_types import Byte, Long, Struct, UChar, UInt, ULong, UShort, c_struct

HEADERS: Final = ("elf.h",)

ELFCLASS64: Final = 2
ELFDATA2LSB: Final = 1
EV_CURRENT: Final = 1
ET_DYN: Final = 3
EM_X86_64: Final = 62

PT_LOAD: Final = 1
PT_DYNAMIC: Final = 2
PT_GNU_EH_FRAME: Final = 0x6474_E550
PF_X: Final = 1
PF_R: Final = 4

SHT_SYMTAB: Final = 2
SHT_DYNSYM: Final = 11
STB_GLOBAL: Final = 1
"""The upper four bits of `Symbol.info` for an exported symbol."""
STT_FUNC: Final = 2
"""The lower four bits of `Symbol.info` for a function."""

DT_NULL: Final = 0
DT_HASH: Final = 4
DT_STRTAB: Final = 5
DT_SYMTAB: Final = 6
DT_STRSZ: Final = 10
DT_SYMENT: Final = 11
DT_SONAME: Final = 14
DT_VERSYM: Final = 0x6FFF_FFF0
DT_VERDEF: Final = 0x6FFF_FFFC
DT_VERDEFNUM: Final = 0x6FFF_FFFD

VER_DEF_CURRENT: Final = 1
VER_FLG_BASE: Final = 1


@c_struct("Elf64_Ehdr", "e_")
class FileHeader(Struct):
    """The file header, which locates the tables of program headers and section headers."""

    ident: Annotated[tuple[int, ...], Byte * 16]
    type: UShort
    machine: UShort
    version: UInt
    entry: ULong = 0
    phoff: ULong
    shoff: ULong = 0
    flags: UInt = 0
    ehsize: UShort
    phentsize: UShort
    phnum: UShort
    shentsize: UShort = 0
    shnum: UShort = 0
    shstrndx: UShort = 0


@c_struct("Elf64_Phdr")
class ProgramHeader(Struct):
    """A segment: a byte range of the file, and its address in memory."""

    p_type: UInt
    p_flags: UInt
    p_offset: ULong
    p_vaddr: ULong
    p_paddr: ULong = 0
    p_filesz: ULong
    p_memsz: ULong
    p_align: ULong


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
    other: UChar = 0
    shndx: UShort
    value: ULong
    size: ULong


@c_struct("Elf64_Dyn", "d_")
class DynamicEntry(Struct):
    """A fact for the dynamic linker, such as the address of a table. `un` is its value, named after the C union `d_un`."""

    tag: Long
    un: ULong


@c_struct("Elf64_Verdef", "vd_")
class VersionDefinition(Struct):
    """A symbol version with the index `ndx`. `aux` and `next` are the distances to its name and to the next version."""

    version: UShort
    flags: UShort
    ndx: UShort
    cnt: UShort
    hash: UInt
    aux: UInt
    next: UInt


@c_struct("Elf64_Verdaux", "vda_")
class VersionName(Struct):
    """The name of a symbol version, as a string table offset."""

    name: UInt
    next: UInt = 0
