"""Describe an exception as data, so that another process can match it against `xfail(raises=...)`.

A simulated program fails in its own process, where `Raised.of` describes the exception for an event.
In pytest's process, `stand_in` turns the description into an object that pytest can match.
"""

from contextlib import suppress
from typing import Any

import msgspec

from simharness.support.internal_names import without_internals


class Raised(msgspec.Struct, frozen=True, omit_defaults=True):
    """The field `raised` of a `ProgramFailed` event. Unlike a pickle, it exists for every exception and runs no code."""

    classes: tuple[str, ...]
    """The qualified names of its class and of all base classes."""
    message: str
    attributes: dict[str, Any] = {}
    """Its notes, its plain `args`, and integers such as `errno`. Other values may hold secrets, or differ between runs."""
    members: tuple["Raised", ...] = ()
    """The exceptions of a group."""

    @classmethod
    def of(cls, error: BaseException) -> "Raised":
        """Describe an exception."""
        values = dict(vars(error))
        if isinstance(error, OSError):
            values["errno"] = error.errno
        attributes = {name: value for name, value in values.items() if isinstance(value, int) or name == "__notes__"}
        message = ""
        with suppress(Exception):  # a user's `__str__` may fail
            message = str(error)
        # Keep the arguments only if they reveal nothing beyond the message.
        if all(type(value) in (str, int) and str(value) in message for value in error.args):
            attributes["args"] = error.args
        members = []
        if isinstance(error, BaseExceptionGroup):
            attributes["message"] = error.message
            members = [cls.of(member) for member in error.exceptions]
        classes = tuple([_qualified_name(base) for base in type(error).__mro__ if base is not object])
        return cls(classes, message, attributes, tuple(members))

    def as_table(self) -> Any:
        """Return this description as plain data, for the event."""
        return msgspec.to_builtins(self, enc_hook=str)

    def stand_in(self) -> BaseException:
        """Return an object that behaves like the original exception under `isinstance` and `str`.

        The real class may need unknown arguments, so it is not instantiated. The stand-in overrides
        `__class__` instead, which `isinstance` respects.
        """
        bases = self._closest_loaded_classes()
        namespace = dict(self.attributes)
        if "args" in namespace:
            namespace["args"] = tuple(namespace["args"])  # JSON has turned it into a list
        namespace["exceptions"] = tuple([member.stand_in() for member in self.members])
        namespace["__class__"] = bases[0] if len(bases) == 1 else type("Bases", tuple(bases), {})
        namespace["__str__"] = lambda _: self.message
        error: BaseException = type("StandIn", (BaseException,), namespace)(self.message)
        return error

    def _closest_loaded_classes(self) -> list[type[BaseException]]:
        """Return the most derived of `classes` that exist in this process.

        Nothing needs importing, because any class that an `xfail` marker names is already loaded.
        """
        loaded = [BaseException]
        for base in loaded:  # a breadth-first search: the list grows as we go
            loaded += [subclass for subclass in type.__subclasses__(base) if _qualified_name(subclass) in self.classes]
        ancestors = [ancestor for cls in loaded for ancestor in cls.__mro__[1:]]
        return [cls for cls in dict.fromkeys(loaded) if cls not in ancestors]


def _qualified_name(kind: type) -> str:
    return without_internals(f"{kind.__module__}.{kind.__qualname__}")
