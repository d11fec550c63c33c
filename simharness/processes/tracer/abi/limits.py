"""Limits of paths and arrays."""

from typing import Final

HEADERS: Final = ("linux/limits.h", "linux/binfmts.h", "linux/uio.h")

NAME_MAX: Final = 255
PATH_MAX: Final = 4096
UIO_MAXIOV: Final = 1024
BINPRM_BUF_SIZE: Final = 256
"""How many bytes of a script the kernel reads to find its `#!` line."""
