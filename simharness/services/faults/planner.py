"""Plan a service test's examples: run once without faults, then add one fault at a time.

A run without faults is a *baseline*. Each interaction or file change in its blocks is a *fault point*,
which can go wrong in several ways, called *variants*. The *fault list* has an entry for each
variant at each point. An example repeats the baseline, with the same seeds and arguments, and adds
one entry. Runs are deterministic, so the example normally reaches that point. A passing search can
therefore say exactly what it tried. `fault_queue.py` decides the order.

Some bugs need other arguments, another schedule or two faults. Fixed shares of the examples
therefore go to other purposes (see `_Share`), which do not count towards the list. A cluster
(see `clusters.py`) gives most of its examples to the plans of the nemesis, and a workload (see
`workload_plans.py`) nearly all.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterator, Mapping
from enum import Enum, auto
from typing import Final

from msgspec.structs import replace

from simharness.services.faults.fault_list import EntryStatus, FaultList
from simharness.services.faults.fault_queue import FaultQueue, QueuedFault
from simharness.services.faults.history import History, PastEntry
from simharness.services.faults.planned_example import Findings, PlanChoices, PlannedExample
from simharness.services.faults.workload_plans import WorkloadPlans
from simharness.support.units import NS_PER_MS

MAX_LAG: Final = 32
"""The lag is the number of examples that are planned but have no result yet.

