"""The base class of values that a run creates in large numbers."""

import msgspec


class Untracked(msgspec.Struct, gc=False):
    """A value that the garbage collector ignores. It is built several times faster than a named tuple.

    Compiled modules inherit this option, because mypyc ignores the keywords of a class.
    """
