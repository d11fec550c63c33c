"""Compare a simulated run with the published figures of a production run (specification §11.2).

The two runs form a *pair*: "ours" is the simulated run and "theirs" is the real one.
`against_figures` returns a `PairComparison` with one row per figure. A row is *judged* if it passes
or fails. The other rows are shown in reports, but do not affect the pair's verdict.

`live.py` reuses the result types for comparisons with live runs.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

import msgspec

from simharness.systems.swim.calibration.corpus import Figure, Reference, Tolerance
from simharness.systems.swim.calibration.distances import ratio
from simharness.systems.swim.calibration.metrics import FAMILIES, Metrics, family_of


class MetricVerdict(StrEnum):
    """The result of one metric, or of a whole pair."""

    PASS = "pass"  # noqa: S105  # no password
    FAIL = "fail"
    KNOWN_MISMATCH = "known mismatch"
    """Only for a pair: each metric that fails has a recorded cause."""
    INCONCLUSIVE = "inconclusive"
    NO_FIGURE = "no figure"
    """There is not enough data for a comparison."""
    INPUT = "input"
    """The figure describes how the run was set up, so matching it would prove nothing."""
    REPORT_ONLY = "report only"
    """The tolerance file says to show the metric without judging it."""


JUDGED: Final = (MetricVerdict.PASS, MetricVerdict.FAIL)
MIN_JUDGED: Final = 4
"""A pair with fewer judged metrics than this is inconclusive."""


class MetricRow(msgspec.Struct, frozen=True, kw_only=True):
    """One compared metric. `ours` and `theirs` are formatted for display; `allowed` is the range that passes."""

    metric: str
    family: str
    ours: str
    theirs: str
    allowed: str
    verdict: MetricVerdict
    note: str
    """Reason for the tolerance, reason for a missing figure, or source of an input."""
    cause: str = ""
    """Known cause of a failure: in the simulator, in the scenario or in the figure. Empty if unknown."""
    fitted: str = ""
    """Parameter that was fitted to this figure. A pass is then no evidence for the simulator."""


class PairComparison(msgspec.Struct, frozen=True, kw_only=True):
    """All metrics of one pair, in the order of the reference."""

    name: str
    reference: str
    rows: tuple[MetricRow, ...]

    @property
    def judged(self) -> int:
        """How many metrics pass or fail."""
        return sum(row.verdict in JUDGED for row in self.rows)

    @property
    def passed(self) -> int:
        """How many metrics pass."""
        return sum(row.verdict is MetricVerdict.PASS for row in self.rows)

    @property
    def verdict(self) -> MetricVerdict:
        """Fail if a metric fails without a known cause. Pass if at least `MIN_JUDGED` metrics are judged, and all pass."""
        if any(row.verdict is MetricVerdict.FAIL and not row.cause for row in self.rows):
            return MetricVerdict.FAIL
        if self.judged < MIN_JUDGED:
            return MetricVerdict.INCONCLUSIVE
        return MetricVerdict.PASS if self.passed == self.judged else MetricVerdict.KNOWN_MISMATCH

    @property
    def coverage(self) -> str:
        """One line that says how many of the metrics of §11.3 could be compared."""
        judged_families = {row.family: None for row in self.rows if row.verdict in JUDGED}
        families = dict.fromkeys(family for _, family in FAMILIES)
        unjudged_counts = []
        for verdict in (MetricVerdict.NO_FIGURE, MetricVerdict.INPUT, MetricVerdict.REPORT_ONLY):
            count = sum(row.verdict is verdict for row in self.rows)
            unjudged_counts.append(f"{count} {verdict}")
        rest = f"{', '.join(unjudged_counts)}; {len(judged_families)} of {len(families)} families judged"
        return f"{self.passed} of {self.judged} judged in tolerance{self._fitted_note}; {rest}"

    @property
    def _fitted_note(self) -> str:
        """How many of the passing metrics were used to fit a parameter."""
        fits = [row.fitted for row in self.rows if row.fitted and row.verdict is MetricVerdict.PASS]
        if not fits:
            return ""
        parameter_count = len(dict.fromkeys(fits))
        parameters = "one fitted parameter" if parameter_count == 1 else f"{parameter_count} fitted parameters"
        return f", of which {len(fits)} follow from {parameters}"


def against_figures(
    name: str,
    ours: Metrics,
    reference: Reference,
    tolerances: Mapping[str, Tolerance],
    causes: Mapping[str, str] | None = None,
    fitted: Mapping[str, str] | None = None,
) -> PairComparison:
    """Compare one run with published figures. Inputs are shown but not judged. A null figure is not compared.

    `causes` maps a metric to the reason why it fails. `fitted` maps a figure to the parameter that was fitted to it.
    """
    rows = []
    for metric, figure in reference.figures.items():
        row = _compare_metric(metric, ours, figure, tolerances.get(metric))
        if causes and row.verdict is MetricVerdict.FAIL:
            row = msgspec.structs.replace(row, cause=causes.get(metric, ""))
        if fitted and row.verdict in JUDGED:
            row = msgspec.structs.replace(row, fitted=fitted.get(metric, ""))
        rows.append(row)
    return PairComparison(name=name, reference=reference.run_id, rows=tuple(rows))


def _compare_metric(metric: str, ours: Metrics, figure: Figure, tolerance: Tolerance | None) -> MetricRow:
    # A tolerance may judge a different metric in place of the one that was published.
    judged_metric = metric
    if tolerance is not None and tolerance.of:
        judged_metric = tolerance.of
    value = value_of(ours, judged_metric)
    shown = value_text(value)
    if value is not None and judged_metric != metric:
        shown += f" ({judged_metric})"

    bound_sign = {"gt": "> ", "lt": "< "}.get(figure.censored, "")
    theirs = "-" if figure.value is None else bound_sign + value_text(figure.value)
    allowed = ""
    if figure.role == "input":
        verdict = MetricVerdict.INPUT
        note = figure.why or figure.scope
    elif figure.value is None:
        verdict = MetricVerdict.NO_FIGURE
        note = figure.why
    else:
        assert tolerance is not None, "every output with a value has a tolerance"
        note = tolerance.reason
        allowed = _describe_allowed_range(tolerance, figure.value)
        if tolerance.of:
            theirs += f" {figure.unit} (not compared)"
        if tolerance.rule == "report":
            verdict = MetricVerdict.REPORT_ONLY
        else:
            verdict = MetricVerdict.PASS if _is_within_tolerance(tolerance, value, figure.value) else MetricVerdict.FAIL
    return MetricRow(
        metric=metric, family=family_of(metric), ours=shown, theirs=theirs, allowed=allowed, verdict=verdict, note=note
    )


def value_of(metrics: Metrics, metric: str) -> float | str | None:
    """Return a number or label by its name, or None if the run does not have it."""
    return metrics.numbers.get(metric, metrics.labels.get(metric))


def _is_within_tolerance(tolerance: Tolerance, ours: float | str | None, theirs: Any) -> bool:
    """Return whether a value is within tolerance. A missing value fails, because the captured run has one."""
    if ours is None:
        return False
    match tolerance.rule:
        case "equals":
            return bool(ours == theirs)
        case "ratio":
            return ratio(float(ours), float(theirs)) <= tolerance.bound
        case "abs":
            return abs(float(ours) - float(theirs)) <= tolerance.bound
        case "min":
            return float(ours) >= tolerance.bound
        case _:  # "max"
            return float(ours) <= tolerance.bound


def _describe_allowed_range(tolerance: Tolerance, theirs: Any) -> str:
    bound = tolerance.bound
    match tolerance.rule:
        case "ratio":
            return f"{value_text(theirs / bound)} to {value_text(theirs * bound)}"
        case "abs":
            return f"{value_text(theirs - bound)} to {value_text(theirs + bound)}"
        case "min":
            return f"at least {value_text(bound)}"
        case "max":
            return f"at most {value_text(bound)}"
        case "equals":
            return "equal"
        case _:
            return ""


def value_text(value: Any) -> str:
    """Return a figure for display."""
    if isinstance(value, Mapping):
        return ", ".join(f"{name} {value_text(item)}" for name, item in value.items())
    if isinstance(value, list):
        return " to ".join(map(value_text, value))
    if isinstance(value, float):
        return f"{value:.4g}" if abs(value) < 1000 else f"{value:.0f}"  # noqa: PLR2004  # four digits either way
    return "-" if value is None else str(value)
