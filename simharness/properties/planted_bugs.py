"""Planted bugs: systems contain bugs that a scenario can switch on. `simharness bugs` checks that each one is found (ruling K1).

A property that never fails may be unable to find anything. `System.bugs` names the planted bugs of a system.
"""

from collections.abc import Iterable
from typing import Annotated, Final

import msgspec
from hypothesis import seed as with_seed
from hypothesis import settings
from hypothesis.errors import Flaky
from hypothesis.stateful import run_state_machine_as_test

from simharness import registry
from simharness.model.code_reference import load_reference
from simharness.model.scenario import Scenario, faults_of
from simharness.model.units import U63_MAX
from simharness.overrides import Overrides, without_bugs
from simharness.properties import session_options
from simharness.properties.failures import Failure, PropertyFailedError
from simharness.properties.judge_run import ExampleResult, judge_example, run_example
from simharness.properties.machine import SimulationMachine, machine_settings, property_named
from simharness.properties.session_options import Options
from simharness.registry import KINDS
from simharness.run import simulate
from simharness.scenario.loader import loads

_SEED: Final = 0
_RUNS: Final = 8
"""How often a file is run again if its runs should differ. With two members, a random order is the same in half of the runs."""
_FAILING: Final = ("Fail", "Abort", "Diverged")
_Count = Annotated[int, msgspec.Meta(ge=0, le=U63_MAX)]


class Found(msgspec.Struct, frozen=True, kw_only=True):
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
    """The outcome of that file without the bug: Pass, Inconclusive, Fail, Abort or Diverged. None if it is no scenario file."""
    problems: tuple[str, ...] = ()
    """How the failure differs from the expected one."""


class PlantedBug(msgspec.Struct, frozen=True, kw_only=True):
    """A bug that a scenario can switch on, and the search that must find it. A subclass may have its own search.

    Example:
        PlantedBug(name="never_expires", breaks="a lease has no end", searched_with="leases", found_by=("one_holder",), budget=50)
    """

    name: str
    """Its name in scenarios."""
    breaks: str
    """What the system does wrong, in one sentence."""
    searched_with: str
    """The property that must find it, or what the search runs."""
    found_by: tuple[str, ...]
    """The assertions or invariants of which one must fail. Empty if none can."""
    budget: int
    """The number of examples or seeds within which it must be found."""
    variant: str = ""
    """What distinguishes several searches for the same bug, such as a strategy."""
    exempt: str = ""
    """Why nothing can find the bug. Then it must not be found."""
    max_faults: int | None = None
    """The most faults that the shrunk scenario may have."""
    max_peers: int | None = None
    """The most peers that the shrunk scenario may have."""

    @property
    def title(self) -> str:
        """The name with the variant."""
        return f"{self.name} ({self.variant})" if self.variant else self.name

    def check(self) -> None:
        """Raise an `InputError` if the search cannot run here, for example because a library is missing."""

    def search(self, budget: int) -> Found:
        """Run up to `budget` examples of the property with the bug, and shrink the failure. The result is the same every time."""
        options = Options(overrides=Overrides.parse([self.name]), twice="nondeterminism" in self.found_by)
        runs, failure = search_with_property(property_named(self.searched_with), options, budget)
        if failure is None:
            return Found(runs=runs)
        problems = []
        if failure.kind.rpartition(":")[2] not in self.found_by:
            problems.append(f"{self.name} was found by {failure.kind}, not by {' or '.join(self.found_by)}")
        faults, peers = len(faults_of(failure.scenario)), len(failure.scenario.peers)
        for what, count, limit in (("faults", faults, self.max_faults), ("peers", peers, self.max_peers)):
            if limit is not None and count > limit:
                problems.append(f"{self.name} shrank to {count} {what}; {limit} are allowed")
        found = Found(runs=runs, by=failure.kind, size=faults, scenario=failure.toml(), problems=tuple(problems))
        return with_file(found, failure.digest)

    def problems(self, found: Found) -> tuple[str, ...]:
        """Return how a result differs from what the table says; empty if it does not."""
        if self.exempt:
            return () if found.by is None else (f"{self.title} was found: remove the exemption",)
        if found.by is None:
            return (f"{self.title} was not found by {self.searched_with} in {found.runs} runs",)
        if found.without_bug in _FAILING:
            return *found.problems, f"the shrunk file of {self.title} also fails without the bug"
        return found.problems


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
    tables = {name: system.bugs for name, system in registry.systems().items()}
    return [(name, bug) for name in systems if (table := tables[name]) for bug in load_reference(table)]


def search_with_property(machine: type[SimulationMachine], options: Options, budget: int) -> tuple[int, Failure | None]:
    """Run a property; return the number of examples up to the first failure, and the last failure after shrinking."""
    reports: list[bool] = []
    with session_options.using(msgspec.structs.replace(options, seed=_SEED)) as now:
        watched = _watched(machine, reports, budget)
        failure = _first_failure(watched)
        ledger = now.stats(machine.name)
        if failure is None and ledger.failures:
            failure = list(ledger.failures.values())[-1]
    return reports.index(True) + 1 if True in reports else len(reports), failure  # `index` searches for a value


def _watched(machine: type[SimulationMachine], reports: list[bool], budget: int) -> type[SimulationMachine]:
    """Return a new subclass that records which examples fail. Each search needs one: seeding a machine changes its class."""

    def report(self: SimulationMachine, conclusion: ExampleResult) -> None:
        reports.append(conclusion.failure is not None)
        machine._report(self, conclusion)  # noqa: SLF001  # the same class except for this method

    watched = type(
        machine.__name__, (machine,), {"__doc__": machine.__doc__, "_report": report, "max_examples": budget}
    )
    with_seed(_SEED)(watched)
    return watched


def _first_failure(machine: type[SimulationMachine]) -> Failure | None:
    """Run Hypothesis; return the minimal failure that it raises.

    A nondeterministic system may pass when Hypothesis repeats its minimal example. This counts as a separate failure kind.
    """
    try:
        run_state_machine_as_test(machine, settings=settings(machine_settings(machine), database=None))
    except PropertyFailedError as error:
        return error.failure
    except (Flaky, ExceptionGroup):
        return None
    return None


def with_file(found: Found, digest: str = "") -> Found:
    """Return a result with the outcome of its scenario file without the bug. It has a problem if the file does not fail with it.

    Args:
        found: The result of a search, with its scenario file.
        digest: The digest that a run of the file must have, if it is known.
    """
    faulty, correct = loads(found.scenario, KINDS), loads(found.scenario, KINDS, reconfigure=without_bugs)
    outcome = _outcome_of_reruns if found.by == "nondeterminism" else _outcome
    problems = [] if outcome(faulty) in _FAILING else [f"the shrunk file does not show {found.by}"]
    if digest and simulate(faulty, KINDS).digest != digest:
        problems.append("the file's run has another digest than the run that was found")
    return msgspec.structs.replace(found, without_bug=outcome(correct), problems=(*found.problems, *problems))


def _outcome(scenario: Scenario) -> str:
    return judge_example(run_example(scenario, KINDS), KINDS, twice=False).outcome


def _outcome_of_reruns(scenario: Scenario) -> str:
    return "Fail" if len({simulate(scenario, KINDS).digest for _ in range(_RUNS + 1)}) > 1 else "Pass"
