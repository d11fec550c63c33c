"""Format calibration results as text (`table`), JSON data (`plain`) or a standalone HTML `page`.

"Ours" is the simulated side of a comparison, and "theirs" is the production or live side. The
template `report.html` calls `_ratio_chart` and `_titled_charts` for each comparison, passing a
prefix that keeps the charts' element ids unique.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from simharness.report.html import plotting
from simharness.report.html.templating import render, template_beside
from simharness.systems.swim.calibration import charts
from simharness.systems.swim.calibration.compare import JUDGED, MetricRow, MetricVerdict, PairComparison
from simharness.systems.swim.calibration.corpus import Reference, Tolerance
from simharness.systems.swim.calibration.metrics import Metrics

_COLUMNS: Final = ("metric", "ours", "theirs", "allowed", "verdict")
_MAX_COLUMN_WIDTH: Final = 44
_VERDICT_ORDER: Final = (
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
    rows = sorted(comparison.rows, key=lambda row: _VERDICT_ORDER.index(row.verdict))
    cells = [(row.metric, row.ours, row.theirs, row.allowed, row.verdict + _fitted_mark(row)) for row in rows]
    lines = _align_columns([_COLUMNS, *cells])
    causes = dict.fromkeys(row.cause or "nobody has found out" for row in rows if row.verdict is MetricVerdict.FAIL)
    lines += [f"cause        {cause}" for cause in causes]
    lines += [f"fitted       {fit}" for fit in dict.fromkeys(row.fitted for row in rows if row.fitted)]
    return [*lines, f"coverage     {comparison.coverage}"]


def _fitted_mark(row: MetricRow) -> str:
    """Flag a figure that a parameter was fitted to, since matching that figure is no evidence."""
    return ", fitted" if row.fitted else ""


def _align_columns(rows: Sequence[Sequence[str]]) -> list[str]:
    widths = [min(_MAX_COLUMN_WIDTH, max(map(len, column))) for column in zip(*rows, strict=True)]
    lines = []
    for row in rows:
        cells = [_fit_to_width(cell, width) for cell, width in zip(row, widths, strict=True)]
        lines.append("  ".join(cells).rstrip())
    return lines


def _fit_to_width(text: str, width: int) -> str:
    return text.ljust(width) if len(text) <= width else text[: width - 1] + "\N{HORIZONTAL ELLIPSIS}"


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
    ratio_rows = []
    labels = {row.metric: row.metric + _fitted_mark(row) for row in part.comparison.rows}
    for metric, tolerance in part.tolerances.items():
        theirs = part.reference.figures[metric].value
        ours = part.ours[0].numbers.get(metric)
        if tolerance.of or ours is None or type(theirs) not in (int, float):
            continue
        # The axis is logarithmic, so both the ratio and its band must be positive.
        if ours <= 0 or theirs <= 0:
            continue
        if tolerance.rule == "ratio":
            ratio_rows.append(charts.RatioRow(labels[metric], ours / theirs, 1 / tolerance.bound, tolerance.bound))
        elif tolerance.rule == "abs" and theirs > tolerance.bound:
            margin = tolerance.bound / theirs
            ratio_rows.append(charts.RatioRow(labels[metric], ours / theirs, 1 - margin, 1 + margin))
    return charts.ratios(ratio_rows, f"{prefix}-ratios") if ratio_rows else ""


def _titled_charts(part: ReportPart, prefix: str) -> list[tuple[str, str]]:
    """Return (title, HTML) for each detailed chart of a comparison."""
    sides = [charts.Side("simulated", part.ours, charts.OURS)]
    if part.theirs:
        sides.append(charts.Side(part.comparison.reference, part.theirs, charts.THEIRS))
    titled_charts = [
        ("Message sizes, bytes", charts.boxes(sides, "message.size.", "bytes", f"{prefix}-sizes")),
        (
            "Self-incarnation",
            charts.steps(
                sides,
                "swim.self_incarnation.",
                "incarnation",
                f"{prefix}-incarnation",
                points=_published_incarnations(part),
            ),
        ),
        ("Reasons of transitions", charts.shares(sides, "swim.transition_reasons", f"{prefix}-reasons")),
        ("How many peers each node held Dead", charts.steps(sides, "swim.dead_peers.", "peers", f"{prefix}-dead")),
        ("Bytes held by the relay", charts.steps(sides, "relay.queue_depth.", "bytes", f"{prefix}-queue")),
        ("Delay of deliveries by ordered pair", charts.boxes(sides, "relay.delay_ms.", "ms", f"{prefix}-delays")),
    ]
    if part.theirs:
        titled_charts += [
            ("Round trips of probes, ms", charts.boxes(sides, "probe.", "ms", f"{prefix}-rtt")),
            ("From a kill to its detection, s", charts.boxes(sides, "swim.detection", "s", f"{prefix}-detection")),
        ]
    for index, side in enumerate(sides):
        has_delay_terms = any(key.startswith("relay.hol.") for run in side.runs for key in run.numbers)
        if has_delay_terms:
            titled_charts.append(
                (f"Where the time goes, {side.name}", charts.decomposition(side, f"{prefix}-hol{index}"))
            )
    return titled_charts


def _published_incarnations(part: ReportPart) -> list[tuple[str, float, float]]:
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
