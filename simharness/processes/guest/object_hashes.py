"""Makes the hashes of objects deterministic: they depend on the order of first use, not on memory addresses.

CPython hashes an object by its address if its class has no other `__hash__`. A set of such objects then has a different order in
each process. So this module replaces `object.__hash__`. All classes inherit the new function, also those from C code.

An object gets a serial number as its hash, except that a class is hashed by its name.
`install` runs in the *template*, the process from which peers are forked, and each peer then calls `start_program`.

Containers store the hashes of their keys, and not all containers can be rebuilt. The template
therefore loads this module first, and this module must import as little as possible. `typing`, for
example, fills caches and frozen sets with classes.
"""

from __future__ import annotations

import _contextvars
import ctypes
import gc
import sys
import types
from _weakref import ref  # `weakref` imports more modules
from itertools import count

from simharness.processes.guest.type_entries import replace_in_type

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, Final

_HASH_SLOT: Final = object.__basicsize__ + 13 * ctypes.sizeof(ctypes.c_void_p)
"""Offset of `tp_hash` in a type object: it follows the length and twelve other pointers."""
_WEAK_HASH: Final = object.__basicsize__ + 2 * ctypes.sizeof(ctypes.c_void_p)
"""Offset of the cached hash in a weak reference: it follows the object and the callback."""
_TYPE_POINTER: Final = object.__basicsize__ - ctypes.sizeof(ctypes.c_void_p)
"""Offset of the type in each object: it is the last field of the header."""
_NO_HASH: Final = -1
_FIRST_NUMBER: Final = 1 << 20
"""Where a program's numbers begin. The lower numbers are left to the template."""
_MIN_KEPT: Final = 1_000
_OWN_REFERENCES: Final = 2
"""Our references to a kept object: one in `_KeptNumber`, and one as the argument of `getrefcount`."""
_qualified_name: Final[Callable[[type], str]] = vars(type)["__qualname__"].__get__


class _WeakNumber(ref):  # type: ignore[type-arg]  # `typing` is not loaded yet
    """The hash of an object. It is forgotten when the object is gone."""

    __slots__ = ("address", "number")
    address: int
    number: int


class _KeptNumber:
    """The hash of an object that lacks weak references. We keep the object alive so that its address is not reused."""

    __slots__ = ("number", "target")
    number: int
    target: object


_numbers: dict[int, _WeakNumber | _KeptNumber] = {}
"""The hash of every live object that has been hashed, by address."""
_kept: dict[int, _KeptNumber] = {}
"""The entries of `_numbers` that keep their object alive."""
_next_number = [count(1)]
_release_threshold = [_MIN_KEPT]
"""The size of `_kept` at which we next release unused objects."""


def hash_by_number(self: object, /) -> int:
    """Return the hash of an object. It is assigned when the object is first hashed."""
    known = _numbers.get(id(self))
    return _assign_hash(self) if known is None else known.number


def _assign_hash(target: object) -> int:
    # Classes are hashed by name. Compiling a module hashes classes, so with serial numbers the
    # run would depend on whether the module's bytecode was cached.
    is_class = issubclass(type(target), type)
    number = hash(_qualified_name(target)) if is_class else next(_next_number[0])  # type: ignore[arg-type]  # it is a class
    address = id(target)
    try:
        weak = _numbers[address] = _WeakNumber(target, _forget)
        weak.address = address
        weak.number = number
    except TypeError:  # the type does not support weak references
        if len(_kept) >= _release_threshold[0]:
            _release_unused()
        kept = _numbers[address] = _kept[address] = _KeptNumber()
        kept.number = number
        kept.target = target
    return number


def _forget(number: _WeakNumber) -> None:
    _numbers.pop(number.address, None)


