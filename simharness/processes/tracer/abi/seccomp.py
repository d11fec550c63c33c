"""Filters of system calls (`seccomp(2)`). `containment/confinement.py` has what both runtimes use."""

from typing import Final

HEADERS: Final = ("linux/seccomp.h",)

SECCOMP_FILTER_FLAG_SPEC_ALLOW: Final = 4
SECCOMP_RET_TRACE: Final = 0x7FF0_0000
