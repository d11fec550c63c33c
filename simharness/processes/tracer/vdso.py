"""Build the vDSO that guests get on x86-64, in place of the kernel's.

The vDSO (`vdso(7)`) is a small library that Linux maps into every process, so that programs can read
the clock without a system call. Ours reads virtual time from the clock page (`clock_page.py`). Its
source is `vdso.s`, and the assembled bytes are here, so that installing needs no compiler.

C libraries and the runtimes of Go and Rust each parse the vDSO themselves. It therefore has every
table that one of them requires: symbols, their hash table, and their versions.
"""

from mmap import PAGESIZE
from typing import Final

from simharness.processes.tracer.abi import elf
from simharness.processes.tracer.abi.c_types import UINT, ULONG, USHORT, aligned
from simharness.processes.tracer.symbols import FunctionSymbol

CODE: Final = bytes.fromhex(
    "0000000000000000"  # page_address
    # read_page
    "4c8b05f1ffffff4d85c07423498b104885d27e1b49ff08490faf5008498b04084829d031d2b900ca9a3b48f7f1f8c3f9c3"
    # __vdso_clock_gettime
    "83ff1f772fb910000000b8d20000000fa3f8720fb918000000b8210000000fa3f87311e8a7ffffff720a4889064889560831c0c3"
    "b8e40000000f05c3"
    # __vdso_gettimeofday
    "4885ff74264885f67521b918000000e87fffffff721548890789d031d2b9e8030000f7f14889470831c0c3b8600000000f05c3"
    # __vdso_time
    "b918000000e856ffffff72094885ff7403488907c3b8c90000000f05c3"
    # the unwind information
    "000000011b033b100000000100000040ffffff2c0000001400000000000000017a5200017810011b0c070890010000"
    "100000001c0000000cffffffbd0000000000000000000000"
)
FUNCTIONS: Final = (
    FunctionSymbol("__vdso_clock_gettime", offset=0x39, size=0x3C),
    FunctionSymbol("__vdso_gettimeofday", offset=0x75, size=0x33),
    FunctionSymbol("__vdso_time", offset=0xA8, size=0x1D),
)
"""The exported functions, with their offsets in `CODE`. For any other, such as `getcpu`, programs make the system call."""
UNWIND_HEADER: Final = range(0xC8, 0xDC)
"""The offsets of `unwind_header` in `CODE`."""

_PROGRAM_HEADERS: Final = 3
_CODE_OFFSET: Final = elf.FileHeader.SIZE + _PROGRAM_HEADERS * elf.ProgramHeader.SIZE
PAGE_ADDRESS_OFFSET: Final = _CODE_OFFSET
"""Where the image holds the address of the clock page. While that is 0, each function makes its system call."""

_LIBRARY_NAME: Final = "linux-vdso.so.1"
_VERSION: Final = "LINUX_2.6"
_VERSION_INDEX: Final = 2
"""The index 1 belongs to the base version, which only names the library."""
_NAME_HASHES: Final = {_LIBRARY_NAME: 0x0DEE_BFA1, _VERSION: 0x03AE_75F6}
"""The names of the versions, with their ELF hashes."""
_STRINGS: Final = "\0".join(("", _LIBRARY_NAME, _VERSION, *[function.name for function in FUNCTIONS], "")).encode()


