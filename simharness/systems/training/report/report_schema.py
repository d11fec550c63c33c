"""The data of a training report. `Report` is the root, and is saved as `report.json`.

Field names are part of the file format, and the template `page.html` uses them too. All times are
virtual. The terms are:

- *Strategy*: how gradients are combined, by ring all-reduce or by a parameter server (`ps`).
- *View*: a numbered set of workers. *Generation*: a number that increases with each rollback.
- *Reference*: the exact result of a step. Its *tolerance* is the rounding error that float64 allows.
- *Discriminating* step: a step in which wrongly weighted gradients would have been detected.
- *Sweep*: a batch of randomly generated scenarios, one per seed.
"""

from collections.abc import Collection
from typing import Annotated, Final, Literal

import msgspec

from simharness.support.units import U63_MAX, U64_MAX
from simharness.sweep.planted_bugs import BugRow
from simharness.systems.training.config import Policy, Strategy

Tag = Literal["assumed", "simulated"]
"""Whether a benchmark value comes from a formula or from a simulation."""
TAGS: Final[tuple[Tag, ...]] = ("assumed", "simulated")
Outcome = Literal["Pass", "Fail", "Inconclusive"]
STRATEGY_NAMES: Final = {"ring": "ring all-reduce", "ps": "parameter server"}


Count = Annotated[int, msgspec.Meta(ge=0, le=U63_MAX)]
"""A count or a time that fits into a signed 64-bit integer."""

Seed = Annotated[int, msgspec.Meta(ge=0)]
"""At most 2**64-1, see `Seeded`."""

Positive = Annotated[float, msgspec.Meta(gt=0)]

MAX_RATIO_PPM: Final = U63_MAX
"""The value at which `TrainingRow.ratio_ppm` saturates."""


def worst_outcome(outcomes: Collection[str]) -> Outcome:
    """Combine several outcomes into one. An empty collection passes."""
    if "Fail" in outcomes:
        return "Fail"
    if "Inconclusive" in outcomes:
        return "Inconclusive"
    return "Pass"


class Form(msgspec.Struct, frozen=True, kw_only=True):
    """The base class of all parts of a report."""


class Seeded(Form, frozen=True, kw_only=True):
    """The base class of parts that belong to one random seed."""

    seed: Seed

    def __post_init__(self) -> None:
        """Check the seed's upper limit, which is too large for a msgspec constraint."""
        if self.seed > U64_MAX:
            raise ValueError(f"a seed is at most {U64_MAX}")


class ReportedStep(Form, frozen=True, kw_only=True):
    """One committed training step, compared with the reference."""

    step: Count
    at_ns: Count
    generation: Count
    view: Count
    epoch: Count
    batch: Count
    """The effective batch size, which is the sum of `counts`."""
    counts: tuple[Count, ...]
    """The number of samples from each contributing worker."""
    ratio: float
    """The largest deviation from the reference, divided by its tolerance. Above 1, the step is wrong."""
    discriminates: bool
    loss: float
    """Mean loss over all samples after the step."""


class Mark(Form, frozen=True, kw_only=True):
    """An event to mark in a run's chart. `kind` is a key of `charts.MARKS`, such as `rollback`."""

    kind: str
    at_ns: Count
    step: Count
    text: str


class FaultWindow(Form, frozen=True, kw_only=True):
    """The period in which a fault was active, both in time and in fractional step numbers."""

    kind: str
    text: str
    from_ns: Count
    until_ns: Count
    from_step: float
    until_step: float


class Judged(Form, frozen=True, kw_only=True):
    """The verdict of one assertion. `at_ns` and `reference` locate its last piece of evidence."""

    kind: str
    outcome: Outcome
    note: str = ""
    at_ns: Count | None = None
    reference: str | None = None


class Break(Form, frozen=True, kw_only=True):
    """A run's first violation. If an expected event never came, `step` is the step that was due."""

    step: Count
    at_ns: Count
    worker: str
    invariant: str
    note: str
    reference: str
    """The location of the evidence in the run's event log."""


class RunAbort(Form, frozen=True, kw_only=True):
    """The reason why a run was aborted: the rule, and where, when and how it was broken."""

    rule: str
    host: str | None
    at_ns: int
    detail: str


class ReportedRun(Seeded, frozen=True, kw_only=True):
    """One scenario under one strategy."""

    file: str
    name: str
    reproduces: str
    expected: str
    """Like `reproduces`, this is copied from the scenario file's opening comment, if it has one."""
    strategy: Strategy
    model: str
    workers: Count
    seed: Seed
    bugs: tuple[str, ...]
    digest: str
    verdicts: tuple[Judged, ...]
    steps: tuple[ReportedStep, ...]
    marks: tuple[Mark, ...]
    windows: tuple[FaultWindow, ...]
    counters: dict[str, Count]
    """Counts by name: `TrainReject:old_view`, `TrainView`, `orphan` and so on."""
    last_weights: str
    """Digest of the weights that were applied last."""
    broken: Break | None = None
    aborted: RunAbort | None = None
    """If set, the other fields describe the run up to the abort."""

    @property
    def discriminating(self) -> int:
        """How many steps could have shown a wrong weighting."""
        return sum(step.discriminates for step in self.steps)

    @property
    def outcome(self) -> str:
        """The worst verdict, or `Abort` if the run was aborted."""
        if self.aborted is not None:
            return "Abort"
        return worst_outcome([verdict.outcome for verdict in self.verdicts])


