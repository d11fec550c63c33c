"""The types of C, and how a value of each is read from and written to the memory of a guest."""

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
"""For arrays and padding. An array of `Char` ends at its first zero."""
Char: Final = ctypes.c_char
UChar: TypeAlias = Annotated[int, ctypes.c_ubyte]
Short: TypeAlias = Annotated[int, ctypes.c_short]
UShort: TypeAlias = Annotated[int, ctypes.c_ushort]
BigEndianUShort: TypeAlias = Annotated[int, ctypes.c_ushort.__ctype_be__]
Int: TypeAlias = Annotated[int, ctypes.c_int]
"""As the argument of a call it fills half of a register. The other half is undefined."""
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
    """An integer type, for a value that is not part of a struct."""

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
        """Write a value, unless the pointer is null. That is how a guest declines a result."""
        if address:
            memory.write(address, self.pack(value))

    def store_array(self, memory: Memory, address: int, values: Iterable[int]) -> None:
        """Write values, unless the pointer is null."""
        if address:
            memory.write(address, b"".join(map(self.pack, values)))


USHORT, INT, UINT, LONG, ULONG = map(Scalar, "HiIlL")
POINTER: Final = ULONG

if TYPE_CHECKING:

    class _Structure:
        """Stands for `ctypes.Structure`, whose own stub would let a misspelt field pass."""

        @classmethod
        def from_buffer_copy(cls, data: bytes, offset: int = 0) -> Self: ...

        def __bytes__(self) -> bytes: ...

else:
    _Structure = ctypes.Structure


class Struct(_Structure):
    """The base of each class with `@c_struct`. `bytes(value)` is its content.

    A value that was read keeps its padding. So a handler can read a struct, change a field, and write it back.
    """

    __slots__ = ()
    C_TYPE: ClassVar[str]
    C_PREFIX: ClassVar[str]
    SIZE: ClassVar[int]

    @classmethod
    def offset(cls, field: str) -> int:
        """Return where a field begins."""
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
        """Return where it is in the tracer, for a call of the tracer itself."""
        return ctypes.addressof(self)  # type: ignore[arg-type]  # see `_Structure`

    def write(self, memory: Memory, address: int) -> None:
        """Write it to an address. A null pointer raises EFAULT."""
        memory.write(address, bytes(self))

    def store(self, memory: Memory, address: int) -> None:
        """Write it, unless the pointer is null. That is how a guest declines a result."""
        if address:
            memory.write(address, bytes(self))


_Class = TypeVar("_Class", bound=type[Struct])


@dataclass_transform(kw_only_default=True)
def c_struct(c_type: str, prefix: str = "") -> Callable[[_Class], _Class]:
    """Lay out the annotated fields of a class as a C compiler does. In C, the name of each field begins with `prefix`.

    A field whose name begins with an underscore is padding, or stands for fields that the tracer never uses. A field that the
    constructor is not given is zero; a default only tells the type checker that this is intended.
    """

    def lay_out(declared: _Class) -> _Class:
        annotations = inspect.get_annotations(declared)
        fields = [(name, getattr(kind, "__metadata__", (kind,))[0]) for name, kind in annotations.items()]
        members = {"__module__": declared.__module__, "__doc__": declared.__doc__, "C_TYPE": c_type, "C_PREFIX": prefix}
        laid_out: Any = type(declared.__name__, (Struct,), {**members, "_fields_": fields, "__slots__": ()})
        laid_out.SIZE = ctypes.sizeof(laid_out)
        return laid_out  # type: ignore[no-any-return]

    return lay_out
