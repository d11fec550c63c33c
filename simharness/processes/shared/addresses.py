"""Masks the memory addresses that a program prints. They differ between equal runs, and libraries put them into many messages.

Most hexadecimal numbers are data, such as accounts, keys and offsets, so the digits alone decide nothing. A number is masked if
it is aligned, and either points to where the process has its objects, or is part of a `repr` such as `<Order object at 0x7f10>`.
That form also covers an address that another peer has sent. Numbering the addresses would keep objects apart, but it is not
deterministic, because Python reuses memory. Instead, two masked strings refuse to be equal: see `MaskedString`.
"""

import re
from collections.abc import Sequence
from typing import Final

from simharness.simulator.process_formats.program_events import MASKED_ADDRESS

GUEST_HEAPS: Final = (0x7FFF_F000_0000, 0xFFFF_F000_0000)
"""Where Linux maps memory if addresses are not random, as in an executable: on x86-64 and on arm64."""
_NUMBER: Final = re.compile(r"\b0x[0-9a-fA-F]{6,16}\b")
_ALIGNMENT: Final = 8
_HEAP_BYTES: Final = 1 << 30
_MAPPED: Final = range(1 << 32, 1 << 48)
"""Where a 64-bit process maps memory. Only an interpreter that is not position-independent has objects below."""


def mask_addresses(text: str, heaps: Sequence[int]) -> str:
    """Return a string without its memory addresses. `heaps` has an address in each heap of the process that has written it."""

    def mask(match: re.Match[str]) -> str:
        number, start = int(match[0], 16), match.start()
        is_own = any(abs(number - heap) < _HEAP_BYTES for heap in heaps)
        is_in_repr = text.endswith(" at ", 0, start) and text.count("<", 0, start) > 0 and ">" in text[start:]
        is_address = (is_own or is_in_repr) if number in _MAPPED else (is_own and is_in_repr)
        return MASKED_ADDRESS if is_address and number % _ALIGNMENT == 0 else match[0]

    return _NUMBER.sub(mask, text) if "0x" in text else text
