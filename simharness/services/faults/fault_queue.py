"""The order in which a search tries single faults.

Similar interactions are grouped into *sites*, and each occurrence is a *visit*. The list is tried
breadth first: each site's first visit, then its last, then the rest. This sends most of a polling
loop to the back. Sites, and whether a request writes, are guessed from the request's text, so they
only affect the order. A wrong guess slows the search but cannot falsify its summary.

A search that resumes takes the least recently tried entries first (see `history.py`).
"""

from collections import Counter, deque
from collections.abc import Mapping
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.processes.shared.interactions import RequestEffect, Site
from simharness.services.faults.fault_list import Entry
from simharness.services.faults.fault_variant import FaultVariant
from simharness.services.faults.history import entry_key, is_turn_of_top
from simharness.services.faults.planned_example import Findings, Isolation, PlannedExample, PlannedFault

_EFFECT_WEIGHTS: Final = {
    RequestEffect.WRITE: 1,
    RequestEffect.MAY_WRITE: 1,
    RequestEffect.READ: 2,
    RequestEffect.ROUTINE: 6,
}
"""Lower weights run sooner. Most bugs need a fault between two writes, whereas routine traffic such
as a handshake runs no user code."""
_KNOWN_SITE_WEIGHT: Final = 8
"""Makes the other queues prefer sites that the fault list does not cover."""


class QueuedFault(NamedTuple):
    """An entry, with the example that tries it and its place in the queue."""

    last_turn: int
    """The latest earlier search that took this fault, or 0."""
    cost: int
    """Among faults with the same `last_turn`, the cheapest runs first."""
    depth: int
    """The visit's rank among the visits of its site. It breaks ties."""
    planned: PlannedExample
    entry: Entry
    key: str
    """Its name in the history."""


class FaultQueue:
    """Faults that have yet to be tried. `waiting` is always sorted by last turn, cost and depth."""

    def __init__(self, limit: int | None = None, last_turns: Mapping[str, int] | None = None) -> None:
        self._last_turns = last_turns or {}
        self.waiting: deque[QueuedFault] = deque()
        self._limit = limit
        self._taken_count = 0
        self._earlier_visits = Counter[Site]()
        """The visits in all runs added so far. A new run's visits rank behind them."""

    def add(self, run: PlannedExample, findings: Findings, known_sites: frozenset[Site] = frozenset()) -> list[Entry]:
        """Queue each variant at each fault point of a run, and return their entries in chronological order."""
        total_visits = Counter(point.visit.site for point in findings.points)
        visits_so_far = Counter[Site]()
        new_faults = [self._queued_isolation(run, isolation) for isolation in findings.isolations]
        for point in findings.points:
            visit = point.visit
            site = visit.site
            visits_so_far[site] += 1
            depth = self._earlier_visits[site] + _rank_visit(visits_so_far[site], total_visits[site])
            cost = depth * _EFFECT_WEIGHTS[visit.effect]
            if site in known_sites:
                cost *= _KNOWN_SITE_WEIGHT
            for variant in point.variants:
                fault = PlannedFault(variant, visit, point.nth, findings.blocks[point.block])
                planned = replace(run, faults=(*run.faults, fault))
                entry = Entry(site, point.request, variant, visit.effect.can_write)
                key = entry_key(site, point.nth, variant.name)
                last_turn = self._last_turns.get(key, 0)
                new_faults.append(QueuedFault(last_turn, cost * variant.weight, depth, planned, entry, key))
        self._earlier_visits += total_visits
        in_order = sorted((*self.waiting, *new_faults), key=attrgetter("last_turn", "cost", "depth"))
        self.waiting = deque(in_order[: self._limit])
        return [queued.entry for queued in new_faults]

    def _queued_isolation(self, run: PlannedExample, isolation: Isolation) -> QueuedFault:
        """Return the isolation of some members. Those are few, and go before all other faults."""
        site = Site(service="", type="members", other="", summary=" and ".join(isolation.near))
        entry = Entry(site, isolation.block + 1, FaultVariant.ISOLATED)
        key = entry_key(site, entry.request, entry.variant.name)
        return QueuedFault(self._last_turns.get(key, 0), 0, 0, replace(run, isolation=isolation), entry, key)

    def take(self) -> QueuedFault:
        """Remove and return the next fault."""
        queued = self.waiting[0]
        if is_turn_of_top(self._taken_count):
            queued = min(self.waiting, key=attrgetter("cost", "depth"))
        self.waiting.remove(queued)
        self._taken_count += 1
        return queued


def _rank_visit(nth: int, total: int) -> int:
    """Rank a site's visits from 1: the first, then the last, then the rest in order."""
    if nth == 1:
        return 1
    if nth == total:
        return 2
    return nth + 1