def _release_unused() -> None:
    """Release the objects that only this module refers to."""
    unused = [address for address, kept in _kept.items() if sys.getrefcount(kept.target) <= _OWN_REFERENCES]
    released = [(_numbers.pop(address), _kept.pop(address)) for address in unused]
    _release_threshold[0] = max(_MIN_KEPT, 2 * len(_kept))
    released.clear()  # only now, because finalizers may hash objects


def _hash_method(self: Any, /) -> int:
    return hash((hash_by_number(self.__self__), self.__func__))


def _hash_built_in(self: Any, /) -> int:
    return hash((hash_by_number(self.__self__), self.__name__))


_REPLACED: Final[tuple[tuple[type, Callable[[Any], int]], ...]] = (
    (object, hash_by_number),
    # These types have hash functions of their own, which also use addresses.
    (types.MethodType, _hash_method),
    (types.BuiltinMethodType, _hash_built_in),
    (types.MethodWrapperType, _hash_built_in),
    (_contextvars.ContextVar, hash_by_number),
)


def install() -> None:
    """Replace the hash function of all classes that hash by address. This is called before other modules are imported."""
    by_address = _hash_slot(object).value
    # A class that defines `__hash__` gets a C function that looks the method up. We borrow that function.
    by_method = _hash_slot(type("Hashed", (), {"__hash__": hash_by_number})).value
    kinds: list[type] = [object]
    for kind in kinds:  # the list grows until it has every class
        kinds += type.__subclasses__(kind)
        if _hash_slot(kind).value == by_address:
            _hash_slot(kind).value = by_method
    for kind, function in _REPLACED:
        _hash_slot(kind).value = by_method
        replace_in_type(kind, {"__hash__": function})
    for constant in (None, ..., NotImplemented):
        hash(constant)
    _rehash()


def _hash_slot(kind: type) -> ctypes.c_void_p:
    """Return a writable view of a type's `tp_hash` pointer."""
    return ctypes.c_void_p.from_address(id(kind) + _HASH_SLOT)


def _rehash() -> None:
    """Discard the hashes that weak references, caches, dictionaries and sets have stored, because they may have changed."""
    tracked = gc.get_objects()
    # The garbage collector does not list a dictionary that holds only built-in classes and constants.
    objects = [*tracked, *(container for container in gc.get_referents(*tracked) if not gc.is_tracked(container))]
    for container in objects:
        if isinstance(container, ref) and container() is not None:
            ctypes.c_ssize_t.from_address(id(container) + _WEAK_HASH).value = _NO_HASH
        elif type(container).__name__ == "_lru_cache_wrapper":
            container.cache_clear()
    for container in objects:
        is_hash_table = isinstance(container, dict | set) or type(container) is frozenset
        if is_hash_table and any(type(key) is not str for key in container):
            _rebuild(container)


def _rebuild(container: Any) -> None:
    """Reinsert a container's keys. A frozen set is briefly turned into a set, which has the same layout."""
    content = list(container.items() if isinstance(container, dict) else container)
    type_pointer = ctypes.c_void_p.from_address(id(container) + _TYPE_POINTER)
    original_type = type_pointer.value
    if type(container) is frozenset:
        type_pointer.value = id(set)
    container.clear()
    container.update(content)
    type_pointer.value = original_type


def start_program() -> None:
    """Restart the numbering at a fixed value, so that it does not depend on what the template imported."""
    _next_number[0] = count(_FIRST_NUMBER)


def isolate_numbering() -> Callable[[], None]:
    """Switch to a separate counter for the debugger. Return a function that switches back.

    Switching back forgets the hashes assigned in between. The program thus gets its usual numbers,
    even for objects that the debugger used first, such as `typing.Optional`.
    """
    program_counter = _next_number[0]
    known = _numbers.copy()
    _next_number[0] = count(-_FIRST_NUMBER)

    def end() -> None:
        _next_number[0] = program_counter
        for address in [address for address, number in _numbers.copy().items() if known.get(address) is not number]:
            _numbers.pop(address, None)
            _kept.pop(address, None)

    return end
