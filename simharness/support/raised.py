"""An exception as data, so that another process can match it against `xfail(raises=...)`."""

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
        values = vars(error) | ({"errno": error.errno} if isinstance(error, OSError) else {})
        attributes = {name: value for name, value in values.items() if isinstance(value, int) or name == "__notes__"}
        message, members = "", []
        with suppress(Exception):  # a user's `__str__` may fail
            message = str(error)
        if all(type(value) in (str, int) and str(value) in message for value in error.args):
            attributes["args"] = error.args
        if isinstance(error, BaseExceptionGroup):
            attributes["message"], members = error.message, [cls.of(member) for member in error.exceptions]
        return cls(tuple(map(_qualified_name, type(error).__mro__[:-1])), message, attributes, tuple(members))

    def as_table(self) -> Any:
        """Return the field of the event."""
        return msgspec.to_builtins(self, enc_hook=str)

    def stand_in(self) -> BaseException:
        """Return an object for which `isinstance` and `str` answer as for the exception.

        The real class may need unknown arguments. Nothing is imported, because a class that a marker names is already loaded.
        """
        loaded = [BaseException]
        for kind in loaded:
            loaded += [other for other in type.__subclasses__(kind) if _qualified_name(other) in self.classes]
        bases = [kind for kind in dict.fromkeys(loaded) if not any(kind in other.__mro__[1:] for other in loaded)]
        namespace = {
            **{name: tuple(value) if name == "args" else value for name, value in self.attributes.items()},
            "exceptions": tuple([member.stand_in() for member in self.members]),
            "__class__": bases[0] if len(bases) == 1 else type("Bases", tuple(bases), {}),
            "__str__": lambda _: self.message,
        }
        error: BaseException = type("StandIn", (BaseException,), namespace)(self.message)
        return error


def _qualified_name(kind: type) -> str:
    return without_internals(f"{kind.__module__}.{kind.__qualname__}")
