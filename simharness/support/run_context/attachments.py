"""Lets a higher package keep typed data on a run context, which cannot import that type."""

from dataclasses import dataclass, field
from typing import TypeVar, cast

_T = TypeVar("_T")


@dataclass
class Attachments:
    """At most one instance of each class. Only the module that defines a class should ask for its instance."""

    _by_class: dict[type, object] = field(default_factory=dict)

    def get_or_create(self, cls: type[_T]) -> _T:
        """Return the instance of a class. The first call creates it, without arguments."""
        if cls not in self._by_class:
            self._by_class[cls] = cls()
        return cast("_T", self._by_class[cls])
