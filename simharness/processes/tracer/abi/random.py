"""Flags of `getrandom(2)`."""

from typing import Final

HEADERS: Final = ("linux/random.h",)

GRND_INSECURE: Final = 4
