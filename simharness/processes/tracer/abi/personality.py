"""Flags of `personality(2)`."""

from typing import Final

HEADERS: Final = ("linux/personality.h",)

ADDR_NO_RANDOMIZE: Final = 0x4_0000
