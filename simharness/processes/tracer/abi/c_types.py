"""Declare C types, and read and write their values in the memory of a traced process (a *guest*).

Aliases such as `Int` annotate the fields of a `@c_struct` class: type checkers see a Python `int`,
and the decorator sees the ctypes type. Upper-case objects such as `INT` access a single integer, as
in `INT.read(thread, address)`.
"""

import ctypes
import errno
import inspect
import struct
from collections.abc import Callable, Iterable
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    ClassVar,
    Final,
    Protocol,
    Self,
    TypeAlias,
    TypeVar,
    dataclass_transform,
)

from simharness.processes.net.errors import failure

Byte: Final = ctypes.c_ubyte
"""The element type for binary arrays and padding. A `Char` array would end at its first zero."""
Char: Final = ctypes.c_char
UChar: TypeAlias = Annotated[int, ctypes.c_ubyte]
Short: TypeAlias = Annotated[int, ctypes.c_short]
UShort: TypeAlias = Annotated[int, ctypes.c_ushort]
BigEndianUShort: TypeAlias = Annotated[int, ctypes.c_ushort.__ctype_be__]
Int: TypeAlias = Annotated[int, ctypes.c_int]
"""On a system call handler's parameter, this also discards the undefined upper half of the register."""
UInt: TypeAlias = Annotated[int, ctypes.c_uint]
Long: TypeAlias = Annotated[int, ctypes.c_long]
ULong: TypeAlias = Annotated[int, ctypes.c_ulong]
Pointer: TypeAlias = ULong

INT_MAX: Final = 2**31 - 1


def as_int(value: int) -> int:
    """Return the lower half of a register as an `int`."""
    return (value + 2**31) % 2**32 - 2**31


def as_uint(value: int) -> int:
    """Return the lower half of a register as an `unsigned int`."""
    return value % 2**32


def aligned(size: int, unit: int) -> int:
    """Round a size up to a multiple of `unit`."""
    return size + -size % unit


class Memory(Protocol):
    """The address space of a guest. Both methods raise EFAULT for a bad address."""

    def read(self, address: int, size: int) -> bytes:
        """Return `size` bytes, or fewer at the end of a mapping."""

    def write(self, address: int, data: bytes) -> None:
        """Store bytes."""


class Scalar:
    """Reads and writes a standalone C integer. `code` is its format for the `struct` module."""

    def __init__(self, code: str) -> None:
        self._layout = struct.Struct(code)
        self.size = self._layout.size
        self.pack: Callable[[int], bytes] = self._layout.pack

    def read(self, memory: Memory, address: int) -> int:
        """Return the value at an address."""
        try:
            value: int = self._layout.unpack(memory.read(address, self.size))[0]
        except struct.error:  # it crosses the end of a mapping
            raise failure(errno.EFAULT) from None
        return value

    def read_array(self, memory: Memory, address: int, count: int) -> list[int]:
        """Return `count` values."""
        return [self.read(memory, address + index * self.size) for index in range(count)]

    def store(self, memory: Memory, address: int, value: int) -> None:
        """Write an optional result. A null pointer means that the guest does not want it."""
        if address:
            memory.write(address, self.pack(value))

    def store_array(self, memory: Memory, address: int, values: Iterable[int]) -> None:
        """Write values, unless the pointer is null."""
        if address:
            memory.write(address, b"".join(map(self.pack, values)))


USHORT: Final = Scalar("H")
INT: Final = Scalar("i")
UINT: Final = Scalar("I")
LONG: Final = Scalar("l")
ULONG: Final = Scalar("L")
POINTER: Final = ULONG

if TYPE_CHECKING:

    class _Structure:
        """Replaces `ctypes.Structure` for type checkers, since its stub accepts misspelt fields."""

        @classmethod
        def from_buffer_copy(cls, data: bytes, offset: int = 0) -> Self: ...

        def __bytes__(self) -> bytes: ...

else:
    _Structure = ctypes.Structure


class Struct(_Structure):
    """The base class for `@c_struct` classes. `bytes(value)` gives the C representation.

    Padding is preserved, so a handler can read a struct, change a field, and write it back.
    """

    __slots__ = ()
    C_TYPE: ClassVar[str]
    C_PREFIX: ClassVar[str]
    SIZE: ClassVar[int]

    @classmethod
    def offset(cls, field: str) -> int:
        """Return a field's offset in bytes."""
        offset: int = getattr(cls, field).offset
        return offset

    @classmethod
    def unpack(cls, data: bytes) -> Self:
        """Return the struct at the start of `data`. Missing bytes count as zeros."""
        return cls.from_buffer_copy(data.ljust(cls.SIZE, b"\0"))

    @classmethod
    def read(cls, memory: Memory, address: int) -> Self:
        """Return a copy of the struct at an address."""
        try:
            return cls.from_buffer_copy(memory.read(address, cls.SIZE))
        except ValueError:  # it crosses the end of a mapping
            raise failure(errno.EFAULT) from None

    @classmethod
    def read_array(cls, memory: Memory, address: int, count: int) -> list[Self]:
        """Return copies of `count` structs."""
        data = memory.read(address, count * cls.SIZE) if count else b""
        if len(data) < count * cls.SIZE:
            raise failure(errno.EFAULT)
        return [cls.from_buffer_copy(data, start) for start in range(0, len(data), cls.SIZE)]

    def own_address(self) -> int:
        """Return the struct's address in the tracer's memory, for the tracer's own system calls."""
        return ctypes.addressof(self)  # type: ignore[arg-type]  # see `_Structure`

    def write(self, memory: Memory, address: int) -> None:
        """Write the struct to the guest. A null pointer raises EFAULT."""
        memory.write(address, bytes(self))

    def store(self, memory: Memory, address: int) -> None:
        """Write an optional result. A null pointer means that the guest does not want it."""
        if address:
            memory.write(address, bytes(self))


_Class = TypeVar("_Class", bound=type[Struct])


@dataclass_transform(kw_only_default=True)
def c_struct(c_type: str, prefix: str = "") -> Callable[[_Class], _Class]:
    """Turn a class with annotated fields into a ctypes struct. Methods are not carried over.

    A field whose name starts with an underscore is padding, or covers C fields that we never use.
    Fields omitted from a constructor call are always zero; a default value only tells the type
    checker that the field may be omitted.

    Args:
        c_type: The type's name in C. The tests use it to check the layout.
        prefix: The prefix that the field names have in C, such as `st_`.
    """

    def lay_out(declared: _Class) -> _Class:
        fields = []
        for name, annotation in inspect.get_annotations(declared).items():
            # A field is either `Annotated[python_type, ctypes_type]` or a nested struct.
            field_type = annotation.__metadata__[0] if hasattr(annotation, "__metadata__") else annotation
            fields.append((name, field_type))
        members = {"__module__": declared.__module__, "__doc__": declared.__doc__, "C_TYPE": c_type, "C_PREFIX": prefix}
        laid_out: Any = type(declared.__name__, (Struct,), {**members, "_fields_": fields, "__slots__": ()})
        laid_out.SIZE = ctypes.sizeof(laid_out)
        return laid_out  # type: ignore[no-any-return]

    return lay_out
