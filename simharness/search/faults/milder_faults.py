"""Propose weaker versions of one fault, for `DrawnOrigin.narrower` and `DrawnOrigin.milder`.

Smaller numbers come from the test's own strategies in `Faults`, so the result is still a fault that
the test could inject. With `duration_ms=sim.ints(500, 5_000)`, a pause never shrinks below 500 ms.
A strategy cannot list its values, so we sample it: a *choice* is one of Hypothesis' primitive random
decisions, and our integer strategies map a first choice below `POOL` to their favoured values.
"""

from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any, Final

from hypothesis import strategies as st
from msgspec import structs

from simharness.search.draws._hypothesis import draw_from
from simharness.search.draws.numbers import POOL
from simharness.search.faults.allowed import Faults
from simharness.search.faults.state import FaultState
from simharness.search.shrink.passes import bisection_points
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import kinds_of
from simharness.simulator.scenario.fault_interfaces import Source
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import describe_exception, shown
from simharness.support.units import NS_PER_MS

_STRENGTHS: Final = (
    *("duration_ms", "down_ms", "floor_ms", "stall_ms"),
    *("factor_x100", "loss_ppm", "duplicate_ppm", "stall_ppm", "drift_ppm"),
)
"""The options whose smaller values give milder faults. Most others select something, such as a connection."""


def narrower_faults(fault: Mutation, allowed: Faults, base: Scenario) -> Iterator[Mutation]:
    """Yield variants of a fault in the scenario `base` that hit fewer links or peers."""
    exposed = FaultState(base, kinds_of(base, KINDS), allowed.peers).exposed

    def has_exposed(peers: Iterable[str]) -> bool:
        return any(peer in exposed or peer.startswith("@") for peer in peers)  # "@" starts a placeholder

    return iter(fault.narrower(has_exposed))


def milder_faults(fault: Mutation, allowed: Faults) -> Iterator[Mutation]:
    """Yield the variants that a fault proposes itself, and then those with one milder field, the duration first."""
    yield from _own_variants(fault)
    sources = fault.sources()
    for field in sorted(sources, key=lambda field: field != "duration_ns"):
        for value in _milder_values(sources[field], getattr(fault, field), allowed):
            yield structs.replace(fault, **{field: value})


def _own_variants(fault: Mutation) -> list[Mutation]:
    """Call `milder`, which a user may have written."""
    where = f"{type(fault).__name__}.milder"
    try:
        variants = list(fault.milder())
    except Exception as error:
        raise ArgumentError(where, f"raised {describe_exception(error)}") from error
    for variant in variants:
        if type(variant) is not type(fault) or (variant.at_ns, variant.peers_hit()) != (fault.at_ns, fault.peers_hit()):
            rule = f"gives {shown(variant)}. Keep the class, the time and the peer, as `msgspec.structs.replace` does"
            raise ArgumentError(where, rule)
    return variants


def _milder_values(source: Source, current: Any, allowed: Faults) -> list[Any]:
    if isinstance(source, str):
        return smaller_values(allowed, source, current or 0) if source in _STRENGTHS else []
    position = source.index(current) if current in source else 0
    return [source[index] for index in bisection_points(position)]


def smaller_values(allowed: Faults, option: str, current: int) -> list[int]:
    """Return the values of an option that a binary search tries in place of `current`. Times are in nanoseconds."""
    scale = NS_PER_MS if option.endswith("_ms") else 1
    values = [value * scale for value in _simplest_values(getattr(allowed, option))]
    smaller = [value for value in values if abs(value) < abs(current)]
    return [smaller[index] for index in bisection_points(len(smaller))]


@cache
def _simplest_values(numbers: st.SearchStrategy[int]) -> list[int]:
    """Return the values that take the fewest choices, by magnitude. In our strategies these are round numbers."""
    choice_counts = {}
    for choice in range(POOL):
        for value, used_choices in draw_from(numbers, (choice,)):
            choice_counts[value] = len(used_choices)
    fewest = min(choice_counts.values(), default=0)
    return sorted([value for value, count in choice_counts.items() if count == fewest], key=abs)