It affects the plan, so it must not depend on the number of workers.
"""
_MIN_LAG: Final = 4
"""The lag once the first example has been judged."""
_EXAMPLES_PER_LAG_STEP: Final = 4
_FIRST_START_EXAMPLES: Final = 16
"""How many examples reuse the first example's start. After that, the start changes whenever the
number of examples doubles."""
_EXAMPLES_PER_SETTINGS: Final = 4
"""With shared starts, this many examples have the same drawn settings. Other settings need another start."""


class Planner(ABC):
    """Chooses the examples of one search from the results of earlier examples.

    The caller takes examples from `examples`, and passes their results to `tell` in the same order.
    Planning happens only on construction and in `tell`, so the sequence of examples depends neither
    on the number of cores nor on the length of the search.

    Args:
        seed: The seed of the search.
        has_arguments: Whether the test draws arguments.
        shares_starts: Whether examples share a *start*, the part of a run before the test
            function begins, so that they can resume from one snapshot.
        examples_before: How many examples earlier searches have added to the same result.
            Example numbers continue from there.
        history: What earlier sessions have tried, if the search resumes.
        favours_list: Whether the search is to finish its list, so that even a workload gives it most examples.
    """

    def __init__(
        self,
        seed: int,
        *,
        has_arguments: bool = False,
        shares_starts: bool = False,
        examples_before: int = 0,
        history: History | None = None,
        favours_list: bool = False,
    ) -> None:
        self.fault_list = FaultList(history=history or History())
        self._last_turns = {entry.key: entry.last_turn for entry in self.fault_list.history.entries}
        self._seed = seed
        self._has_arguments = has_arguments
        self._shares_starts = shares_starts
        self._examples_before = examples_before
        self._favours_list = favours_list
        self._planned_count = 0
        self._running: deque[PlannedExample] = deque()
        """All planned examples without a result, oldest first."""
        self._unsent: deque[PlannedExample] = deque()
        """The tail of `_running` that `examples` has not yielded yet."""
        self._set_up()
        self._plan_ahead()

    def examples(self) -> Iterator[PlannedExample | None]:
        """Yield examples without end. Yield None while the next one needs the result of an earlier one."""
        while True:
            yield self._unsent.popleft() if self._unsent else None

    def tell(self, findings: Findings) -> None:
        """Record the result of the oldest running example, and plan further examples."""
        planned = self._running.popleft()
        fault_list = self.fault_list
        fault_list.has_block |= bool(findings.blocks)
        if planned.start:
            fault_list.shared_starts.add(planned.start)
        if not findings.is_rejected:
            fault_list.examples += 1
            fault_list.examples_with_effect += findings.has_effect
            fault_list.reach.add(findings.reach)
        self._enter(planned, findings, self._examples_before + fault_list.examples)
        self._plan_ahead()

    @abstractmethod
    def _set_up(self) -> None:
        """Create the subclass's state. The constructor calls this before it plans the first example."""

    @abstractmethod
    def _next_example(self, baseline: PlannedExample) -> PlannedExample | None:
        """Return the next example, or None to wait for a result.

        `baseline` is a fault-free example with fresh seeds. The returned example keeps its
        `own_seed`.
        """

    @abstractmethod
    def _enter(self, planned: PlannedExample, findings: Findings, example: int) -> None:
        """Update the plan with a result. `example` is its number in reports, unless it was rejected."""

    def _plan_ahead(self) -> None:
        while len(self._running) < self._allowed_lag():
            planned = self._next_example(self._new_baseline())
            if planned is None:
                break
            self._planned_count += 1
            self._running.append(planned)
            self._unsent.append(planned)

    def _allowed_lag(self) -> int:
        if not self.fault_list.examples:
            return 1  # all other examples depend on the first
        # Later results change the plan less, so we can plan further ahead.
        return max(_MIN_LAG, min(self.fault_list.examples // _EXAMPLES_PER_LAG_STEP, MAX_LAG))

    def _new_baseline(self) -> PlannedExample:
        start = ""
        if self._shares_starts:
            # Each new start costs every worker seconds, so we use few. A single start would not be
            # enough, because it fixes the random state of the services.
            batches = max(self._planned_count - 1, 0) // _FIRST_START_EXAMPLES
            start = f"{self._seed} start {batches.bit_length()}"
        seed = f"{self._seed} {self._planned_count + 1}"
        settings_number = self._planned_count // (_EXAMPLES_PER_SETTINGS if self._shares_starts else 1)
        return PlannedExample(
            own_seed=seed,
            draw_seed=seed,
            is_simplest=self._planned_count == 0,
            start=start,
            settings_seed=f"{self._seed} settings {settings_number}",
        )


class _Share(Enum):
    """The purpose of an example."""

    LIST = auto()
    """Try the next entry of the fault list."""
    BASELINE = auto()
    """Run without faults, with new seeds and arguments."""
    OTHER_LISTS = auto()
    """Try a fault in one of those further baselines."""
    RECOVERY = auto()
    """Add a second fault while the system recovers from a first."""
    RANDOM = auto()
    """Let the nemesis run a random plan."""
    OLD_START = auto()
    """Run a plan on a system that has worked for minutes."""
    LONG_OUTAGE = auto()
    """Run a plan during an outage that outlasts leases and sessions."""


_OPENING: Final = (_Share.LIST, _Share.LIST, _Share.BASELINE, _Share.BASELINE)
"""The turns after the first example, if the test draws arguments. The simplest arguments often do
little, so the list comes from the largest of three baselines. Two faults go first, so that even a
very short search injects some."""
_CYCLE: Final = (
    *(_Share.LIST, _Share.LIST, _Share.LIST, _Share.RANDOM),
    *(_Share.LIST, _Share.LIST, _Share.LIST, _Share.RECOVERY),
    *(_Share.LIST, _Share.BASELINE, _Share.LIST, _Share.RANDOM),
    *(_Share.LIST, _Share.RECOVERY, _Share.LIST, _Share.OTHER_LISTS),
)
"""The turns after the opening, repeated until the search ends."""
_CYCLE_OF_CLUSTER: Final = (_Share.LIST, _Share.RANDOM, _Share.RANDOM, _Share.RANDOM)
"""Replaces `_CYCLE` in a cluster. Each plan has new seeds and arguments, so no further baseline is needed."""
_CYCLE_OF_WORKLOAD: Final = (
    *(_Share.RANDOM,) * 6,
    *(_Share.LIST, _Share.OLD_START, _Share.RANDOM, _Share.RANDOM, _Share.OLD_START, _Share.LONG_OUTAGE),
)
"""Replaces `_CYCLE` for a workload. Its list has thousands of alike entries, and the expensive plans come late."""
_CYCLE_OF_WHOLE_LIST: Final = (_Share.LIST, _Share.LIST, _Share.LIST, _Share.RANDOM)
"""Replaces `_CYCLE_OF_WORKLOAD` while a search is to finish its list."""
_PLANS: Final = (_Share.RANDOM, _Share.OLD_START, _Share.LONG_OUTAGE)
_OLD_STARTS_WITHOUT_SNAPSHOTS: Final = 4
"""Without snapshots, each old start costs several examples. So only one of this many is taken."""
_AFTER_THE_LIST: Final = (_Share.RANDOM, _Share.RECOVERY, _Share.OTHER_LISTS, _Share.RANDOM, _Share.BASELINE)
"""These shares take over the `LIST` turns once the list is exhausted."""
_MAX_QUEUED: Final = 2_000
"""The other queues grow faster than they are served, so they keep only their cheapest faults."""


class _ListedBaseline:
    """The baseline that provides the fault list, with the progress through that list.

    An entry moves from `queue` to `running_entries`, and gets its status when its result arrives.
    """

    def __init__(self, findings: Findings, start: str, last_turns: Mapping[str, int]) -> None:
        self.findings = findings
        self.start = start
        self.sites = frozenset(point.visit.site for point in findings.points)
        self.queue = FaultQueue(last_turns=last_turns)
        self.running_entries: dict[str, QueuedFault] = {}
        """The entries that await a result, by the `own_seed` of their example."""


class BaselinePlanner(Planner):
    """The planner of a test with services.

    The first baseline that is not rejected provides the fault list. After it, each example takes
    one turn of `_OPENING` and then of `_CYCLE`. A better baseline can replace the list. The old
    list's faults, including those that are still running, then count as `tried_elsewhere`.
    """

    def _set_up(self) -> None:
        self._other_queues = {share: FaultQueue(_MAX_QUEUED) for share in (_Share.OTHER_LISTS, _Share.RECOVERY)}
        self._opening = _OPENING if self._has_arguments else ()
        self._turns_taken = 0
        self._plan_count = 0
        self._old_turns = 0
        self._workload: WorkloadPlans | None = None
        self._listed = _ListedBaseline(Findings(), start="", last_turns={})  # empty until the first result

    def _next_example(self, baseline: PlannedExample) -> PlannedExample | None:
        if not self.fault_list.examples:
            # The simplest draw also has the simplest seeds. Without arguments, it would give
            # every search the same list.
            return baseline if self._has_arguments else replace(baseline, is_simplest=False)
        if self._turns_taken == len(self._opening) and self._running:
            return None  # the opening's results decide which baseline provides the list
        if self._workload is not None and self._turns_taken >= len(self._opening) and self._workload.needs_probe:
            return None if self._running else self._workload.next_probe(baseline.own_seed)
        if any(planned.isolation and planned.pace for planned in self._running):
            return None  # the plans need the result of the last probe

        share = self._take_turn()
        if share is _Share.BASELINE:
            return baseline
        if share not in _PLANS:
            queued = self._take_fault(share, current_start=baseline.start)
            if queued is not None:
                if share is _Share.LIST:
                    self._listed.running_entries[baseline.own_seed] = queued
                return replace(queued.planned, own_seed=baseline.own_seed)
        # Random faults also take the turn of an empty queue.
        return self._next_plan(baseline, share)

    def _next_plan(self, baseline: PlannedExample, share: _Share) -> PlannedExample:
        outline = self._listed.findings.outline
        choices = PlanChoices(self._plan_count, search_seed=self._seed)
        planned = replace(baseline, has_random_faults=True, outline=outline, choices=choices)
        self._plan_count += 1
        if self._workload is None:
            return planned
        is_old = share is _Share.OLD_START
        if is_old and not self._shares_starts:
            self._old_turns += 1
            is_old = self._old_turns % _OLD_STARTS_WITHOUT_SNAPSHOTS == 0
        return self._workload.next_plan(planned, is_old=is_old, has_long_outage=share is _Share.LONG_OUTAGE)

    def _take_fault(self, share: _Share, current_start: str) -> QueuedFault | None:
        """Remove and return the next usable fault of a share, or None if there is none."""
        queue = self._listed.queue if share is _Share.LIST else self._other_queues[share]
        while queue.waiting:
            queued = queue.take()
            # A worker keeps the snapshots of only two starts, so drop faults that need a third.
            if queued.planned.start in (self._listed.start, current_start):
                return queued
        return None

    def _take_turn(self) -> _Share:
        cycle_turn = self._turns_taken - len(self._opening)  # negative during the opening
        cycle = self._cycle
        share = self._opening[self._turns_taken] if cycle_turn < 0 else cycle[cycle_turn % len(cycle)]
        self._turns_taken += 1
        if share is _Share.LIST and not self._listed.queue.waiting and cycle is _CYCLE:
            return _AFTER_THE_LIST[cycle_turn % len(_AFTER_THE_LIST)]
        return share

    @property
    def _cycle(self) -> tuple[_Share, ...]:
        if self._workload is not None:
            return _CYCLE_OF_WHOLE_LIST if self._favours_list and self._listed.queue.waiting else _CYCLE_OF_WORKLOAD
        return _CYCLE_OF_CLUSTER if self._listed.findings.outline.cluster else _CYCLE

    def _enter(self, planned: PlannedExample, findings: Findings, example: int) -> None:
        fault_list = self.fault_list
        queued = self._listed.running_entries.pop(planned.own_seed, None)
        if queued:
            # `mark_tried` overrides this below if the fault had an effect.
            queued.entry.status = EntryStatus.REJECTED if findings.is_rejected else EntryStatus.NO_EFFECT
            fault_list.log.turns[queued.key] = findings.has_effect and not findings.is_rejected
        if self._workload is not None:
            self._workload.learn(findings)
            fault_list.failover_ms = self._workload.failover_ns // NS_PER_MS
        if findings.is_rejected:
            return

        self._note_for_summary(planned, findings)
        if planned.is_baseline:
            if self._should_replace_list(findings):
                self._replace_list(planned, findings)
            elif findings.has_returned:
                self._other_queues[_Share.OTHER_LISTS].add(planned, findings, self._listed.sites)
        elif (planned.faults or planned.isolation) and findings.has_effect:
            if queued:
                queued.entry.mark_tried(example)
            else:
                fault_list.tried_elsewhere += 1
            if findings.has_returned:
                self._other_queues[_Share.RECOVERY].add(planned, findings, self._listed.sites)

    def _note_for_summary(self, planned: PlannedExample, findings: Findings) -> None:
        fault_list = self.fault_list
        if planned.has_random_faults and planned.pace:
            fault_list.workload_plans += 1
            fault_list.old_starts += bool(planned.pace.age_ns)
        fault_list.longest_outage_ns = max(fault_list.longest_outage_ns, findings.longest_outage_ns)
        for service, has_lost in findings.has_lost_power.items():
            fault_list.has_lost_power[service] = has_lost or fault_list.has_lost_power.get(service, False)

    def _should_replace_list(self, baseline: Findings) -> bool:
        if self.fault_list.examples == 1:
            return True  # this is the first baseline
        current = self._listed.findings
        if self._turns_taken > len(self._opening) and current.has_returned and (current.points or current.isolations):
            return False  # keep a usable list after the opening, or it might never be finished
        return _rate_baseline(baseline) > _rate_baseline(current)

    def _replace_list(self, planned: PlannedExample, baseline: Findings) -> None:
        self._listed = _ListedBaseline(baseline, planned.start, self._last_turns)
        self._workload = WorkloadPlans(planned, baseline) if baseline.outline.workload else None

        fault_list = self.fault_list
        fault_list.tried_elsewhere += fault_list.count(EntryStatus.TRIED)
        fault_list.entries = self._listed.queue.add(planned, baseline)
        fault_list.log.listed = {queued.key: PastEntry(queued.key) for queued in self._listed.queue.waiting}
        fault_list.arguments = baseline.arguments
        fault_list.cluster = baseline.outline.cluster
        fault_list.idle = baseline.idle
        fault_list.unlisted_files = baseline.unlisted_files
        fault_list.unlisted_kinds = baseline.unlisted_kinds
        fault_list.can_lose_power = baseline.can_lose_power


def _rate_baseline(baseline: Findings) -> tuple[bool, int, int]:
    """Return a key that prefers passing baselines, then more sites, then more fault points."""
    return baseline.has_returned, len({point.visit.site for point in baseline.points}), len(baseline.points)
