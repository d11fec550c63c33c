"""The classes of all registered assertions."""

from typing import Final

from simharness.simulator.plugins.registry import assertion_class, assertion_table

ASSERTION_TYPES: Final = tuple(of for name in assertion_table() if (of := assertion_class(name)) is not None)
