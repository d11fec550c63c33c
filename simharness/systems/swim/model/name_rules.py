"""The rules of names, metadata, joins and anti-entropy."""

from typing import Final

from simharness.systems.swim.model.rules import Rules

GROUPS: Final[tuple[type[Rules], ...]] = ()
