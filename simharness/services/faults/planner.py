"""Plans the examples of a service test: run it once without faults, then repeat that run with one fault at a time (ruling SV7).

A run without faults is a *baseline*. Each of its interactions and file changes is a *fault point*, and each variant at each
fault point is an entry of its *fault list*. An example repeats the baseline, with the same seeds and arguments, and adds one
entry. Runs are deterministic, so the example reaches that point for certain. A Pass can therefore say exactly what was tried,
and a failure has a single fault before any shrinking.

The obvious alternative is to draw a new run for each example, and to aim at classes of requests, the *sites*. But a site is a
guess from the text of a request. One visit would count for all, and the next run might not visit the site at all. Here sites,
and the guess whether a request writes, only sort the list. A wrong guess slows the search, and cannot make its summary wrong.

The order is breadth first: the first visit of each site, then its last, then the rest. Cheap variants and writes advance faster
than the others. A polling loop has many visits of one site, so most of it sinks to the end.

Some bugs need other arguments, another schedule or two faults. So fixed shares of the examples go to further baselines and
their faults, to a second fault during the recovery from a first, and to random faults. None of these counts towards the list.
"""

from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Iterator
from enum import Enum, auto
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.search.coverage.fault_list import Entry, EntryStatus, FaultList
from simharness.services.faults.planned_example import Findings, PlannedExample, PlannedFault
from simharness.simulator.process_formats.interactions import RequestEffect, Site

MAX_LAG: Final = 32
_MIN_LAG: Final = 4
_FIRST_START_EXAMPLES: Final = 16
"""This many examples follow the first one with the same start. Each further start lasts as long as all before it."""