class Pair(Form, frozen=True, kw_only=True):
    """One fault schedule under both strategies."""

    name: str
    ring: ReportedRun
    ps: ReportedRun

    @property
    def runs(self) -> tuple[ReportedRun, ReportedRun]:
        """The ring run and the parameter-server run."""
        return self.ring, self.ps


class Curve(Seeded, frozen=True, kw_only=True):
    """The loss after each step of a correct run with a different seed."""

    losses: tuple[float, ...]


class Invisible(Form, frozen=True, kw_only=True):
    """An experiment that shows whether a gradient-weighting bug is visible in a loss curve.

    `clean` and `wrong` run the same scenario without and with the bug `UNWEIGHTED_MEAN`. `others`
    repeat the clean run with different seeds, to measure the normal variation.
    """

    model: str
    clean: ReportedRun
    wrong: ReportedRun
    largest_difference: float
    """The largest relative difference between the losses of `clean` and `wrong`, reached at `at_step`."""
    at_step: Count
    others: tuple[Curve, ...] = ()
    largest_noise: float = 0.0
    """The largest relative difference between the losses of `clean` and any of `others`."""

    @property
    def passes_for_noise(self) -> bool:
        """Whether a change of seed moves the loss at least as much as the bug does."""
        return self.largest_difference <= self.largest_noise


class TrainingRow(Seeded, frozen=True, kw_only=True):
    """One run of a sweep, identified by its seed, strategy and data policy."""

    workers: Count
    strategy: Strategy
    policy: Policy
    outcome: Literal[Outcome, "Abort", "Diverged"]
    steps: Count
    discriminating: Count
    rollbacks: Count
    ratio_ppm: Count
    """`ratio` in millionths, because sweep files hold no floats. Capped at `MAX_RATIO_PPM`."""
    digest: str
    replay: str
    """The command that repeats the run."""
    failed: tuple[str, ...]
    counters: dict[str, Count]
    """Counters of the run, by the names of `coverage`."""

    @property
    def failing(self) -> bool:
        """Whether the run violated an invariant, was aborted, or was not deterministic."""
        return self.outcome not in ("Pass", "Inconclusive")

    @property
    def ratio(self) -> float:
        """The largest deviation from the reference, divided by its tolerance."""
        return self.ratio_ppm / 1_000_000

    @property
    def ratio_words(self) -> str:
        """`ratio` for display, prefixed with "at least" if it was capped."""
        return f"{'at least ' if self.ratio_ppm >= MAX_RATIO_PPM else ''}{self.ratio:.3g}"


class Cell(Form, frozen=True, kw_only=True):
    """One benchmark value. `what` names the network layout, and `parameters` is the model size."""

    tag: Tag
    what: str
    workers: Count
    parameters: Count
    value: float
    unit: str


class Disagreement(Form, frozen=True, kw_only=True):
    """Two differing values for the same benchmark. The tags say where `one` and `other` come from."""

    what: str
    workers: Count
    parameters: Count
    one: Positive
    one_tag: Tag
    other: float
    other_tag: Tag
    unit: str
    explanation: str

    @property
    def relative(self) -> float:
        """The difference between the values, as a fraction of `one`."""
        return self.other / self.one - 1


class Crossover(Form, frozen=True, kw_only=True):
    """The number of model parameters above which the ring is faster than a server behind one NIC."""

    workers: Count
    textbook: float
    """According to the textbook formulas."""
    assumed: float
    """According to formulas that include the ring's commit and the server's overlapping transfers."""
    simulated: float


class Bench(Form, frozen=True, kw_only=True):
    """The benchmarks of one invocation."""

    assumptions: str
    cells: tuple[Cell, ...]
    speedups: tuple[Cell, ...]
    """The throughput of N workers, relative to a single worker."""
    disagreements: tuple[Disagreement, ...]
    crossovers: tuple[Crossover, ...]


class Finding(Form, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A write-up of a mistake made in this project, loaded from `findings/*.toml`."""

    title: str
    about: Literal["protocol", "checker", "suite", "analysis", "cost_model", "code"]
    found: str
    effect: str
    fix: str
    test: str
    """The test that shows the effect with the bug, and not without it."""
    confidently_wrong: bool = False
    """Whether the mistake would have led to a convincing but false result, `wrong_conclusion`."""
    wrong_conclusion: str = ""


class Report(Form, frozen=True, kw_only=True):
    """The whole document."""

    version: str
    quick: bool
    pairs: tuple[Pair, ...]
    invisible: tuple[Invisible, ...]
    sweep: tuple[TrainingRow, ...] = ()
    bugs: tuple[BugRow, ...] = ()
    bench: Bench | None = None
    findings: tuple[Finding, ...] = ()

    @property
    def runs(self) -> tuple[ReportedRun, ...]:
        """The runs of all pairs. A ring run that several pairs share is listed only once."""
        return tuple({run.file: run for pair in self.pairs for run in pair.runs}.values())
