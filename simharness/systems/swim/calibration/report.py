"""Writes a calibration report as text, as JSON, and as one HTML page that loads no other files."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from simharness.report.html import plotting
from simharness.report.html.templating import render, template_beside
from simharness.systems.swim.calibration import charts
from simharness.systems.swim.calibration.compare import JUDGED, MetricVerdict, PairComparison
from simharness.systems.swim.calibration.corpus import Reference, Tolerance
from simharness.systems.swim.calibration.metrics import Metrics

_COLUMNS: Final = ("metric", "ours", "theirs", "allowed", "verdict")
_MARK: Final = ", fitted"
_ORDER: Final = (
    MetricVerdict.FAIL,
    MetricVerdict.PASS,
    MetricVerdict.REPORT_ONLY,
    MetricVerdict.INPUT,
    MetricVerdict.NO_FIGURE,
)


class ReportPart(msgspec.Struct, frozen=True, kw_only=True):
    """One comparison of a report: its result, the runs of both sides if there are any, and the published figures."""

    comparison: PairComparison
    ours: tuple[Metrics, ...]
    theirs: tuple[Metrics, ...] = ()
    reference: Reference | None = None
    tolerances: Mapping[str, Tolerance] = {}
    facts: tuple[str, ...] = ()
    """Lines below the title, such as the enabled bugs."""


def table(comparison: PairComparison) -> list[str]:
    """Return a comparison as lines of text: judged metrics, other metrics, then the coverage."""
    rows = sorted(comparison.rows, key=lambda row: _ORDER.index(row.verdict))
    cells = [
        _COLUMNS,
        *((row.metric, row.ours, row.theirs, row.allowed, row.verdict + _MARK * bool(row.fitted)) for row in rows),
    ]
    widths = [min(44, max(len(row[column]) for row in cells)) for column in range(len(_COLUMNS))]
    lines = [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in map(_cut, cells)
    ]
    causes = dict.fromkeys(row.cause or "nobody has found out" for row in rows if row.verdict is MetricVerdict.FAIL)
    lines += [f"cause        {cause}" for cause in causes]
    lines += [f"fitted       {fit}" for fit in dict.fromkeys(row.fitted for row in rows if row.fitted)]
    return [*lines, f"coverage     {comparison.coverage}"]


def _cut(row: Sequence[str]) -> list[str]:
    return [cell if len(cell) <= 44 else cell[:43] + "\u2026" for cell in row]  # noqa: PLR2004  # the widest column


def plain(comparison: PairComparison) -> dict[str, Any]:
    """Return a comparison as plain data for JSON."""
    return {
        "name": comparison.name,
        "reference": comparison.reference,
        "verdict": comparison.verdict,
        "judged": comparison.judged,
        "passed": comparison.passed,
        "coverage": comparison.coverage,
        "rows": msgspec.to_builtins(comparison.rows),
    }


def page(title: str, parts: Sequence[ReportPart]) -> str:
    """Return the report as HTML. The same parts give the same bytes.

    Raises:
        InputError: If plotly is not installed.
    """
    plotting.require_plotly()
    return render(
        template_beside(__file__),
        title=title,
        parts=parts,
        plotly_script=plotting.plotly_script(),
        fail=MetricVerdict.FAIL,
        judged=JUDGED,
        ratio_chart=_ratio_chart,
        titled_charts=_titled_charts,
    )


def _ratio_chart(part: ReportPart, prefix: str) -> str:
    """Draw the ratio ours / published of every judged number, with the band that passes."""
    if part.reference is None:
        return ""
    shown: list[tuple[str, float, float, float]] = []
    marks = {row.metric: _MARK * bool(row.fitted) for row in part.comparison.rows}
    for metric, tolerance in part.tolerances.items():
        theirs, ours = part.reference.figures[metric].value, part.ours[0].numbers.get(metric)
        if tolerance.of or ours is None or ours <= 0 or type(theirs) not in (int, float) or theirs <= 0:
            continue
        if tolerance.rule == "ratio":
            shown.append((metric + marks[metric], ours / theirs, 1 / tolerance.bound, tolerance.bound))
        elif tolerance.rule == "abs" and theirs > tolerance.bound:
            band = tolerance.bound / theirs
            shown.append((metric + marks[metric], ours / theirs, 1 - band, 1 + band))
    return charts.ratios(shown, f"{prefix}-ratios") if shown else ""


def _titled_charts(part: ReportPart, prefix: str) -> list[tuple[str, str]]:
    ours = charts.Side("simulated", part.ours, charts.OURS)
    sides = [ours, *([charts.Side(part.comparison.reference, part.theirs, charts.THEIRS)] if part.theirs else [])]
    drawn = [
        ("Message sizes, bytes", charts.boxes(sides, "message.size.", "bytes", f"{prefix}-sizes")),
        (
            "Self-incarnation",
            charts.steps(
                sides, "swim.self_incarnation.", "incarnation", f"{prefix}-incarnation", points=_published(part)
            ),
        ),
        ("Reasons of transitions", charts.shares(sides, "swim.transition_reasons", f"{prefix}-reasons")),
        ("How many peers each node held Dead", charts.steps(sides, "swim.dead_peers.", "peers", f"{prefix}-dead")),
        ("Bytes held by the relay", charts.steps(sides, "relay.queue_depth.", "bytes", f"{prefix}-queue")),
        ("Delay of deliveries by ordered pair", charts.boxes(sides, "relay.delay_ms.", "ms", f"{prefix}-delays")),
    ]
    if part.theirs:
        drawn += [
            ("Round trips of probes, ms", charts.boxes(sides, "probe.", "ms", f"{prefix}-rtt")),
            ("From a kill to its detection, s", charts.boxes(sides, "swim.detection", "s", f"{prefix}-detection")),
        ]
    drawn += [
        (f"Where the time goes, {side.name}", charts.decomposition(side, f"{prefix}-hol{index}"))
        for index, side in enumerate(sides)
        if any(key.startswith("relay.hol.") for run in side.runs for key in run.numbers)
    ]
    return drawn


def _published(part: ReportPart) -> list[tuple[str, float, float]]:
    """Return the published final self-incarnations, placed at the end of the simulated run."""
    if part.reference is None:
        return []
    prefix = "swim.self_incarnation_final."
    end_s = max((path[-1][0] for path in part.ours[0].paths.values()), default=0.0)
    return [
        (f"published, {metric.removeprefix(prefix)}", end_s, figure.value)
        for metric, figure in part.reference.figures.items()
        if metric.startswith(prefix) and type(figure.value) in (int, float)
    ]
