"""Defines what `simharness sweep` can run, and adds up the results.

A sweep runs a target with many seeds. A seed may have several runs, one for each case (a combination
of option values). The result of a run is a row: a small JSON object that can be sent between processes
and saved in a file. `Totals` adds the rows to a `SearchResult`, which has the verdict, as under pytest.

`SweepTarget` is the base class of all targets. The built-in ones are in `scenario_targets.py`.
"""

import shlex
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from hashlib import blake2b
from itertools import product
from types import MappingProxyType
from typing import Annotated, Any, ClassVar, Final, Literal, NamedTuple

import msgspec

from simharness.search.coverage.goals import KEY_PATTERN, Goal, Goals
from simharness.search.coverage.hits import KindHits
from simharness.search.coverage.vacuity import add_goals
from simharness.search.determinism.process_comparison import Comparison
from simharness.search.result import FailureRecord, SearchResult
from simharness.search.shrink.origin import Provenance
from simharness.simulator.plugins.fault_classes import ENDS
from simharness.simulator.plugins.overrides import BUG, Overrides
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.checked import check_attributes
from simharness.support.safe_repr import printable
from simharness.support.units import U63_MAX

SweepRow = dict[str, Any]
"""The result of one run, as a JSON object without floats. `RowForm` has its common fields."""
Case = Mapping[str, str]
"""One of the runs of a seed, such as `{"strategy": "ring"}`. It is empty if a seed has one run."""

FAILING: Final = ("Fail", "Abort", "Diverged")
FILE_MARK: Final = "# Seed "
"""The start of the scenario file of a run."""

_Count = Annotated[int, msgspec.Meta(ge=0, le=U63_MAX)]
_NO_OPTIONS: Final[Mapping[str, Any]] = MappingProxyType({})
_NO_OVERRIDES: Final = Overrides()
_MAX_FAILING_ROWS: Final = 10


class RowForm(msgspec.Struct, kw_only=True):
    """The schema against which saved rows are validated. A target may add further fields."""

    seed: Annotated[int, msgspec.Meta(ge=0)]
    case: dict[str, str]
    outcome: Literal["Pass", "Inconclusive", "Fail", "Abort", "Diverged"]
    digest: str
    """Equal for equal runs."""
    failed: list[str] = []
    """The checks that failed, or the rule that aborted the run."""
    notes: list[str] = []
    """Descriptions of those failures for the user."""
    verdicts: dict[Literal["Pass", "Inconclusive", "Fail"], _Count] = {}
    faults: dict[str, _Count] = {}
    """For each kind of fault in the run, how many had an effect."""
    goals: dict[Annotated[str, msgspec.Meta(pattern=KEY_PATTERN)], bool] = {}
    """Whether the run reached each goal. A sweep is inconclusive if no run reaches a goal."""
    counters: dict[str, _Count] = {}
    """Counters of the run, for `--fail-unreached`."""
    sums: dict[str, _Count] = {}
    """Figures to add up over all runs."""
    maxima: dict[str, _Count] = {}
    """Figures of which the sweep reports the maximum."""


class RunFile(NamedTuple):
    """A run as a scenario file."""

    text: str
    faults: int
    """The number of faults in the file. Commands to hosts do not count."""
    scenario: Scenario | None = None
    """The parsed scenario, or None if the target has its own file format."""
    is_complete: bool = True
    """False if shrinking stopped at a limit."""
    provenance: Provenance | None = None
    """How a property has drawn the scenario."""


class ShrinkInterrupted(KeyboardInterrupt):
    """Ctrl-C during a shrink. `smallest` is the result so far."""

    def __init__(self, smallest: RunFile) -> None:
        super().__init__()
        self.smallest = smallest


