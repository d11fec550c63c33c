"""The target behind `simharness sweep supervisor`.

Each seed determines a simulated *world*: one job with its supervisors, configuration and faults.
The sweep runs it once per *shape*, that is, on Slurm and on Kubeflow. A result row keeps only a
summary, so tracing, saving and shrinking rerun the row's seed.
"""

from collections.abc import Callable, Iterable
from shlex import join
from types import MappingProxyType
from typing import cast

import tomli_w

from simharness.support.process_state import rare_collections
from simharness.support.units import NS_PER_S
from simharness.sweep.target import Case, RunFile, SweepRow, SweepTarget, Totals
from simharness.systems.supervisor.config import SupervisorBug
from simharness.systems.supervisor.world import runner
from simharness.systems.supervisor.world.causes import CauseLog
from simharness.systems.supervisor.world.coverage import missing
from simharness.systems.supervisor.world.minimise import engine_document, minimise, regression
from simharness.systems.supervisor.world.params import SHAPES, Shape, table
from simharness.systems.supervisor.world.trace import last_lines


class Worlds(SweepTarget):
    """The worlds of the job supervisor.

    With `size=mixed`, each odd seed has the largest world. That shows rare races in about half as many runs.
    With `coverage=common`, only the counters that a thousand seeds reach are required.
    """

    case_options = MappingProxyType({"shape": SHAPES})
    options = MappingProxyType({"size": ("drawn", "mixed"), "coverage": ("all", "common")})
    skip: tuple[str, ...] = ()
    """The invariants to ignore."""

    @rare_collections()
    def run(self, seed: int, case: Case) -> SweepRow:
        """Run one world to its end, or to the first violation."""
        result = self.run_world(seed, case)
        row: SweepRow = {
            "outcome": "Pass",
            "digest": result.trace_hash,
            "counters": dict.fromkeys(sorted(result.seen), 1),
            "sums": {"steps": result.steps, "quiet_steps": result.quiet_steps},
            "maxima": {"quiet_steps": result.quiet_steps},
        }
        if result.violated is not None:
            when = f"step {result.steps}, {result.now_ns // NS_PER_S} s"
            note = f"invariant {result.violated}: {result.message} ({when})"
            row |= {"outcome": "Fail", "failed": [result.violated], "notes": [note]}
        return row

    def run_world(
        self, seed: int, case: Case, *, keep: bool = False, causes: CauseLog | None = None
    ) -> runner.WorldRun:
        """Run one seed. `keep` retains its schedule, and `causes` collects a readable log."""
        is_large = self.settings["size"] == "mixed" and seed % 2 == 1
        shape = cast("Shape", case["shape"])
        return runner.run(seed, shape, is_large=is_large, bugs=self._bug_set, skip=self.skip, keep=keep, causes=causes)

    @property
    def _bug_set(self) -> frozenset[SupervisorBug]:
        return frozenset(map(SupervisorBug, self.bugs))

    def coverage_gaps(self, totals: Totals) -> list[str]:
        """Return the required counters that no seed of a shape saw."""
        common_only = self.settings["coverage"] == "common"
        return [
            f"no {name} ({shape})"
            for shape in SHAPES
            if shape in totals.counters
            for name in missing(totals.counters[shape], shape, common_only=common_only)
        ]

    def trace(self, row: SweepRow) -> list[str]:
        """Return the events, calls and faults of a run."""
        causes = CauseLog()
        self.run_world(row["seed"], row["case"], causes=causes)
        return list(causes.lines)

    def explain(self, row: SweepRow) -> Iterable[str]:
        """Return the end of the trace, and the command that prints all of it."""
        lines = [f"    {line}" for line in last_lines(self.trace(row))]
        return [*lines, f"trace        {self.sweep_command(row['seed'], row['case'], '--trace')}"]

    def file_of(self, row: SweepRow) -> RunFile:
        """Return a scenario with the parameters of the world. Its schedule is drawn again from the seed."""
        result = self.run_world(row["seed"], row["case"])
        config = {**table(result.profile), "bugs": list(self.bugs)}
        text = tomli_w.dumps(engine_document(f"supervisor_{result.seed}", result, config))
        header = self.file_header(row, fails=result.violated is not None)
        return RunFile(header + text, result.steps)

    def shrink(self, row: SweepRow, progress: Callable[[int], None], check: str | None = None) -> RunFile:
        """Return the smallest schedule that breaks the same invariant, as a regression scenario without the bugs."""
        # Shrinking takes only seconds, and a run has at most one violation to choose from.
        del progress, check
        failure = self.run_world(row["seed"], row["case"], keep=True)
        minimised = minimise(failure, bugs=self._bug_set, skip=self.skip)
        _file_name, text = regression(minimised, found_with=self.bugs)
        return RunFile(text, minimised.size)

    def replay_command(self, row: SweepRow, file: str) -> str | None:
        """Return the command that runs the file with the bugs."""
        words = ["simharness", "supervisor", "replay", "--from", file, *[f"--bug={name}" for name in self.bugs]]
        return join(words) if row["outcome"] == "Fail" else None