def build_image() -> bytes:
    """Return the library as it lies in memory: the headers, the code, the tables, and the dynamic section."""
    image = bytearray(_CODE_OFFSET) + CODE

    def append(table: bytes) -> int:
        offset = aligned(len(image), ULONG.size)
        image[len(image) :] = bytes(offset - len(image)) + table
        return offset

    dynamic_entries = {
        elf.DT_SONAME: _string_offset(_LIBRARY_NAME),
        elf.DT_STRTAB: append(_STRINGS),
        elf.DT_STRSZ: len(_STRINGS),
        elf.DT_SYMTAB: append(_symbol_table()),
        elf.DT_SYMENT: elf.Symbol.SIZE,
        elf.DT_HASH: append(_hash_table()),
        elf.DT_VERSYM: append(USHORT.pack(0) + USHORT.pack(_VERSION_INDEX) * len(FUNCTIONS)),
        elf.DT_VERDEF: append(_version_definition(_LIBRARY_NAME) + _version_definition(_VERSION)),
        elf.DT_VERDEFNUM: len(_NAME_HASHES),
        elf.DT_NULL: 0,
    }
    dynamic_offset = append(
        b"".join(bytes(elf.DynamicEntry(tag=tag, un=value)) for tag, value in dynamic_entries.items())
    )
    image[:_CODE_OFFSET] = _headers(dynamic_offset, len(image))
    return bytes(image)


def _string_offset(name: str) -> int:
    return _STRINGS.index(f"{name}\0".encode())


def _symbol_table() -> bytes:
    table = bytes(elf.Symbol.SIZE)  # the first symbol is always empty
    for function in FUNCTIONS:
        symbol = elf.Symbol(
            name=_string_offset(function.name),
            info=elf.STB_GLOBAL << 4 | elf.STT_FUNC,
            shndx=1,  # there are no sections, but 0 would mean that the symbol is undefined
            value=_CODE_OFFSET + function.offset,
            size=function.size,
        )
        table += bytes(symbol)
    return table


def _hash_table() -> bytes:
    """Return a table with a single bucket, whose chain leads from the last symbol to the first."""
    buckets = [len(FUNCTIONS)]
    chain = [0, *range(len(FUNCTIONS))]
    return b"".join(map(UINT.pack, (len(buckets), len(chain), *buckets, *chain)))


def _version_definition(name: str) -> bytes:
    is_base = name == _LIBRARY_NAME
    definition = elf.VersionDefinition(
        version=elf.VER_DEF_CURRENT,
        flags=elf.VER_FLG_BASE if is_base else 0,
        ndx=1 if is_base else _VERSION_INDEX,
        cnt=1,
        hash=_NAME_HASHES[name],
        aux=elf.VersionDefinition.SIZE,
        next=elf.VersionDefinition.SIZE + elf.VersionName.SIZE if is_base else 0,
    )
    return bytes(definition) + bytes(elf.VersionName(name=_string_offset(name)))


def _headers(dynamic_offset: int, image_size: int) -> bytes:
    file_header = elf.FileHeader(
        ident=(*b"\x7fELF", elf.ELFCLASS64, elf.ELFDATA2LSB, elf.EV_CURRENT),
        type=elf.ET_DYN,
        machine=elf.EM_X86_64,
        version=elf.EV_CURRENT,
        phoff=elf.FileHeader.SIZE,
        ehsize=elf.FileHeader.SIZE,
        phentsize=elf.ProgramHeader.SIZE,
        phnum=_PROGRAM_HEADERS,
    )
    whole_image = _segment(elf.PT_LOAD, elf.PF_R | elf.PF_X, range(image_size), PAGESIZE)
    dynamic_section = _segment(elf.PT_DYNAMIC, elf.PF_R, range(dynamic_offset, image_size), ULONG.size)
    unwind_offsets = range(_CODE_OFFSET + UNWIND_HEADER.start, _CODE_OFFSET + UNWIND_HEADER.stop)
    unwind_header = _segment(elf.PT_GNU_EH_FRAME, elf.PF_R, unwind_offsets, UINT.size)
    return bytes(file_header) + whole_image + dynamic_section + unwind_header


def _segment(kind: int, flags: int, offsets: range, alignment: int) -> bytes:
    header = elf.ProgramHeader(
        p_type=kind,
        p_flags=flags,
        p_offset=offsets.start,
        p_vaddr=offsets.start,
        p_filesz=len(offsets),
        p_memsz=len(offsets),
        p_align=alignment,
    )
    return bytes(header)