class SweepTarget:
    """A custom target of `simharness sweep NAME`, for runs that no property draws.

    Name a subclass in the `targets` of a `Plugin`. Only `run` is required.

    Each process builds its own instance, so a row must depend on the seed, the case and the options alone.

    Example:
        >>> class Latencies(sim.extension.SweepTarget):
        ...     case_options = {"latency_ms": ("1", "80")}
        ...
        ...     def run(self, seed, case):
        ...         link = sim.scenario.LinkPolicy(latency_ns=int(case["latency_ms"]) * MS)
        ...         run = sim.simulate(replace(scenario, seed=seed, default_link=link))
        ...         return {"outcome": run.verdicts[0].outcome, "digest": run.digest}
        >>> target = Latencies("latencies")
        >>> [target.row(0, case)["outcome"] for case in target.cases]
        ['Pass', 'Pass']
    """

    case_options: ClassVar[Mapping[str, Sequence[str]]] = _NO_OPTIONS
    """Each seed runs with every combination of these values. `--option TARGET.NAME=VALUE` selects values."""
    options: ClassVar[Mapping[str, Sequence[str]]] = _NO_OPTIONS
    """Further options and their values. The first value is the default."""
    coverage_from_seeds: ClassVar[int | None] = None
    """Sweeps of at least this many seeds check coverage even without `--fail-unreached`."""

    def __init_subclass__(cls) -> None:
        """Check the class attributes."""
        super().__init_subclass__()
        check_attributes(cls, SweepTarget)

    def __init__(
        self, name: str, overrides: Overrides = _NO_OVERRIDES, chosen: Mapping[str, Sequence[str]] = _NO_OPTIONS
    ) -> None:
        self.name = name
        self.overrides = overrides
        self.warnings = overrides.warnings()
        """A line for each option that weakens the verdicts."""
        self.settings = {option: chosen.get(option, values)[0] for option, values in self.options.items()}
        """The value of each of `options`."""
        selected = [
            [value for value in values if value in chosen.get(option, values)]
            for option, values in self.case_options.items()
        ]
        self.cases: list[Case] = [dict(zip(self.case_options, values, strict=True)) for values in product(*selected)]
        """The runs of each seed, in order."""

    @property
    def bugs(self) -> tuple[str, ...]:
        """The enabled planted bugs."""
        settings = [group[0] for group in self.overrides.settings]
        return tuple(dict.fromkeys([setting.value for setting in settings if setting.name.endswith(f".{BUG}")]))

    def check(self) -> None:
        """Raise an `InputError` if the sweep has invalid options, or an `OperationalError` if a library is missing."""

    def run(self, seed: int, case: Case) -> SweepRow:
        """Run once. Return `outcome`, `digest` and any further fields of `RowForm`."""
        raise NotImplementedError

    def row(self, seed: int, case: Case, *, twice: bool = False) -> SweepRow:
        """Return a run's row. With `twice`, its `outcome` is `Diverged` if a second run has a different digest."""
        row = {"seed": seed, "case": dict(case), **self.run(seed, case)}
        if twice and self.run(seed, case)["digest"] != row["digest"]:
            row["outcome"] = "Diverged"
        return row

    def requires_effect(self, kind: str) -> bool:
        """Return whether a sweep is inconclusive if this fault kind is injected but never has an effect."""
        del kind
        return True

    def coverage_gaps(self, totals: "Totals") -> list[str]:
        """Return what the runs should have reached and did not, each in a few words."""
        del totals
        return []

    def goals(self) -> Goals:
        """Return the goals that belong to no run."""
        return {}

    def trace(self, row: SweepRow) -> Iterable[str]:
        """Return what happens in a run, for `--trace`."""
        del row
        return ()

    def explain(self, row: SweepRow) -> Iterable[str]:
        """Return the lines to print below the first failure."""
        del row
        return ()

    def file_of(self, row: SweepRow) -> RunFile | None:
        """Return a run as a scenario file; None if the target has no such files."""
        del row
        return None

    def shrink(self, row: SweepRow, progress: Callable[[int], None], check: str | None = None) -> RunFile | None:
        """Return a smaller scenario file that reproduces a row's failure; None if the target cannot shrink.

        Args:
            row: A failing row.
            progress: Takes the number of runs so far.
            check: The entry of `failed` that must still fail. By default it is the earliest failure.
        """
        del row, progress, check
        return None

    def replay_command(self, row: SweepRow, file: str) -> str | None:
        """Return the command that replays a row's failure from its file; None if a single run does not show it."""
        del row, file
        return None

    def compare_processes(self, row: SweepRow) -> Comparison:
        """Return how a run differs between new processes."""
        del row
        return Comparison()

    def sweep_command(self, seed: int, case: Case, *more: str) -> str:
        """Return the sweep that repeats one run."""
        changed = {option: value for option, value in self.settings.items() if value != self.options[option][0]}
        options = [f"--option={self.name}.{option}={value}" for option, value in {**case, **changed}.items()]
        words = ["simharness", "sweep", self.name, "--seed", str(seed), *options, *self.overrides.words(), *more]
        return shlex.join(words)

    def file_header(self, row: SweepRow, *, fails: bool, label: str = "") -> str:
        """Return the header comment for a run's scenario file. `label` names the failure that pytest expects."""
        title = ", ".join([f"{row['seed']} of {self.name}", *row["case"].values()])
        expected = "fail-until-fix" if fails else "pass-now"
        lines = [f"{FILE_MARK}{title}.", "#", f"# reproduces: {describe(row)}", f"# expected: {expected}"]
        if label:
            lines.append(f"# failure: {label}")
        return "".join([f"{printable(line)}\n" for line in lines]) + "# extends: none\n\n"


