"""Register the functions that handle the system calls of traced programs.

When a thread stops before a system call, the dispatcher looks up its number in `HANDLERS`, decodes
the arguments from the registers, and calls the handler. A handler does one of the following:

- returns an integer, which becomes the call's result (a negative errno for failure);
- raises OSError, which fails the call with that errno;
- returns a `CallAction`, for example to let the kernel run the call;
- returns a generator, which yields a `Wait` each time it blocks, then ends in one of these ways.

Pointer arguments, often named `..._at`, are addresses in the traced process.
"""

import inspect
import struct
from collections.abc import Callable
from dataclasses import dataclass
from operator import itemgetter
from typing import Any, Final, TypeVar

from simharness.processes.tracer.abi.c_types import Int
from simharness.processes.tracer.abi.native import ARGUMENTS, CALL_NUMBERS
from simharness.processes.tracer.shared.guest_script import REQUEST_CALL
from simharness.processes.tracer.threads import HandlerResult

_Function = TypeVar("_Function", bound=Callable[..., HandlerResult])


# The fields are read on every system call, and slots are faster than a named tuple.
@dataclass(frozen=True, slots=True)
class CallHandler:
    """A registered handler, invoked as `function(machine, thread, *pick(unpack(registers)))`."""

    name: str
    function: Callable[..., HandlerResult]
    unpack: Callable[[Any], tuple[int, ...]]
    """Extracts the arguments from the registers, in register order."""
    pick: Callable[[tuple[int, ...]], tuple[int, ...]]
    """Reorders those values into argument order."""


HANDLERS: Final[dict[int, CallHandler]] = {}
"""Keyed by system call number, and filled as the handler modules are imported."""
_NUMBERS: Final = {**CALL_NUMBERS, "request": REQUEST_CALL}
"""`request` is a pseudo system call with which our code inside a process talks to the tracer."""

# `struct` formats for one 64-bit register.
_LOWER_HALF: Final = "i4x"
_WHOLE: Final = "q"
_SKIPPED: Final = "8x"


def handles(*names: str) -> Callable[[_Function], _Function]:
    """Register the decorated function as the handler of the named system calls.

    The function receives the machine and the thread, followed by as many of the call's arguments as it declares.
    Annotate a C `int` as `Int`, so that the undefined upper half of its register is ignored. Each
    call also needs a row in `table.py`.
    """

    def register(function: _Function) -> _Function:
        _machine, _thread, *parameters = inspect.signature(function).parameters.values()
        formats_by_register = {
            index: _LOWER_HALF if parameter.annotation == Int else _WHOLE
            for index, parameter in zip(ARGUMENTS, parameters, strict=False)
        }
        # One precompiled struct decodes all arguments, which is faster than a loop on every call.
        layout = "".join(formats_by_register.get(index, _SKIPPED) for index in range(max(ARGUMENTS) + 1))
        unpack = struct.Struct(layout).unpack_from

        register_order = sorted(formats_by_register)
        positions = [register_order.index(index) for index in formats_by_register]
        # `itemgetter` returns a tuple only for two or more items.
        pick: Any = itemgetter(*positions) if len(positions) > 1 else tuple

        for name in names:
            if name not in _NUMBERS:  # arm64 lacks older calls, such as `open`
                continue
            assert _NUMBERS[name] not in HANDLERS, name
            HANDLERS[_NUMBERS[name]] = CallHandler(name, function, unpack, pick)
        return function

    return register
