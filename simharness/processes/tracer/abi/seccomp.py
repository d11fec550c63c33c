"""The `seccomp(2)` constants that only the tracer needs. See also `containment/confinement.py`."""

from typing import Final

HEADERS: Final = ("linux/seccomp.h",)

SECCOMP_FILTER_FLAG_SPEC_ALLOW: Final = 4
SECCOMP_RET_TRACE: Final = 0x7FF0_0000
