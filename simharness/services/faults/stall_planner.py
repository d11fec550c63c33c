"""Plans the examples of a test whose only faults are stalls: one without services, or one under `--simulate` (ruling SV10).

A test visits its lines thousands of times, so an example for each visit is out of reach. But a stall ends nothing, and many fit
into one run. So the list has one entry per line, and each example is a new run that stalls at the lines that were tried least.
A test without `max_stall_ns` reports no lines, and gets only random faults.
"""

import hashlib
from collections import Counter
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from simharness.search.coverage.fault_list import Entry, EntryStatus
from simharness.search.coverage.fault_variant import FaultVariant
from simharness.services.faults.planned_example import Findings, PlannedExample
from simharness.services.faults.planner import Planner
from simharness.simulator.process_formats.interactions import Site
from simharness.simulator.process_formats.service_test import TEST_PEER

_EXAMPLES_PER_BATCH: Final = 12
_BATCH: Final = 200
"""Twelve examples try this many lines. Each further batch begins one round later, so that the best lines are also repeated."""
_MIN_STALLS: Final = 3
_MAX_ATTEMPTS: Final = 6
"""A line is given up after this many examples in which its stall did not occur. It may run only in a rare schedule."""


@dataclass
class _Line:
    entry: Entry
    rank: tuple[bool, bool]
    """Lines that run beside other threads or tasks come first, and among them those of the project."""
    fewest_visits: int
    most_visits: int
    failed_attempts: int = 0


class StallPlanner(Planner):
    """Stalls at several lines in each example. Every fourth has random stalls, and every second once the list is done."""

    def _set_up(self) -> None:
        self._lines: dict[str, _Line] = {}
        self._most_visits = 0

    def _next_example(self, baseline: PlannedExample) -> PlannedExample:
        if not self.fault_list.examples:
            return baseline
        is_random = not self._lines or self._planned_count % 4 in ((0, 2) if self.fault_list.is_done else (2,))
        count = 1 if is_random else max(_MIN_STALLS, min(len(self._lines), _BATCH) // _EXAMPLES_PER_BATCH)
        # Until a line has stalled, it waits only for visits that each example had. Every other repetition may wait longer.
        stalls = [
            (line.entry.site.summary, line.most_visits if len(line.entry.examples) % 2 else line.fewest_visits)
            for line in self._least_tried()[:count]
        ]
        return replace(baseline, stalls=tuple(stalls), has_random_faults=is_random, line_visits=self._most_visits)

    def _least_tried(self) -> list[_Line]:
        running, keys = Counter(text for planned in self._running for text, _ in planned.stalls), []
        for place, line in enumerate(sorted(self._lines.values(), key=attrgetter("rank"))):
            text = line.entry.site.summary
            rounds = len(line.entry.examples) + running[text] + line.failed_attempts // 2 + place // _BATCH
            # A stall lets other threads finish, and so hides a race in the lines after it. So each example has another order.
            keys.append(
                (rounds, line.rank, hashlib.sha256(f"{self._planned_count + 1} {text}".encode()).digest(), text)
            )
        return [self._lines[text] for *_, text in sorted(keys)]

    def _enter(self, planned: PlannedExample, findings: Findings, example: int) -> None:
        stalled = [] if findings.is_rejected else findings.stalled
        self._most_visits = max(self._most_visits, sum(seen.visits for seen in findings.lines))
        for seen in findings.lines:
            rank, visits = (not seen.is_concurrent, not seen.is_own), max(1, seen.visits)
            if seen.line not in self._lines:
                self.fault_list.entries.append(
                    entry := Entry(Site.of_line(TEST_PEER, seen.line), 0, FaultVariant.STALLS)
                )
                self._lines[seen.line] = _Line(entry, rank, visits, visits)
            line = self._lines[seen.line]
            line.rank = min(line.rank, rank)
            line.fewest_visits, line.most_visits = min(line.fewest_visits, visits), max(line.most_visits, visits)
        for text, line in self._lines.items():
            if text in stalled:
                line.entry.mark_tried(example)
        for line in [self._lines[text] for text, _ in planned.stalls if text not in stalled]:
            line.failed_attempts += 1
            if line.failed_attempts >= _MAX_ATTEMPTS and line.entry.status is EntryStatus.PENDING:
                line.entry.status = EntryStatus.REJECTED if findings.is_rejected else EntryStatus.NO_EFFECT
