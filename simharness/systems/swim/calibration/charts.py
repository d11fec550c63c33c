"""Draw the charts of the HTML calibration report.

`report.py` chooses the charts. Each public function here returns one chart as an HTML fragment,
whose element id is `div_id`. Plotly is optional, so it is imported only when a chart is drawn.
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from simharness.report.html import plotting
from simharness.systems.swim.calibration.distances import Distribution
from simharness.systems.swim.calibration.metrics import TERMS, Metrics

OURS: Final = plotting.BLUE
THEIRS: Final = plotting.ORANGE
_DASHES: Final = ("solid", "dot", "dash", "dashdot", "longdash")
_BOX_PERCENTILES: Final = {"lowerfence": 1, "q1": 25, "median": 50, "q3": 75, "upperfence": 99}


class Side(NamedTuple):
    """The simulated or the real side of a comparison."""

    name: str
    runs: Sequence[Metrics]
    colour: str


class RatioRow(NamedTuple):
    """A simulated value divided by the published value. Ratios from `low` to `high` pass."""

    label: str
    ratio: float
    low: float
    high: float


def ratios(rows: Sequence[RatioRow], div_id: str) -> str:
    """Draw each ratio on a logarithmic axis, in front of its tolerance band."""
    names = [row.label for row in rows]
    colours = [plotting.GREEN if row.low <= row.ratio <= row.high else plotting.RED for row in rows]
    figure = plotting.figure(height=110 + 34 * len(rows))
    figure.add_bar(
        y=names,
        base=[row.low for row in rows],
        x=[row.high - row.low for row in rows],
        orientation="h",
        marker_color="#d7e3f0",
        width=0.55,
        name="in tolerance",
        hovertemplate="%{y}: %{base:.3g} to %{x:.3g}<extra></extra>",
    )
    figure.add_scatter(
        y=names,
        x=[row.ratio for row in rows],
        mode="markers",
        marker={"size": 11, "color": colours, "line": {"color": "white", "width": 1}},
        name="ours / published",
        hovertemplate="%{y}: %{x:.3g}<extra></extra>",
    )
    figure.update_xaxes(type="log", title="ours / published", tickvals=[0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 50])
    figure.update_yaxes(autorange="reversed", automargin=True)
    figure.add_vline(x=1, line_color=plotting.INK, line_width=1)
    return plotting.html(figure, div_id)


def boxes(sides: Sequence[Side], prefix: str, axis: str, div_id: str, *, limit: int = 16) -> str:
    """Draw box plots of the first `limit` distributions whose names start with `prefix`."""
    names = sorted(
        {name: None for side in sides for run in side.runs for name in run.distributions if name.startswith(prefix)}
    )
    figure = plotting.figure()
    for side in sides:
        for index, run in enumerate(side.runs):
            shown = [(name, run.distributions[name]) for name in names[:limit] if name in run.distributions]
            if shown:
                _add_boxes(figure, side, index, [(name.removeprefix(prefix), item) for name, item in shown])
    figure.update_layout(boxmode="group")
    figure.update_yaxes(title=axis, rangemode="tozero")
    figure.update_xaxes(automargin=True)
    return plotting.html(figure, div_id)


def _add_boxes(figure: Any, side: Side, index: int, shown: Sequence[tuple[str, Distribution]]) -> None:
    percentiles = {name: [item.at(percent) for _, item in shown] for name, percent in _BOX_PERCENTILES.items()}
    figure.add_box(
        x=[name for name, _ in shown],
        **percentiles,
        name=side.name if len(side.runs) == 1 else f"{side.name} {index + 1}",
        legendgroup=side.name,
        marker_color=side.colour,
        opacity=max(0.35, 1 - 0.15 * index),
    )


def steps(
    sides: Sequence[Side], prefix: str, axis: str, div_id: str, *, points: Sequence[tuple[str, float, float]] = ()
) -> str:
    """Draw the step functions whose names start with `prefix`.

    `points` adds a marker for each published value, given as (label, seconds, value).
    """
    figure = plotting.figure()
    names = sorted({name: None for side in sides for run in side.runs for name in run.paths if name.startswith(prefix)})
    for position, side in enumerate(sides):
        for run in side.runs:
            for index, name in enumerate(names):
                path = run.paths.get(name, ())
                figure.add_scatter(
                    x=[at for at, _ in path],
                    y=[value for _, value in path],
                    mode="lines",
                    line={
                        "shape": "hv",
                        "color": plotting.PALETTE[index % len(plotting.PALETTE)],
                        "dash": _DASHES[position % len(_DASHES)],
                        "width": 1.5,
                    },
                    name=name.removeprefix(prefix) + (f" ({side.name})" if len(sides) > 1 else ""),
                )
    for label, at_s, value in points:
        marker = {"size": 12, "color": THEIRS, "symbol": "diamond"}
        figure.add_scatter(x=[at_s], y=[value], mode="markers", marker=marker, name=label)
    figure.update_xaxes(title="seconds")
    figure.update_yaxes(title=axis, rangemode="tozero")
    return plotting.html(figure, div_id)


def shares(sides: Sequence[Side], key: str, div_id: str) -> str:
    """Draw the shares of a categorical metric side by side."""
    figure = plotting.figure(height=320)
    for side in sides:
        counts: dict[str, int] = {}
        for run in side.runs:
            for name, count in run.counts[key].items():
                counts[name] = counts.get(name, 0) + count
        total_count = sum(counts.values())
        if total_count:
            names = sorted(counts)
            figure.add_bar(
                x=names, y=[counts[name] / total_count for name in names], name=side.name, marker_color=side.colour
            )
    figure.update_yaxes(title="share", tickformat=".0%", rangemode="tozero")
    return plotting.html(figure, div_id)


def decomposition(side: Side, div_id: str) -> str:
    """Draw the mean delay between each sender and receiver as a stacked bar of its terms."""
    figure = plotting.figure(height=420)
    # The keys have the form `relay.hol.<from> -> <to>.<term>_ms`.
    pairs = sorted(
        {key.split(".")[2]: None for run in side.runs for key in run.numbers if key.startswith("relay.hol.")}
    )
    for index, term in enumerate(TERMS):
        means = [_mean(side.runs, f"relay.hol.{pair}.{term}_ms") for pair in pairs]
        figure.add_bar(x=pairs, y=means, name=term.replace("_", " "), marker_color=plotting.PALETTE[index])
    figure.update_layout(barmode="relative")
    figure.update_yaxes(title="ms, mean of all deliveries")
    figure.update_xaxes(automargin=True)
    return plotting.html(figure, div_id)


def _mean(runs: Sequence[Metrics], key: str) -> float:
    values = [run.numbers[key] for run in runs if key in run.numbers]
    return sum(values) / len(values) if values else 0.0
