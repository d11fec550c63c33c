"""What a handler of a system call is, and how it gets its arguments."""

import errno
import inspect
import struct
from collections.abc import Callable
from dataclasses import dataclass
from operator import itemgetter
from typing import Any, Final, TypeAlias, TypeVar

from simharness.processes.tracer.abi.c_types import Int
from simharness.processes.tracer.abi.native import ARGUMENTS, CALL_NUMBERS
from simharness.processes.tracer.calls.action import CallAction
from simharness.processes.tracer.shared.guest_script import REQUEST_CALL
from simharness.processes.tracer.threads import Waiting

HandlerResult: TypeAlias = int | CallAction | Waiting[int | CallAction]
"""A handler returns the result of the call, an `CallAction`, or a generator that waits and then returns one of these.

A handler may raise OSError, which fails the call.
"""
_Function = TypeVar("_Function", bound=Callable[..., HandlerResult])


class NotSimulatedCallError(OSError):
    """A call, or a use of it, that the tracer lacks. The call fails, and so does the run unless it tolerates `what`."""

    def __init__(self, what: str, code: int = errno.ENOSYS) -> None:
        super().__init__(code, what)
        self.what = what


@dataclass(frozen=True, slots=True)  # each stop reads its fields, and slots are faster than those of a named tuple
class CallHandler:
    """The function for one call."""

    name: str
    function: Callable[..., HandlerResult]
    unpack: Callable[[Any], tuple[int, ...]]
    pick: Callable[[tuple[int, ...]], tuple[int, ...]]
    """`pick(unpack(registers))` are its arguments."""


HANDLERS: Final[dict[int, CallHandler]] = {}
"""By the number of the call."""
_NUMBERS: Final = {**CALL_NUMBERS, "request": REQUEST_CALL}


def handles(*names: str) -> Callable[[_Function], _Function]:
    """Register a function for these calls. It gets the thread, and as many arguments of the call as it has further parameters.

    A parameter with the type `Int` gets the lower half of its register. Each call also needs a row in `table.py`.
    """

    def register(function: _Function) -> _Function:
        _, *parameters = inspect.signature(function).parameters.values()
        codes = {
            index: "i4x" if parameter.annotation == Int else "q"
            for index, parameter in zip(ARGUMENTS, parameters, strict=False)
        }
        # One `unpack` reads all arguments from the registers: half of one, all of one, or none of it. A loop would be slower.
        unpack = struct.Struct("".join(codes.get(index, "8x") for index in range(max(ARGUMENTS) + 1))).unpack_from
        # The registers lie in another order than the arguments. `itemgetter` returns a tuple only for several items.
        pick: Any = itemgetter(*map(sorted(codes).index, codes)) if len(codes) > 1 else tuple
        for name in filter(_NUMBERS.__contains__, names):  # arm64 lacks the older calls
            assert _NUMBERS[name] not in HANDLERS, name
            HANDLERS[_NUMBERS[name]] = CallHandler(name, function, unpack, pick)
        return function

    return register
