"""Tell from bytecode which names a module's top-level code or a function reads.

This decodes the instructions itself, because `dis` takes seconds for all the modules of a service.
"""

import dis
import inspect
import sys
from collections.abc import Iterator
from types import CodeType
from typing import Final

_IMPORT_ALL: Final = ("*",)
_COMPREHENSIONS: Final = ("<listcomp>", "<setcomp>", "<dictcomp>", "<genexpr>")
_FLAG_BITS: Final = {
    "IMPORT_FROM": 0,
    "LOAD_ATTR": 1 if sys.version_info >= (3, 12) else 0,
    "LOAD_GLOBAL": 1,
    "LOAD_METHOD": 0,
    "LOAD_NAME": 0,
    "STORE_ATTR": 0,
    "STORE_GLOBAL": 0,
    "STORE_NAME": 0,
}
"""For each instruction that we decode, how many low bits of its argument are not part of the index of its name."""
_DECODED: Final = {dis.opmap[name]: name for name in _FLAG_BITS if name in dis.opmap}


class CodeNames:
    """The names that code reads, as ordered sets. This includes its classes and comprehensions, but not its functions."""

    def __init__(self, code: CodeType) -> None:
        self.attributes: dict[str, None] = {}
        self.assigned_attributes: dict[str, None] = {}
        self.variables: dict[str, None] = {}
        self.imported: dict[str, None] = {}
        """The names after `from ... import`."""
        self.imports_all = _IMPORT_ALL in code.co_consts
        aliases = []
        previous = ("", "")
        for instruction, name in _instructions(code):
            if instruction in ("LOAD_ATTR", "LOAD_METHOD"):
                self.attributes[name] = None
            elif instruction in ("LOAD_NAME", "LOAD_GLOBAL"):
                self.variables[name] = None
            elif instruction == "STORE_ATTR":
                self.assigned_attributes[name] = None
            elif instruction == "IMPORT_FROM":
                self.imported[name] = None
            elif previous[0] == "IMPORT_FROM":
                aliases.append((previous[1], name))
            previous = (instruction, name)
        self.used = self.attributes | {name: None for name, alias in aliases if alias in self.variables}
        """The names that it may use in other modules. A name that is imported only for the module's functions is not used."""
        if self.imports_all:
            self.used |= self.variables


def _instructions(code: CodeType) -> Iterator[tuple[str, str]]:
    """Yield each instruction of `_FLAG_BITS` with the name in its argument."""
    data = code.co_code
    high_bits = 0
    for opcode, argument in zip(data[::2], data[1::2], strict=True):
        if opcode in _DECODED:
            instruction = _DECODED[opcode]
            yield instruction, code.co_names[(high_bits | argument) >> _FLAG_BITS[instruction]]
        high_bits = (high_bits | argument) << 8 if opcode == dis.EXTENDED_ARG else 0
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            is_function = constant.co_flags & inspect.CO_OPTIMIZED and constant.co_name not in _COMPREHENSIONS
            if not is_function:
                yield from _instructions(constant)
