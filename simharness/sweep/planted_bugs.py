"""Checks that the tests can find bugs, as in mutation testing. This is the core of `simharness bugs`.

A property that never fails may be unable to find anything. So each system contains planted bugs, which
a scenario can switch on, and lists them in `Plugin.bugs`. `PlantedBug.search` runs seeds with a bug
enabled until an expected check fails, and shrinks that run to a small scenario file. The file must fail
with the bug, and must not fail without it. `PlantedBug.problems` lists the expectations that were not met.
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
from simharness.support.checked_struct import CheckedStruct
from simharness.support.code_reference import load_reference
from simharness.support.units import U63_MAX
from simharness.sweep.scenario_targets import PropertyTarget
from simharness.sweep.target import FAILING, SweepRow, SweepTarget
from simharness.sweep.task import Task

ABORT: Final = "abort"
"""In `PlantedBug.found_by`: the engine aborts the run."""
NONDETERMINISM: Final = "nondeterminism"
"""In `PlantedBug.found_by`: two runs of the same seed differ."""

_RERUNS: Final = 8
"""How often to rerun a file to show nondeterminism. A random order of two items repeats half of the time."""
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


class PlantedBug(CheckedStruct, frozen=True, kw_only=True):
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
            UnavailableError: If the search cannot run here, for example because a library is missing.
        """
        target = Task(self.searched_with, bugs=(self.name,)).target()
        if isinstance(target, PropertyTarget):  # shrink as far as pytest does
            target.max_shrink_runs = MAX_RUNS
            target.max_shrink_dispatches = MAX_TOTAL_DISPATCHES
        return target

    def search(self, budget: int) -> Detection:
        """Run up to `budget` seeds until a check in `found_by` fails, and shrink that run.

        If `found_by` is empty, any failure counts.
        """
        target = self.target()
        runs = 0
        for seed in range(budget):
            for case in target.cases:
                runs += 1
                row = target.row(seed, case, twice=NONDETERMINISM in self.found_by)
                for check in _failures(row):
                    unqualified_name = check.rpartition(":")[2]
                    if not self.found_by or unqualified_name in self.found_by:
                        return self._shrink(target, row, Detection(runs=runs, by=check))
        return Detection(runs=runs)

    def _shrink(self, target: SweepTarget, row: SweepRow, result: Detection) -> Detection:
        """Add the shrunk file to `result`, along with any problems of that file."""
        file = target.shrink(row, lambda _: None, result.by)
        if file is None:
            return result
        peers = 0 if file.scenario is None else len(file.scenario.peers)
        problems = []
        if self.max_faults is not None and file.faults > self.max_faults:
            problems.append(f"{self.name} shrank to {file.faults} faults; {self.max_faults} are allowed")
        if self.max_peers is not None and peers > self.max_peers:
            problems.append(f"{self.name} shrank to {peers} peers; {self.max_peers} are allowed")
        result = msgspec.structs.replace(result, size=file.faults, scenario=file.text, problems=tuple(problems))
        return result if file.scenario is None else check_scenario_file(result)

    def problems(self, result: Detection) -> tuple[str, ...]:
        """Return a message for each expectation that a search result does not meet."""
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
        """Check that `found` and `by` agree."""
        if self.found != bool(self.by):
            raise ValueError("`by` is given if, and only if, `found` is true")


def bugs_of(systems: Iterable[str]) -> list[tuple[str, PlantedBug]]:
    """Return `(system name, bug)` for each planted bug of these systems."""
    plugins = registry.plugins()
    bugs: list[tuple[str, PlantedBug]] = []
    for system in systems:
        if reference := plugins[system].bugs:
            bugs.extend((system, bug) for bug in load_reference(reference))
    return bugs


def _failures(row: SweepRow) -> list[str]:
    """Return what has failed in a run, by the names that `found_by` uses."""
    if row["outcome"] == "Abort":
        return [ABORT]
    if row["outcome"] == "Diverged":
        return [NONDETERMINISM]
    return list(row.get("failed", ()))


def check_scenario_file(result: Detection) -> Detection:
    """Replay the scenario file with and without the bug, and update `problems` and `without_bug`."""
    faulty = loads(result.scenario, KINDS)
    correct = loads(result.scenario, KINDS, reconfigure=without_bugs)
    # `Applies` detects a stale file, whose faults wait for an event that no longer occurs. That is
    # expected here, because the bug itself may have caused the event.
    assertions = tuple(assertion for assertion in correct.assertions if not isinstance(assertion, Applies))
    correct = msgspec.structs.replace(correct, assertions=assertions)

    outcome_of = _outcome_of_reruns if result.by == NONDETERMINISM else _outcome
    problems = list(result.problems)
    if outcome_of(faulty) not in FAILING:
        problems.append(f"the shrunk file does not show {result.by}")
    return msgspec.structs.replace(result, without_bug=outcome_of(correct), problems=tuple(problems))


def _outcome(scenario: Scenario) -> str:
    return judge_example(run_example(scenario, KINDS), KINDS, twice=False).outcome


def _outcome_of_reruns(scenario: Scenario) -> str:
    digests = {simulate(scenario, KINDS).digest for _ in range(1 + _RERUNS)}
    return "Fail" if len(digests) > 1 else "Pass"
