"""The base class of values that a run creates in large numbers."""

import msgspec


class Fields(msgspec.Struct, gc=False):
    """A few named values that stay inside the package. They are built several times faster than a named tuple.

    The compiled build makes each direct subclass a native class (`.build/compile_modules.py`). So use only its constructor, its
    attributes and `==`, and no function of msgspec.
    """
