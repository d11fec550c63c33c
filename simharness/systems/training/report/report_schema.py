"""The schema of `report.json`. Durations are nanoseconds of virtual time unless a name says otherwise."""

from typing import Annotated, Final, Literal

import msgspec

from simharness.support.units import U63_MAX, U64_MAX
from simharness.sweep.planted_bugs import BugRow
from simharness.systems.training.config import Policy, Strategy

Tag = Literal["assumed", "simulated"]
TAGS: Final[tuple[Tag, ...]] = ("assumed", "simulated")
Outcome = Literal["Pass", "Fail", "Inconclusive"]
STRATEGY_NAMES: Final = {"ring": "ring all-reduce", "ps": "parameter server"}


Count = Annotated[int, msgspec.Meta(ge=0, le=U63_MAX)]
"""Counts and instants, limited to 64 bits."""

Seed = Annotated[int, msgspec.Meta(ge=0)]
"""At most 2**64-1, see `Seeded`."""

Positive = Annotated[float, msgspec.Meta(gt=0)]

MAX_RATIO_PPM: Final = U63_MAX
"""A row holds numbers of 64 bits: a deviation of so many millionths of the tolerance is that or more."""


class Form(msgspec.Struct, frozen=True, kw_only=True):
    """A part of the document."""


class Seeded(Form, frozen=True, kw_only=True):
    """A part about one seed."""

    seed: Seed

    def __post_init__(self) -> None:
        """Check what a type cannot say: that the seed has at most 64 bits."""
        if self.seed > U64_MAX:
            raise ValueError(f"a seed is at most {U64_MAX}")


class ReportedStep(Form, frozen=True, kw_only=True):
    """One committed step, as invariant 1 judged it."""

    step: Count
    at_ns: Count
    generation: Count
    view: Count
    epoch: Count
    batch: Count
    """The effective batch: samples that contributed."""
    counts: tuple[Count, ...]
    ratio: float
    """Largest deviation from the reference, in tolerances."""
    discriminates: bool
    loss: float
    """Mean loss over all samples after the step."""


class Mark(Form, frozen=True, kw_only=True):
    """Something that happened between two steps: view, abort, rollback, epoch_end, pause, evict."""

    kind: str
    at_ns: Count
    step: Count
    text: str


class FaultWindow(Form, frozen=True, kw_only=True):
    """A fault, and which part of the step axis it covers."""

    kind: str
    text: str
    from_ns: Count
    until_ns: Count
    from_step: float
    until_step: float


class Judged(Form, frozen=True, kw_only=True):
    """A verdict."""

    kind: str
    outcome: Outcome
    note: str = ""
    at_ns: Count | None = None
    reference: str | None = None


class Break(Form, frozen=True, kw_only=True):
    """When a run broke: the first record that violates an invariant, or, nothing having come, the step that was due."""

    step: Count
    at_ns: Count
    worker: str
    invariant: str
    note: str
    reference: str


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
    """Then steps, marks and digest are those up to there."""

    @property
    def discriminating(self) -> int:
        """How many steps could have shown a wrong weighting."""
        return sum(step.discriminates for step in self.steps)

    @property
    def outcome(self) -> str:
        """The worst verdict; Abort if it could not go on."""
        if self.aborted is not None:
            return "Abort"
        outcomes = [judged.outcome for judged in self.verdicts]
        return next(word for word in ("Fail", "Inconclusive", "Pass") if word in outcomes or word == "Pass")


class Pair(Form, frozen=True, kw_only=True):
    """One fault schedule under both strategies."""

    name: str
    ring: ReportedRun
    ps: ReportedRun

    @property
    def runs(self) -> tuple[ReportedRun, ReportedRun]:
        """Both, the ring first."""
        return self.ring, self.ps


class Curve(Seeded, frozen=True, kw_only=True):
    """The clean run under another seed: other samples, orders and delays."""

    losses: tuple[float, ...]
    """After each step."""


class Invisible(Form, frozen=True, kw_only=True):
    """The clean run of a model beside that of the unweighted mean, same schedule, and beside clean runs with other seeds."""

    model: str
    clean: ReportedRun
    wrong: ReportedRun
    largest_difference: float
    """The difference of the two losses at one step, relative to the clean one."""
    at_step: Count
    others: tuple[Curve, ...] = ()
    largest_noise: float = 0.0
    """The same difference between clean runs with different seeds."""

    @property
    def passes_for_noise(self) -> bool:
        """Whether another seed makes a larger difference than the wrong weighting."""
        return self.largest_difference <= self.largest_noise


class TrainingRow(Seeded, frozen=True, kw_only=True):
    """One seed under one strategy."""

    workers: Count
    strategy: Strategy
    policy: Policy
    outcome: Literal[Outcome, "Abort", "Diverged"]
    steps: Count
    discriminating: Count
    rollbacks: Count
    ratio_ppm: Count
    """Worst deviation from the reference, in millionths of its tolerance, at most `MAX_RATIO_PPM`: a row file holds no floats."""
    digest: str
    replay: str
    failed: tuple[str, ...]
    counters: dict[str, Count]
    """Counters of the run, by the names of `coverage`."""

    @property
    def failing(self) -> bool:
        """Whether it broke an invariant, was aborted, or did not give the same bytes twice."""
        return self.outcome not in ("Pass", "Inconclusive")

    @property
    def ratio(self) -> float:
        """Worst deviation, in tolerances."""
        return self.ratio_ppm / 1_000_000

    @property
    def ratio_words(self) -> str:
        """The same in words, which say if the row could not hold more."""
        return f"{'at least ' if self.ratio_ppm >= MAX_RATIO_PPM else ''}{self.ratio:.3g}"


class Cell(Form, frozen=True, kw_only=True):
    """One figure of a benchmark. Figures of different tags never share a table."""

    tag: Tag
    what: str
    workers: Count
    parameters: Count
    value: float
    unit: str


class Disagreement(Form, frozen=True, kw_only=True):
    """Two figures for one thing, from two tables."""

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
        """The other divided by the one, less 1."""
        return self.other / self.one - 1


class Crossover(Form, frozen=True, kw_only=True):
    """How many parameters a model has from which on the ring beats the server."""

    workers: Count
    textbook: float
    """By the two forms that leave out commit and overlap."""
    assumed: float
    """By the forms that have them."""
    simulated: float


class Bench(Form, frozen=True, kw_only=True):
    """The benchmarks of one invocation."""

    assumptions: str
    cells: tuple[Cell, ...]
    speedups: tuple[Cell, ...]
    """N b / T(N) over b / T(1)."""
    disagreements: tuple[Disagreement, ...]
    crossovers: tuple[Crossover, ...]


class Finding(Form, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A bug of the code, of the tests or of the analysis, that this project met."""

    title: str
    about: Literal["protocol", "checker", "suite", "analysis", "cost_model", "code"]
    found: str
    effect: str
    fix: str
    test: str
    """The test that shows the effect with the bug, and not without it."""
    confidently_wrong: bool = False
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
        """Every run of the pairs, each file once."""
        return tuple({run.file: run for pair in self.pairs for run in pair.runs}.values())
