"""The classes of all faults that have a short name, for tests that go through each of them."""

from simharness.simulator.plugins.fault_classes import named_faults
from simharness.simulator.scenario.faults.command import GiveCommand

FAULTS = named_faults()
PROPERTY_FAULTS = {kind: cls for kind, cls in FAULTS.items() if not cls.needs_driver}
MUTATION_TYPES = (*FAULTS.values(), GiveCommand)


def kinds_in(*families: type) -> tuple[str, ...]:
    """Return the kinds of some classes or whole families, in the given order and without duplicates."""
    return tuple(dict.fromkeys(cls.kind for family in families for cls in MUTATION_TYPES if issubclass(cls, family)))
