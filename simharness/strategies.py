"""Hypothesis strategies for relays, seeds and whole scenarios.

The most common strategies, such as `sim.meshes` and `sim.ints`, are at the top level.

Example:
    >>> class BehindRelay(Store):
    ...     scenarios = sim.strategies.relayed({SERVER: 1, CLIENT: 2})
"""

from simharness.search.draws.numbers import seeds as seeds
from simharness.stateful.seeded_examples import scenarios as scenarios
from simharness.stateful.strategies import peer_ids as peer_ids
from simharness.stateful.strategies import relayed as relayed
from simharness.stateful.strategies import relays as relays
