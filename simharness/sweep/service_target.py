"""Let `simharness sweep` run a service test (a function with `@sim.test`).

A sweep makes one run per seed, often in worker processes, and summarises each run in a JSON *row*.
For other targets, the seed alone determines the run. A service test instead has a `Planner`, which
chooses each run's faults from the results of earlier runs, as it does under pytest:

1. The main process calls `begin_search`, and pairs each seed with the planner's next
   `PlannedExample`, a recipe that gives the same run in any process. Only the first seed affects
   the plan; the others number the rows.
2. A worker calls `planned_row`, which runs the recipe and checks the result. It returns only the
   row, because whole runs are too large to send through a cluster.
3. The main process passes `findings_of(row)` to the planner. `Findings` are observations, such as
   the messages that a later fault could hit. They are not failures.

A row stores both, so an interrupted sweep can rebuild its planner from the saved rows:

    {"seed": 7, "case": {}, "outcome": "Pass", ..., "trial": <PlannedExample>, "findings": <Findings>}

`case` selects a variant of a target, and is always empty here. A run is *rejected* if it ends without
a verdict, as after a failed `assume`.
"""

from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
from hypothesis.errors import InvalidArgument

from simharness.search.coverage.fault_coverage import FaultCoverage, fault_coverage
from simharness.search.loop import NeedsExecutablesError
from simharness.search.settings import seed_number
from simharness.services.faults.planned_example import Findings, PlannedExample
from simharness.services.faults.planner import Planner
from simharness.simulator.plugins.overrides import Overrides
from simharness.simulator.plugins.registry import KINDS
from simharness.stateful.seeded_examples import DrawnExample, code_of_user
from simharness.support.errors import ArgumentError, InputError
from simharness.sweep.scenario_targets import LoadedTest, SearchableTarget
from simharness.sweep.target import REJECTED, Case, SweepRow

if TYPE_CHECKING:
    from simharness.search.coverage.fault_list import FaultList
    from simharness.services.search import SearchableService

_MAX_LAG: Final = 1_024
"""How many examples the planner may hand out ahead of their results. This limits parallelism, so it
is higher than under pytest: a sweep may have a whole cluster to keep busy."""
_MAX_ATTEMPTS: Final = 100
"""How many runs `draw` tries before it gives up on finding one that is not rejected."""
_MAX_PROBES: Final = 20
"""The same limit for `_choose_runtime`. It is lower, because each process of a sweep repeats these runs."""
_PLANNED_FIELD: Final = "trial"
"""The key under which saved rows store their `PlannedExample`."""


class _ExampleRun(NamedTuple):
    """The result of running a `PlannedExample`."""

    drawn: DrawnExample
    """The scenario and its finished run, for the base class to judge, save or shrink."""
    findings: Findings


