"""Planted bugs: systems contain bugs that a scenario can switch on. `simharness bugs` checks that each one is found (ruling K1).

A property that never fails may be unable to find anything. `Plugin.bugs` names the planted bugs of a system.
"""

from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

from simharness.search.judge_run import judge_example, run_example
from simharness.search.shrinking import MAX_RUNS, MAX_TOTAL_DISPATCHES
from simharness.simulator.checks.applies import Applies
from simharness.simulator.plugins import registry
from simharness.simulator.plugins.overrides import without_bugs
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import simulate
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.loader import loads
from simharness.support.code_reference import load_reference
from simharness.support.units import U63_MAX
from simharness.sweep.run_seeds import Task
from simharness.sweep.scenario_targets import SearchableTarget
from simharness.sweep.target import FAILING, SweepRow, SweepTarget

ABORT: Final = "abort"
NONDETERMINISM: Final = "nondeterminism"
"""With `ABORT`, the entries of `found_by` that are not checks: the run is aborted, or two runs of a seed differ."""

_RUNS: Final = 8
"""How often a file is run again if its runs should differ. With two members, a random order is the same in half of the runs."""
_Count = Annotated[int, msgspec.Meta(ge=0, le=U63_MAX)]


class Detection(msgspec.Struct, frozen=True, kw_only=True):
    """The result of the search for one planted bug."""

    runs: int
    """The number of runs up to the first failure that counts; the whole budget if there was none."""
    by: str | None = None
    """The assertion, check or other failure that found the bug; None if nothing did."""
    size: int | None = None
    """The number of mutations after shrinking; None if the failure was not shrunk."""
    scenario: str = ""
    """The scenario file that shows the failure."""
    without_bug: str | None = None
    """The outcome of that file without the bug: Pass, Inconclusive, Fail, Abort or Diverged. None if it is not a scenario file."""
    problems: tuple[str, ...] = ()
    """How the failure differs from the expected one."""


class PlantedBug(msgspec.Struct, frozen=True, kw_only=True):
    """A bug that a scenario can enable, and the sweep that must find it.

    Example:
        >>> no_sync = sim.extension.PlantedBug(
        ...     name="no_sync",
        ...     breaks="the server replies before the value is durable",
        ...     searched_with="kv_store",
        ...     found_by=("linearizable",),
        ...     budget=50,
        ... )
        >>> BUGS = [no_sync]  # sim.extension.Plugin(bugs="kv:BUGS")
    """

    name: str
    """Its name in scenarios."""
    breaks: str
    """The wrong behaviour, in one sentence."""
    searched_with: str
    """The property or target that must find it, as `simharness sweep` names it."""
    found_by: tuple[str, ...]
    """One of these checks must fail. May also include `abort` and `nondeterminism`. Empty if none can fail."""
    budget: int
    """The number of seeds within which it must be found."""
    variant: str = ""
    """A label that distinguishes several searches for the same bug, such as a strategy."""
    exempt: str = ""
    """Why the bug is undetectable. If set, the search must not find it."""
    max_faults: int | None = None
    """The maximum number of faults in the shrunk scenario."""
    max_peers: int | None = None
    """The maximum number of peers in the shrunk scenario."""

    @property
    def title(self) -> str:
        """The name with the variant."""
        return f"{self.name} ({self.variant})" if self.variant else self.name

    def __str__(self) -> str:
        """Return the title."""
        return self.title

    def target(self) -> SweepTarget:
        """Return the search target, with the bug enabled. A subclass may narrow it.

        Raises:
            InputError: If the search cannot run here, for example because a library is missing.
        """
        target = Task(self.searched_with, bugs=(self.name,)).target()
        if isinstance(target, SearchableTarget):  # shrink as far as pytest does
            target.max_shrink_runs, target.max_shrink_dispatches = MAX_RUNS, MAX_TOTAL_DISPATCHES
        return target

    def search(self, budget: int) -> Detection:
        """Run the first `budget` seeds until a check of `found_by` fails, and shrink that run. If it is empty, any check counts."""
        target, runs = self.target(), 0
        for seed in range(budget):
            for case in target.cases:
                runs += 1
                row = target.row(seed, case, twice=NONDETERMINISM in self.found_by)
                for check in _failures(row):
                    if not self.found_by or check.rpartition(":")[2] in self.found_by:
                        return self._shrink(target, row, Detection(runs=runs, by=check))
        return Detection(runs=runs)

    def _shrink(self, target: SweepTarget, row: SweepRow, result: Detection) -> Detection:
        """Return the result of a search with its shrunk file, and with what is wrong with that file."""
        file = target.shrink(row, lambda _: None, result.by)
        if file is None:
            return result
        peers = 0 if file.scenario is None else len(file.scenario.peers)
        sizes = (("faults", file.faults, self.max_faults), ("peers", peers, self.max_peers))
        problems = [
            f"{self.name} shrank to {count} {what}; {limit} are allowed"
            for what, count, limit in sizes
            if limit is not None and count > limit
        ]
        result = msgspec.structs.replace(result, size=file.faults, scenario=file.text, problems=tuple(problems))
        return result if file.scenario is None else with_file(result)

    def problems(self, result: Detection) -> tuple[str, ...]:
        """Return how a result differs from what the table says; empty if it does not."""
        if self.exempt:
            return () if result.by is None else (f"{self.title} was found: remove the exemption",)
        if result.by is None:
            return (f"{self.title} was not found by {self.searched_with} in {result.runs} runs",)
        if result.without_bug in FAILING:
            return *result.problems, f"the shrunk file of {self.title} also fails without the bug"
        return result.problems


