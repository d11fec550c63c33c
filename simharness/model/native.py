"""Types that the compiled build replaces by native ones.

`i64` is a signed machine word in a compiled module, and `int` otherwise. Only the compiler needs `mypy_extensions`.
"""

from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from mypy_extensions import i64
else:
    i64 = int

__all__ = ["Fields", "i64"]


class Fields(msgspec.Struct, gc=False):
    """A few named values that stay inside the package. They are built several times faster than a named tuple.

    The compiled build makes each direct subclass a native class (`.build/compile_modules.py`). So use only its constructor, its
    attributes and `==`, and no function of msgspec.
    """