class ServiceTarget(SearchableTarget):
    """The sweep target for a service test. Each process has its own instance.

    This class only produces runs. The base class judges them (`_row_of`), and traces, saves and
    shrinks them. Its `_using_overrides` applies the command line's planted bugs and options, and
    must surround any code that builds a scenario.

    Raises:
        InputError: If the test needs a fixture, or has a setting that cannot work.
    """

    _test: "SearchableService"

    def __init__(self, name: str, overrides: Overrides, loaded: LoadedTest) -> None:
        super().__init__(name, overrides, loaded)
        self._fault_lists: dict[int, FaultList] = {}
        """Each planner's live checklist of faults, by first seed. Merging shards takes several planners."""
        try:
            with self._using_overrides():
                self._test = loaded.value.searchable()
        except InvalidArgument as error:
            raise InputError(file=name, field="TARGET", rule=str(error)) from None
        self._choose_runtime()

    def _choose_runtime(self) -> None:
        """Switch to executables if the first example that is not rejected needs them.

        A sweep cannot start again as a search does, because all its processes must agree on the runtime.
        """
        if self._test.with_executables is None:
            return
        try:
            for attempt in range(_MAX_PROBES):
                seed = f"runtime {attempt}"
                probe = self._run(0, PlannedExample(own_seed=seed, draw_seed=seed, is_simplest=attempt == 0))
                if not probe.findings.is_rejected:
                    return
        except NeedsExecutablesError as error:
            with self._using_overrides():
                self._test = self._test.with_executables(error.reason)
        except InputError:
            pass  # the sweep reports it when one of its own examples raises it

    def begin_search(self, first_seed: int) -> Planner:
        """Return a new planner for a sweep, or for one shard (a separately run subset of its seeds)."""
        planner = self._test.planner(seed_number(first_seed), max_lag=_MAX_LAG)
        self._fault_lists[first_seed] = planner.fault_list
        return planner

    def fault_coverage(self) -> list[FaultCoverage]:
        """Return which faults each planner has tried so far."""
        return [fault_coverage(fault_list) for fault_list in self._fault_lists.values()]

    def planned_row(self, seed: int, planned: PlannedExample, *, twice: bool) -> SweepRow:
        """Run a planned example and return its row. With `twice`, a second run checks determinism."""
        drawn, findings = self._run(seed, planned)
        if findings.is_rejected:
            row: SweepRow = {"seed": seed, "case": {}, "outcome": REJECTED, "digest": ""}
        else:
            row = self._row_of(seed, case={}, drawn=drawn, twice=twice)
        # The JSON round trip gives these fields the same types as in a row read from a file.
        planner_fields: SweepRow = msgspec.json.decode(
            msgspec.json.encode({_PLANNED_FIELD: planned, "findings": findings})
        )
        return row | planner_fields

    def draw(self, seed: int, case: Case) -> DrawnExample:
        """Run an example with random faults that depend only on `seed`.

        The base class calls this when there is no planner. A sweep of a single seed has none,
        because a planner's first example has no faults.
        """
        del case
        for attempt in range(_MAX_ATTEMPTS):
            attempt_seed = f"{seed} {attempt}"
            planned = PlannedExample(own_seed=attempt_seed, draw_seed=attempt_seed, has_random_faults=True)
            drawn, findings = self._run(seed, planned)
            if not findings.is_rejected:
                return drawn
        raise ArgumentError(
            self.name, f"gave no example in {_MAX_ATTEMPTS} attempts; `assume` or a checker rejects all"
        )

    def _draw_again(self, row: SweepRow) -> DrawnExample:
        """Repeat the run behind a row. The base class calls this to trace, save or shrink the run."""
        planned = planned_example_of(row)
        if planned is None:
            return super()._draw_again(row)  # calls `draw` with the row's seed
        return self._run(row["seed"], planned).drawn

    def _run(self, seed: int, planned: PlannedExample) -> _ExampleRun:
        """Draw the test's arguments and simulate it in this process. `seed` is only for error messages."""
        with self._using_overrides(), code_of_user(self.name, seed, "the test or one of its strategies"):
            job = self._test.draw(planned)
            job_result = job(KINDS)  # runs the simulation
            finished = self._test.read(job, job_result)
        example = finished.example
        origin = partial(self._test.origin, job)  # tells the shrinker how to draw simpler arguments
        drawn = DrawnExample(example.run.scenario, example.limits, ran=example, origin=origin)
        return _ExampleRun(drawn, finished.findings)


def planned_example_of(row: SweepRow) -> PlannedExample | None:
    """Return a row's recipe, or None if it ran without a planner. Saved rows were validated on loading."""
    return msgspec.convert(row[_PLANNED_FIELD], PlannedExample) if row.get(_PLANNED_FIELD) else None


def findings_of(row: SweepRow) -> Findings:
    """Return the observations that `planned_row` stored in a row.

    Raises:
        InputError: If the row is damaged.
    """
    try:
        return msgspec.convert(row.get("findings"), Findings)
    except msgspec.ValidationError:
        raise InputError(
            file="(row file)", field="findings", rule="is damaged; remove the file, and sweep again"
        ) from None
