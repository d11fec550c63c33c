"""The rules of membership and gossip."""

from typing import Final

from simharness.systems.swim.model.rules import Rules

GROUPS: Final[tuple[type[Rules], ...]] = ()
