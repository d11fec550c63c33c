"""`i64` is a signed machine word in a compiled module, and `int` otherwise. Only the compiler needs `mypy_extensions`."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mypy_extensions import i64
else:
    i64 = int

__all__ = ["i64"]
