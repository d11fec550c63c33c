"""Sweeps a service test. Its seeds are the examples of one search, which the command plans as pytest does.

A worker judges its own run and returns only a row, because whole runs are too large to send through a cluster. The row holds the
example and its findings. So a row from a file serves the planner as well as a new one, and a sweep can be resumed.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
from hypothesis.errors import InvalidArgument

from simharness.search.coverage.fault_coverage import FaultCoverage, fault_coverage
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
"""A cluster has more cores than one machine."""
_ATTEMPTS: Final = 100
"""How many runs of a single seed the test may reject."""


class ServiceTarget(SearchableTarget):
    """A function with `@sim.test`.

    Raises:
        InputError: If it needs a fixture, or has a setting that cannot work.
    """

    _test: "SearchableService"

    def __init__(self, name: str, overrides: Overrides, loaded: LoadedTest) -> None:
        super().__init__(name, overrides, loaded)
        self._lists: dict[int, FaultList] = {}
        """The fault list of each search, by its first seed."""
        try:
            with self._using_overrides():
                self._test = loaded.value.searchable()
        except InvalidArgument as error:
            raise InputError(file=name, field="TARGET", rule=str(error)) from None

    def begin_search(self, first_seed: int) -> Planner:
        """Return the planner of a sweep, or of one shard."""
        planner = self._test.planner(seed_number(first_seed), max_lag=_MAX_LAG)
        self._lists[first_seed] = planner.fault_list
        return planner

    def fault_coverage(self) -> list[FaultCoverage]:
        """Return what each search has tried so far."""
        return [fault_coverage(listed) for listed in self._lists.values()]

    def planned_row(self, seed: int, planned: PlannedExample, *, twice: bool) -> SweepRow:
        """Run an example and judge it."""
        drawn, findings = self._run(seed, planned)
        if findings.is_rejected:
            row: SweepRow = {"seed": seed, "case": {}, "outcome": REJECTED, "digest": ""}
        else:
            row = self._row_of(seed, {}, drawn, twice=twice)
        planner_fields: SweepRow = msgspec.json.decode(msgspec.json.encode({"trial": planned, "findings": findings}))
        return row | planner_fields

    def draw(self, seed: int, case: Case) -> DrawnExample:
        """Return the example of a seed outside a search. It has random faults."""
        del case
        for attempt in range(_ATTEMPTS):
            drawn, findings = self._run(
                seed, PlannedExample(f"{seed} {attempt}", f"{seed} {attempt}", has_random_faults=True)
            )
            if not findings.is_rejected:
                return drawn
        raise ArgumentError(self.name, f"gave no example in {_ATTEMPTS} attempts; `assume` or a checker rejects all")

    def _draw_again(self, row: SweepRow) -> DrawnExample:
        planned = planned_example_of(row)
        return super()._draw_again(row) if planned is None else self._run(row["seed"], planned)[0]

    def _run(self, seed: int, planned: PlannedExample) -> tuple[DrawnExample, Findings]:
        with self._using_overrides(), code_of_user(self.name, seed, "the test or one of its strategies"):
            job = self._test.draw(planned)
            example, findings, _ = self._test.read(job, job(KINDS))
        origin = partial(self._test.origin, job)
        return DrawnExample(example.run.scenario, example.limits, ran=example, origin=origin), findings


def planned_example_of(row: SweepRow) -> PlannedExample | None:
    """Return the example of a row, if it has one. `RowForm` has checked the rows of a file."""
    return msgspec.convert(row["trial"], PlannedExample) if row.get("trial") else None


def findings_of(row: SweepRow) -> Findings:
    """Return what the example of a row has found.

    Raises:
        InputError: If the row is damaged.
    """
    try:
        return msgspec.convert(row.get("findings"), Findings)
    except msgspec.ValidationError:
        raise InputError(
            file="(row file)", field="findings", rule="is damaged; remove the file, and sweep again"
        ) from None
