"""Read an untrusted pickle for display, without importing or calling anything that it names.

A pickle is a program for a stack machine. `read_pickle` runs that program, but builds placeholders
instead of objects, which `payloads.py` then formats. For example, `{"price": Decimal("1.5")}` becomes
`PickledDict(["price", PickledObject(["Decimal", ("1.5",)])])`.

`pickletools` lists what each opcode pops (`stack_before`) and pushes (`stack_after`). The *memo* stores
values for later reuse. A *mark* on the stack begins a variable number of operands.
"""

import pickletools
from collections.abc import Sequence
from typing import Any, Final

MAX_OBJECT_ARGUMENTS: Final = 3
"""How many arguments of an object a report shows."""


class PickledDict(list[Any]):
    """A pickled dictionary as [key, value, key, value, ...], because placeholder keys may be unhashable."""


class PickledObject(list[Any]):
    """A placeholder for a pickled object: its class name, then its arguments, state and items."""


_MARK: Final = pickletools.markobject
_EMPTY_CONTAINER_OPCODES: Final = {
    "EMPTY_DICT": PickledDict,
    "EMPTY_LIST": list,
    "EMPTY_SET": list,
    "EMPTY_TUPLE": tuple,
}
_CONSTANTS: Final = {"NONE": None, "NEWTRUE": True, "NEWFALSE": False}
_APPEND_OPCODES: Final = ("APPEND", "APPENDS", "SETITEM", "SETITEMS", "ADDITEMS")
_CONTAINER_OPCODES: Final = {"DICT": PickledDict, "LIST": list, "FROZENSET": tuple} | dict.fromkeys(
    ("TUPLE", "TUPLE1", "TUPLE2", "TUPLE3"), tuple
)


def read_pickle(data: bytes) -> Any:
    """Return the value of a pickle, with placeholders for its dictionaries and objects.

    A malformed pickle raises `ValueError`, `LookupError`, `AttributeError` or `TypeError`.
    """
    stack: list[Any] = []
    memo: dict[Any, Any] = {}
    for opcode, argument, _ in pickletools.genops(data):
        if opcode.name == "MEMOIZE":
            memo[len(memo)] = stack[-1]
        elif opcode.name.endswith("PUT"):
            memo[argument] = stack[-1]
        elif opcode.name.endswith("GET"):
            stack.append(memo[argument])
        elif opcode.stack_after:
            stack.append(_apply_opcode(opcode.name, argument, _pop_operands(stack, opcode.stack_before)))
    return stack[-1]


def _pop_operands(stack: list[Any], before: Sequence[Any]) -> list[Any]:
    """Pop the operands that `before` describes. If it has a mark, that includes all items above the mark."""
    start = len(stack) - len(before)
    if _MARK in before:
        mark = len(stack) - 1 - stack[::-1].index(_MARK)
        del stack[mark]
        start = mark - before.index(_MARK)
    if start < 0:
        raise IndexError(start)
    operands = stack[start:]
    del stack[start:]
    return operands


def _apply_opcode(name: str, argument: Any, operands: list[Any]) -> Any:
    """Return what an opcode puts on the stack."""
    if name == "MARK":
        return _MARK
    if name in _CONSTANTS:
        return _CONSTANTS[name]
    if name in _EMPTY_CONTAINER_OPCODES:
        return _EMPTY_CONTAINER_OPCODES[name]()
    if name in _APPEND_OPCODES:
        operands[0].extend(operands[1:])
        return operands[0]
    if name in _CONTAINER_OPCODES:
        return _CONTAINER_OPCODES[name](operands)
    if name == "REDUCE" and operands[0] == ["encode"]:
        return operands[1][0].encode("latin-1")  # protocol 2 stores bytes as a call of `codecs.encode`
    if name.endswith("GLOBAL"):
        # Keep only the name. STACK_GLOBAL pops the module and the name, while GLOBAL has "module name".
        return PickledObject(operands[1:] or [argument.rpartition(" ")[2]])
    if operands and isinstance(operands[0], PickledObject):  # a call, or BUILD
        # Keep the name, and one more argument than is shown, for the ellipsis.
        return PickledObject([*operands[0], *operands[1:]][: MAX_OBJECT_ARGUMENTS + 2])
    return PickledObject(operands) if operands else argument
