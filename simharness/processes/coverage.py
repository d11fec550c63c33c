"""What processes add to the coverage of a run: their ignored errors, their own goals, and a limit of the machine."""

from collections.abc import Sequence
from typing import Final

from simharness.processes.report.program_report import ignored_errors
from simharness.processes.shared.program_events import PROGRAM_FILES_UNSEEN, PROGRAM_GOAL
from simharness.search.coverage.counters import RunCoverage
from simharness.search.coverage.goals import Goal, GoalKind
from simharness.simulator.engine.records import EventRecord, Record

FILES_UNSEEN: Final = (
    "could not try a crash between two file changes: this machine lacks Linux seccomp notifications. "
    "Use a Linux virtual machine, or `executable=True`"
)


def add_coverage(records: Sequence[Record], coverage: RunCoverage) -> None:
    """Implement the hook `coverage`."""
    events = [(record.host_id, record.event) for record in records if type(record) is EventRecord]
    coverage.ignored += ignored_errors(events)
    for _, event in events:
        if event["kind"] == PROGRAM_GOAL:
            goal = Goal(GoalKind.PROGRAM, event["goal"])
            coverage.goals[goal] = event["is_reached"] or coverage.goals.get(goal, False)
        elif event["kind"] == PROGRAM_FILES_UNSEEN:
            coverage.goals[Goal(GoalKind.WARNING, FILES_UNSEEN)] = False