def describe(row: SweepRow) -> str:
    """Return the first failure of a row in words, or else its outcome."""
    outcomes = {"Diverged": "two runs of it differ", "Inconclusive": "an Inconclusive verdict", "Pass": "a passing run"}
    if row["outcome"] in outcomes:
        return outcomes[row["outcome"]]
    for field in ("notes", "failed"):
        if row.get(field):
            return printable(row[field][0])
    return printable(row["outcome"])


class Totals:
    """The result of a sweep so far, and the figures that only sweeps have. Most add up the `RowForm` field of their name.

    Rows must be added in seed order, because `seeds` counts how often the seed changes.
    """

    def __init__(self, rows: Iterable[SweepRow] = ()) -> None:
        self.result = SearchResult()
        self.verdicts = self.result.counts.outcomes
        self.goals = self.result.goals
        self.seeds = 0
        self.outcomes: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()
        """The number of runs in which each check failed."""
        self.faults: Counter[str] = Counter()
        """For each kind of fault, how many had an effect; 0 if all were injected without effect."""
        self.counters: defaultdict[str, Counter[str]] = defaultdict(Counter)
        """The counters of each case, by its values joined with spaces."""
        self.sums: Counter[str] = Counter()
        self.maxima: dict[str, int] = {}
        self.first: SweepRow | None = None
        self.failing: list[SweepRow] = []
        """The first few rows that are worse than Inconclusive."""
        self.undecided: SweepRow | None = None
        """The first row that is Inconclusive."""
        self._digest = 0
        self._last_seed: int | None = None
        for row in rows:
            self.add(row)

    def add(self, row: SweepRow) -> None:
        """Count one row."""
        seed = row["seed"]
        case = " ".join(row["case"].values())
        outcome = row["outcome"]
        self._add_to_result(row)
        if seed != self._last_seed:
            self.seeds += 1
        self._last_seed = seed
        self.outcomes[outcome] += 1
        self.failed.update(dict.fromkeys(row.get("failed", ()), 1))
        self.faults.update(row.get("faults", {}))
        self.counters[case].update(row.get("counters", {}))
        self.sums.update(row.get("sums", {}))
        for name, value in row.get("maxima", {}).items():
            self.maxima[name] = max(value, self.maxima.get(name, 0))
        self._digest += int.from_bytes(blake2b(f"{case} {seed} {row['digest']}".encode(), digest_size=16).digest())
        if self.first is None:
            self.first = row
        if outcome == "Inconclusive" and self.undecided is None:
            self.undecided = row
        if outcome in FAILING and len(self.failing) < _MAX_FAILING_ROWS:
            self.failing.append(row)

    def _add_to_result(self, row: SweepRow) -> None:
        result = self.result
        faults = row.get("faults", {})
        result.counts.examples += 1
        result.counts.outcomes.update(row.get("verdicts", {}))
        result.counters.update({**faults, **row.get("counters", {})})
        add_goals(result.goals, {Goal.from_key(key): is_reached for key, is_reached in row.get("goals", {}).items()})
        for kind, count in faults.items():
            if kind not in ENDS:
                result.hits.kinds.setdefault(kind, KindHits()).total += count
        if row["outcome"] in FAILING:
            result.counts.failing_examples += 1
            signature = next(iter(row.get("failed", ())), row["outcome"])
            if all(failure.signature != signature for failure in result.plain_failures):
                headline = f"seed {row['seed']}: {describe(row)}"
                result.plain_failures.append(FailureRecord(signature=signature, headline=headline))

    @property
    def runs(self) -> int:
        """The number of rows."""
        return self.result.counts.examples

    @property
    def digest(self) -> str:
        """The digest of all runs. It is a sum, so the digests of shards add up to that of the whole sweep."""
        return f"{self._digest % (1 << 128):032x}"

    @property
    def faults_without_effect(self) -> tuple[str, ...]:
        """The fault kinds that were injected and never had an effect."""
        return tuple(kind for kind, count in sorted(self.faults.items()) if not count)
