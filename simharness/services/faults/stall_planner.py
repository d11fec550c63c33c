"""Plan the examples of a test whose faults hit only the test function.

This covers tests without services, and existing tests under `pytest --simulate`. A *stall* delays
one thread or task at a line of code, so that others can overtake it.

A test executes its lines thousands of times, so we cannot afford an example for each visit.
However, many stalls fit into one run. The fault list therefore has one entry per line, and each
example is a fresh run that stalls at the least tried lines. A test without `max_stall_ns` reports
no lines, so it gets only random faults.
"""

import hashlib
from collections import Counter
from dataclasses import dataclass
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.processes.shared.interactions import Site
from simharness.processes.shared.service_events import TEST_PEER, VisitedLine
from simharness.services.faults.fault_list import Entry, EntryStatus
from simharness.services.faults.fault_variant import FaultVariant
from simharness.services.faults.planned_example import Findings, PlannedExample
from simharness.services.faults.planner import Planner

_EXAMPLES_PER_BATCH: Final = 12
_LINES_PER_BATCH: Final = 200
"""Lines are ranked and split into batches. Each batch starts one round after the previous batch, so
that the most promising lines are repeated even in a large test."""
_MIN_STALLS: Final = 3
_MAX_ATTEMPTS: Final = 6
"""Stop counting a line as pending after this many examples fail to stall there. The line may run
only under a rare schedule."""


class _Rank(NamedTuple):
    """Sorts lines that run beside other threads or tasks first, and project code before libraries."""

    runs_alone: bool
    is_in_library: bool


@dataclass
class _Line:
    """What the examples so far have shown about one line of code."""

    entry: Entry
    rank: _Rank
    """The best rank in any example."""
    fewest_visits: int
    most_visits: int
    """The range of visit counts, over the examples that reached the line."""
    failed_attempts: int = 0
    """How many examples planned a stall here that did not happen, or were rejected."""

    @property
    def location(self) -> str:
        return self.entry.site.summary

    def visits_to_choose_from(self) -> int:
        """Alternate, after each successful stall, between the reliable early visits and all visits."""
        if len(self.entry.examples) % 2 == 0:
            return self.fewest_visits
        return self.most_visits


class StallPlanner(Planner):
    """Plans a run without faults, then examples that each stall at several lines."""

    def _set_up(self) -> None:
        self._lines: dict[str, _Line] = {}
        """Every line seen so far, by location. Each has its entry in `fault_list`."""
        self._max_total_visits = 0

    def _next_example(self, baseline: PlannedExample) -> PlannedExample:
        if not self.fault_list.examples:
            return baseline
        is_random = self._is_random_turn()
        if is_random:
            line_count = 1
        else:
            batch_size = min(len(self._lines), _LINES_PER_BATCH)
            line_count = max(_MIN_STALLS, batch_size // _EXAMPLES_PER_BATCH)
        stalls = [(line.location, line.visits_to_choose_from()) for line in self._least_tried_lines()[:line_count]]
        return replace(baseline, stalls=tuple(stalls), has_random_faults=is_random, line_visits=self._max_total_visits)

    def _is_random_turn(self) -> bool:
        """Give random stalls to every fourth example, and to every second once the list is done."""
        if not self._lines:
            return True
        random_turns = (0, 2) if self.fault_list.is_done else (2,)
        return self._planned_count % 4 in random_turns

    def _least_tried_lines(self) -> list[_Line]:
        running_stalls = Counter(location for planned in self._running for location, _ in planned.stalls)
        sort_keys = {}
        for index, line in enumerate(sorted(self._lines.values(), key=attrgetter("rank"))):
            location = line.location
            tries = len(line.entry.examples) + running_stalls[location] + line.failed_attempts // 2
            batch = index // _LINES_PER_BATCH
            # A stall lets other threads finish, which can hide a race in the lines after it.
            # Breaking ties differently in each example varies which lines stall together.
            tiebreak = hashlib.sha256(f"{self._planned_count + 1} {location}".encode()).digest()
            sort_keys[location] = (tries + batch, line.rank, tiebreak)
        return sorted(self._lines.values(), key=lambda line: sort_keys[line.location])

    def _enter(self, planned: PlannedExample, findings: Findings, example: int) -> None:
        total_visits = sum(visited.visits for visited in findings.lines)
        self._max_total_visits = max(self._max_total_visits, total_visits)
        for visited in findings.lines:
            self._update_line(visited)

        stalled = [] if findings.is_rejected else findings.stalled
        for location, line in self._lines.items():
            if location in stalled:
                line.entry.mark_tried(example)
        missed_lines = [self._lines[location] for location, _ in planned.stalls if location not in stalled]
        for line in missed_lines:
            line.failed_attempts += 1
            if line.failed_attempts >= _MAX_ATTEMPTS and line.entry.status is EntryStatus.PENDING:
                line.entry.status = EntryStatus.REJECTED if findings.is_rejected else EntryStatus.NO_EFFECT

    def _update_line(self, visited: VisitedLine) -> None:
        rank = _Rank(runs_alone=not visited.is_concurrent, is_in_library=not visited.is_own)
        visits = max(1, visited.visits)
        line = self._lines.get(visited.line)
        if line is None:
            entry = Entry(Site.of_line(TEST_PEER, visited.line), 0, FaultVariant.STALLS)
            self.fault_list.entries.append(entry)
            self._lines[visited.line] = _Line(entry, rank, fewest_visits=visits, most_visits=visits)
        else:
            line.rank = min(line.rank, rank)
            line.fewest_visits = min(line.fewest_visits, visits)
            line.most_visits = max(line.most_visits, visits)