class Planner(ABC):
    """Yields the examples of one search, and is told what each has found.

    It plans only when it is told a result, and then a fixed number of examples ahead. So the examples depend neither on the
    number of cores nor on the length of the search.

    Args:
        seed: The seed of the search.
        has_arguments: Whether the test draws arguments.
        shares_starts: Whether examples share their starts, and so their snapshots.
        max_lag: The most examples that can run at the same time.
        examples_before: The examples of earlier searches in the same result. The numbers in the list continue from there.
    """

    def __init__(
        self,
        seed: int,
        *,
        has_arguments: bool = False,
        shares_starts: bool = False,
        max_lag: int = MAX_LAG,
        examples_before: int = 0,
    ) -> None:
        self.fault_list = FaultList()
        self._seed, self._has_arguments, self._shares_starts = seed, has_arguments, shares_starts
        self._max_lag, self._examples_before = max_lag, examples_before
        self._planned_count = 0
        self._running: deque[PlannedExample] = deque()
        self._unread: deque[PlannedExample] = deque()
        self._set_up()
        self._plan_ahead()

    def examples(self) -> Iterator[PlannedExample | None]:
        """Yield examples without end. Yield None while the next one needs the result of an earlier one."""
        while True:
            yield self._unread.popleft() if self._unread else None

    def tell(self, findings: Findings) -> None:
        """Enter the result of the oldest example that has none yet."""
        planned, listed = self._running.popleft(), self.fault_list
        if planned.start:
            listed.shared_starts.add(planned.start)
        if not findings.is_rejected:
            listed.examples += 1
            listed.examples_with_effect += findings.has_effect
        self._enter(planned, findings, self._examples_before + listed.examples)
        self._plan_ahead()

    @abstractmethod
    def _set_up(self) -> None:
        """Create the state of the subclass."""

    @abstractmethod
    def _next_example(self, baseline: PlannedExample) -> PlannedExample | None:
        """Return the next example, or None to wait for a result. `baseline` is a new one, with the seeds for this example."""

    @abstractmethod
    def _enter(self, planned: PlannedExample, findings: Findings, example: int) -> None:
        """Enter the result of an example. Unless it is rejected, it has the number `example`."""

    def _plan_ahead(self) -> None:
        # The first example runs alone: all others depend on it. The lag then grows, as each result changes the plan less.
        lag = max(_MIN_LAG, min(self.fault_list.examples // 4, self._max_lag)) if self.fault_list.examples else 1
        while len(self._running) < lag and (planned := self._next_example(self._new_baseline())):
            self._planned_count += 1
            self._running.append(planned)
            self._unread.append(planned)

    def _new_baseline(self) -> PlannedExample:
        # A start takes seconds in each worker, so there are few. One would not do: it fixes the random state of the services.
        start = f"{self._seed} start {(max(self._planned_count - 1, 0) // _FIRST_START_EXAMPLES).bit_length()}"
        seed = f"{self._seed} {self._planned_count + 1}"
        return PlannedExample(
            seed, seed, is_simplest=not self._planned_count, start=start if self._shares_starts else ""
        )


class _Share(Enum):
    """The purpose of an example."""

    LIST = auto()
    BASELINE = auto()
    OTHER_LISTS = auto()
    RECOVERY = auto()
    RANDOM = auto()


_OPENING: Final = (_Share.LIST, _Share.LIST, _Share.BASELINE, _Share.BASELINE)
"""Follows the first example if the test draws arguments. The simplest ones often do little, so the list comes from the largest of
three baselines. Two faults come first, or a very short search would have none."""
_CYCLE: Final = (
    *(_Share.LIST, _Share.LIST, _Share.LIST, _Share.RANDOM),
    *(_Share.LIST, _Share.LIST, _Share.LIST, _Share.RECOVERY),
    *(_Share.LIST, _Share.BASELINE, _Share.LIST, _Share.RANDOM),
    *(_Share.LIST, _Share.RECOVERY, _Share.LIST, _Share.OTHER_LISTS),
)
_AFTER_THE_LIST: Final = (_Share.RANDOM, _Share.RECOVERY, _Share.OTHER_LISTS, _Share.RANDOM, _Share.BASELINE)
"""These take the turns of a list that is done."""
_EFFECT_WEIGHTS: Final = {
    RequestEffect.WRITE: 1,
    RequestEffect.MAY_WRITE: 1,
    RequestEffect.READ: 2,
    RequestEffect.ROUTINE: 6,
}
"""Most bugs need a fault between two writes. A handshake runs no code of the user."""
_KNOWN_SITE_WEIGHT: Final = 8
"""Outside the list, sites that its baseline does not visit come first. Nothing else would try them."""
_MAX_QUEUED: Final = 2_000
"""Outside the list, faults arrive faster than they are tried. Only the first of the order are kept."""


class _Queued(NamedTuple):
    order: tuple[int, int]
    planned: PlannedExample
    entry: Entry


class _Queue:
    """Faults that wait for their example, breadth first."""

    def __init__(self, limit: int | None = None) -> None:
        self.waiting: deque[_Queued] = deque()
        self._limit, self._earlier_visits = limit, Counter[Site]()

    def add(self, run: PlannedExample, findings: Findings, known: frozenset[Site] = frozenset()) -> list[Entry]:
        """Add each variant at each fault point of a run. Return their entries in the order of the run."""
        visits, seen, added = Counter(point.visit.site for point in findings.points), Counter[Site](), []
        for visit, nth, request, block, variants in findings.points:
            site = visit.site
            seen[site] += 1
            place = 1 if seen[site] == 1 else 2 if seen[site] == visits[site] else seen[site] + 1
            depth = self._earlier_visits[site] + place
            cost = depth * _EFFECT_WEIGHTS[visit.effect] * (_KNOWN_SITE_WEIGHT if site in known else 1)
            for variant in variants:
                planned = replace(run, faults=(*run.faults, PlannedFault(variant, visit, nth, findings.blocks[block])))
                entry = Entry(site, request, variant, visit.effect.can_write)
                added.append(_Queued((cost * variant.weight, depth), planned, entry))
        self._earlier_visits += visits
        self.waiting = deque(sorted((*self.waiting, *added), key=attrgetter("order"))[: self._limit])
        return [queued.entry for queued in added]


class BaselinePlanner(Planner):
    """The planner of a test with services."""

    def _set_up(self) -> None:
        self._queues = {share: _Queue(_MAX_QUEUED) for share in (_Share.OTHER_LISTS, _Share.RECOVERY)}
        self._opening = _OPENING if self._has_arguments else ()
        self._turn = 0
        self._baseline, self._start, self._sites = Findings(), "", frozenset[Site]()
        """The baseline of the list, its start and its sites."""
        self._entries: dict[str, Entry] = {}
        """The entries of the list that are running, by the `own_seed` of their example."""

    def _next_example(self, baseline: PlannedExample) -> PlannedExample | None:
        if not self.fault_list.examples:
            # The simplest draw also has the simplest seeds. Without arguments, all searches would then have the same list.
            return baseline if self._has_arguments else replace(baseline, is_simplest=False)
        turn = self._turn - len(self._opening)
        if turn == 0 and self._running:  # the baseline is not chosen yet
            return None
        self._turn += 1
        share = self._opening[turn] if turn < 0 else _CYCLE[turn % len(_CYCLE)]
        if share is _Share.LIST and not self._queues[share].waiting:
            share = _AFTER_THE_LIST[turn % len(_AFTER_THE_LIST)]
        if share is _Share.BASELINE:
            return baseline
        waiting = deque[_Queued]() if share is _Share.RANDOM else self._queues[share].waiting
        while waiting:
            _, planned, entry = waiting.popleft()
            if share is _Share.LIST:
                self._entries[baseline.own_seed] = entry
            if planned.start in (self._start, baseline.start):  # a worker keeps the snapshots of two starts
                return replace(planned, own_seed=baseline.own_seed)
        return replace(baseline, has_random_faults=True)

    def _enter(self, planned: PlannedExample, findings: Findings, example: int) -> None:
        listed, entry = self.fault_list, self._entries.pop(planned.own_seed, None)
        if entry:
            entry.status = EntryStatus.REJECTED if findings.is_rejected else EntryStatus.NO_EFFECT
        if findings.is_rejected:
            return
        listed.longest_outage_ns = max(listed.longest_outage_ns, findings.longest_outage_ns)
        for service, has_lost in findings.has_lost_power.items():
            listed.has_lost_power[service] = has_lost or listed.has_lost_power.get(service, False)
        if planned.is_baseline:
            self._enter_baseline(planned, findings)
        elif planned.faults and findings.has_effect:
            if entry:
                entry.mark_tried(example)
            else:
                listed.tried_elsewhere += 1
            if findings.has_returned:
                self._queues[_Share.RECOVERY].add(planned, findings, self._sites)

    def _enter_baseline(self, planned: PlannedExample, findings: Findings) -> None:
        listed = self.fault_list
        # After the opening the list stays, or it would never be done. But an empty or a failing baseline is of no use.
        may_change = self._turn <= len(self._opening) or not all(_merit(self._baseline))
        if listed.examples == 1 or (may_change and _merit(findings) > _merit(self._baseline)):
            self._baseline, self._sites = findings, frozenset(point.visit.site for point in findings.points)
            self._queues[_Share.LIST], self._entries, self._start = _Queue(), {}, planned.start
            listed.tried_elsewhere += listed.count(EntryStatus.TRIED)
            listed.entries = self._queues[_Share.LIST].add(planned, findings)
            listed.arguments, listed.idle = findings.arguments, findings.idle
            listed.unlisted_files, listed.unlisted_kinds = findings.unlisted_files, findings.unlisted_kinds
            listed.can_lose_power = findings.can_lose_power
        elif findings.has_returned:
            self._queues[_Share.OTHER_LISTS].add(planned, findings, self._sites)


def _merit(baseline: Findings) -> tuple[bool, int, int]:
    """Return the key by which the baseline of the list is chosen: it passes, and has the most sites, then the most fault points."""
    return baseline.has_returned, len({point.visit.site for point in baseline.points}), len(baseline.points)
