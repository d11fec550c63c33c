"""Mask memory addresses in a program's output, because they differ between otherwise equal runs.

Most hexadecimal numbers are data, such as keys and offsets, and must be kept. So `event_log.py`
masks a number only if it is aligned, and either lies near the process's heap or appears in a `repr`
such as `<Order object at 0x7f10>`. The second case also covers addresses from other peers.

Numbering the addresses would keep objects distinct, but is not deterministic because Python reuses
memory. Instead, `MaskedString` prevents two masked strings from being taken as equal.
"""

import re
from collections.abc import Sequence
from typing import Final

from simharness.processes.shared.program_events import MASKED_ADDRESS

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
        number = int(match[0], 16)
        start = match.start()
        is_near_heap = any(abs(number - heap) < _HEAP_BYTES for heap in heaps)
        is_in_repr = text.endswith(" at ", 0, start) and text.count("<", 0, start) > 0 and ">" in text[start:]
        # Outside the usual range, a number is probably data, so we require both signs.
        is_address = (is_near_heap or is_in_repr) if number in _MAPPED else (is_near_heap and is_in_repr)
        return MASKED_ADDRESS if is_address and number % _ALIGNMENT == 0 else match[0]

    return _NUMBER.sub(mask, text) if "0x" in text else text
