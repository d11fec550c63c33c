"""Draw a fault with Hypothesis. Its class makes the choices, through the interface `Draw`."""

from collections.abc import Callable, Sequence
from itertools import combinations
from typing import Any, Final, TypeVar

from hypothesis import strategies as st

from simharness.search.draws._hypothesis import Draws, composite
from simharness.search.draws.numbers import pick
from simharness.search.faults.allowed import Faults
from simharness.search.faults.state import FaultState
from simharness.simulator.plugins.fault_classes import fault_class
from simharness.simulator.scenario.fault_interfaces import Source, Targets
from simharness.simulator.scenario.mutations import Mutation
from simharness.support.units import NS_PER_MS

_Item = TypeVar("_Item")

_MAX_PEERS_TO_ENUMERATE: Final = 6
"""Six peers have 63 groups, the most that one draw can choose from."""


@composite
def faults_of_kind(draw: st.DrawFn, kind: str, allowed: Faults, state: FaultState, at_ns: int) -> Mutation:
    """Draw a fault of a kind that is possible now."""
    return fault_class(kind).draw(FaultDraw(draw, allowed, state), at_ns)


class FaultDraw:
    """Implements `Draw`, with the ranges in `allowed`."""

    def __init__(self, draw: st.DrawFn | Draws, allowed: Faults, state: Targets) -> None:
        self._draw = draw
        self._allowed = allowed
        self.state = state

    def pick(self, items: Sequence[_Item], where: Callable[[_Item], object] | None = None) -> _Item:
        """Choose one of the items that satisfy `where`."""
        return self._draw(pick(items) if where is None else pick(items).filter(where))

    def flag(self) -> bool:
        """Choose True or False."""
        return self._draw(st.booleans())

    def group(self, peers: tuple[str, ...], *, max_size: int) -> tuple[str, ...]:
        """Choose at least one peer. The group shrinks to one peer, and few peers need only one draw."""
        if len(peers) <= _MAX_PEERS_TO_ENUMERATE:
            return self.pick([group for size in range(1, max_size + 1) for group in combinations(peers, size)])
        # Order the sizes for shrinking: one peer is simplest, then half of the peers.
        sizes = tuple(dict.fromkeys((1, min(max_size, len(peers) // 2), *range(2, max_size + 1))))
        size = self._draw(st.sampled_from(sizes))
        chosen = self._draw(st.lists(pick(peers), min_size=size, max_size=size, unique=True))
        return tuple(peer for peer in peers if peer in chosen)

    def value(self, source: Source) -> Any:
        """Choose the value of a field."""
        if not isinstance(source, str):
            return self.pick(source)
        value = self._draw(getattr(self._allowed, source))
        return value * NS_PER_MS if source.endswith("_ms") else value