class BugRow(msgspec.Struct, frozen=True, kw_only=True):
    """The result for one planted bug, as `simharness bugs --json` prints it."""

    system: str
    bug: str
    variant: str = ""
    found: bool
    exempt: bool = False
    by: str | None
    runs: _Count
    size: _Count | None
    without_bug: str | None = None
    seconds: _Count = 0

    def __post_init__(self) -> None:
        """Refuse a contradiction."""
        if self.found != bool(self.by):
            raise ValueError("`by` is given if, and only if, `found` is true")


def bugs_of(systems: Iterable[str]) -> list[tuple[str, PlantedBug]]:
    """Return the planted bugs of some systems, each with its system."""
    tables = {name: plugin.bugs for name, plugin in registry.plugins().items()}
    return [(name, bug) for name in systems if (table := tables[name]) for bug in load_reference(table)]


def _failures(row: SweepRow) -> list[str]:
    """Return what has failed in a run, by the names that `found_by` uses."""
    return {"Abort": [ABORT], "Diverged": [NONDETERMINISM]}.get(row["outcome"]) or list(row.get("failed", ()))


def with_file(result: Detection) -> Detection:
    """Return a result with the outcome of its scenario file without the bug. It is a problem if the file passes with the bug."""
    faulty, correct = loads(result.scenario, KINDS), loads(result.scenario, KINDS, reconfigure=without_bugs)
    # The bug may be the cause of the event that a fault follows. Nothing was renamed here, so the other verdicts decide.
    correct = msgspec.structs.replace(
        correct, assertions=tuple([claim for claim in correct.assertions if not isinstance(claim, Applies)])
    )
    outcome = _outcome_of_reruns if result.by == NONDETERMINISM else _outcome
    problems = [] if outcome(faulty) in FAILING else [f"the shrunk file does not show {result.by}"]
    return msgspec.structs.replace(result, without_bug=outcome(correct), problems=(*result.problems, *problems))


def _outcome(scenario: Scenario) -> str:
    return judge_example(run_example(scenario, KINDS), KINDS, twice=False).outcome


def _outcome_of_reruns(scenario: Scenario) -> str:
    return "Fail" if len({simulate(scenario, KINDS).digest for _ in range(_RUNS + 1)}) > 1 else "Pass"
