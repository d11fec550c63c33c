"""One seed of a sweep: its scenario, its run, its row. The row does not depend on the process that computes it."""

import hashlib
from collections import Counter
from collections.abc import Mapping
from typing import Annotated, Any, Final, Literal, Protocol

import msgspec

from simharness.model.assertions import Verdict
from simharness.model.host import KindRegistry
from simharness.model.mutations import kind_of
from simharness.model.safe_repr import file_and_line
from simharness.model.scenario import Scenario
from simharness.properties.judge_run import judge_example, run_example
from simharness.properties.seeded_examples import DrawnExample
from simharness.properties.vacuity import Goals, add_goals, missed_goals
from simharness.scenario.emit import emit

TWICE_EVERY: Final = 20
"""One seed in twenty runs twice, and both runs must have the same digest."""

Row = dict[str, Any]


class FailedCheck(msgspec.Struct):
    """A verdict that is Fail, in a row."""

    name: str
    kind: str
    peer: str | None


class Abort(msgspec.Struct):
    """The error that aborted a run, in a row."""

    rule: str


class RowForm(msgspec.Struct):
    """The fields that a row from a file must have."""

    space: str
    seed: Annotated[int, msgspec.Meta(ge=0)]
    outcome: Literal["Pass", "Inconclusive", "Fail", "Abort", "Diverged"]
    verdicts: dict[Literal["Pass", "Inconclusive", "Fail"], int] = {}
    faults: dict[str, int] = {}
    goals: dict[str, bool] = {}
    failed: list[FailedCheck] = []
    error: Abort | None = None
    failed_assert: str = ""


class Source(Protocol):
    """The source of the scenarios of a sweep."""

    @property
    def name(self) -> str:
        """Its name in rows."""
        ...

    def example(self, seed: int) -> DrawnExample:
        """Return an example; a pure function of the seed."""
        ...


class FileSource(msgspec.Struct, frozen=True, kw_only=True):
    """A scenario file whose seed is varied."""

    name: str
    base: Scenario

    def example(self, seed: int) -> DrawnExample:
        """Return the file's scenario with another seed."""
        return DrawnExample(msgspec.structs.replace(self.base, seed=seed))


def row_of(source: Source, seed: int, kinds: KindRegistry) -> Row:
    """Run one seed and return its row."""
    drawn = source.example(seed)
    scenario = drawn.scenario
    example = drawn.ran or run_example(scenario, kinds, drawn.limits)._replace(goals=drawn.goals)
    result = judge_example(example, kinds, twice=seed % TWICE_EVERY == 0)
    row: Row = {
        "space": source.name,
        "seed": seed,
        "scenario_sha256": hashlib.sha256(emit(scenario).encode()).hexdigest(),
        "outcome": result.outcome,
    }
    if (abort := result.abort) is not None:
        row["error"] = {"rule": abort.rule, "host": abort.host_id, "at_ns": abort.at_ns}
    else:
        faults = (*scenario.mutations, *(triggered.mutation for triggered in scenario.triggered))
        row |= {
            "events_sha256": example.run.digest,
            "verdicts": dict(sorted(Counter[str](verdict.outcome for verdict in result.verdicts).items())),
            "failed": [_about(verdict) for verdict in result.verdicts if verdict.outcome == "Fail"],
            "faults": {kind: result.counters[kind] for kind in sorted(map(kind_of, faults))},
            "goals": result.goals,
        }
    if drawn.failed_assert is not None:  # without its text, which may hold a set or an address
        row |= {"outcome": "Fail", "failed_assert": file_and_line(drawn.failed_assert)}
    return row


def _about(verdict: Verdict) -> dict[str, Any]:
    evidence = verdict.evidence[0] if verdict.evidence else None
    return {
        "name": verdict.name,
        "kind": verdict.kind,
        "peer": verdict.parameters.get("peer"),
        "at_ns": None if evidence is None else evidence.virtual_time_ns,
    }


class Totals:
    """The results of a sweep so far. Rows are added in the order of seeds."""

    def __init__(self) -> None:
        self.seeds = 0
        self.outcomes: Counter[str] = Counter()
        self.verdicts: Counter[str] = Counter()
        self.faults: dict[str, int] = {}
        """Fault kind to the number of faults that had a visible effect; 0 if all were injected without effect."""
        self.goals: Goals = {}
        self.failing: dict[str, Row] = {}
        """Outcome worse than Inconclusive to the first row with it."""
        self.first: Row | None = None
        self.undecided: Row | None = None
        """The first row that is Inconclusive."""

    def add(self, row: Mapping[str, Any]) -> None:
        """Count one row."""
        self.seeds += 1
        self.first = self.first or dict(row)
        outcome = row["outcome"]
        self.outcomes[outcome] += 1
        self.verdicts.update(row.get("verdicts", {}))
        add_goals(self.goals, row.get("goals", {}))
        for kind, seen in row.get("faults", {}).items():
            self.faults[kind] = self.faults.get(kind, 0) + seen
        if outcome == "Inconclusive" and self.undecided is None:
            self.undecided = dict(row)
        if outcome in ("Fail", "Diverged", "Abort"):
            self.failing.setdefault(outcome, dict(row))

    @property
    def first_failing(self) -> Row | None:
        """The row of the lowest seed that failed in any way."""
        return min(self.failing.values(), key=lambda row: row["seed"], default=None)

    @property
    def is_inconclusive(self) -> bool:
        """Whether a verdict was Inconclusive, a fault kind never had an effect, or the Pass is vacuous."""
        return bool(self.silent or missed_goals(self.goals) or self.verdicts["Inconclusive"])

    @property
    def silent(self) -> tuple[str, ...]:
        """The fault kinds that were injected and never had an effect."""
        return tuple(kind for kind, seen in sorted(self.faults.items()) if not seen)
