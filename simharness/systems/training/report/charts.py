"""Draw the charts of the HTML training report with Plotly.

The template `page.html` calls the `*_figure` functions. Each returns an HTML fragment whose element
id is `div_id`. Curves have a point for every training step, so that no step is hidden by sampling.

A *pair* is one scenario, run with both ring all-reduce and a parameter server. A step's *effective
batch* is the number of samples that contributed to it. *Marks* are events such as rollbacks.
"""

from collections.abc import Iterable, Sequence
from html import escape
from math import ceil, floor, log10
from typing import Any, Final, NamedTuple

from simharness.report.html import plotting
from simharness.support.units import NS_PER_MS
from simharness.systems.training.report.first_failure import when_it_fails
from simharness.systems.training.report.report_schema import (
    Bench,
    Invisible,
    Pair,
    ReportedRun,
    ReportedStep,
    TrainingRow,
)


class _MarkStyle(NamedTuple):
    """How to draw one kind of mark. `page.html` unpacks the fields in this order for its legend."""

    label: str
    plotly_symbol: str
    legend_character: str
    colour: str
    row: int
    """Marks are drawn in rows below the batch chart's zero line, with row 0 on top."""


MARKS: Final = {
    "epoch_end": _MarkStyle("epoch ends", "line-ns-open", "|", "#52606d", row=0),
    "view": _MarkStyle("new view", "triangle-up", "\u25b2", plotting.BLUE, row=1),
    "abort": _MarkStyle("step begun anew", "x-thin-open", "\u2715", "#975a16", row=2),
    "rollback": _MarkStyle("rollback", "triangle-left", "\u25c0", "#8a4f9e", row=0),
    "pause": _MarkStyle("paused", "square-open", "\u25a1", "#4a5568", row=2),
    "evict": _MarkStyle("put out", "triangle-down-open", "\u25bd", plotting.ORANGE, row=0),
}

_HOVER: Final = (
    "step %{x} at %{customdata[0]} ms<br>effective batch %{customdata[1]}<br>"
    "view %{customdata[2]}, generation %{customdata[3]}, epoch %{customdata[4]}<br>"
    "loss %{customdata[5]}, %{customdata[6]} of the tolerance%{customdata[7]}<extra></extra>"
)
"""The tooltip of a step, filled from `_hover_data`. A template keeps the page smaller than a text per point."""

_FAULT_SHADE: Final = "rgba(194, 87, 26, 0.13)"
_GREY: Final = "#9aa5b1"
_LINE_WIDTH: Final = 1.5
_MANY_SEEDS: Final = 100
"""A sweep with this many seeds gets smaller markers, because they would overlap."""
_MIN_FAULT_WIDTH_STEPS: Final = 0.3
_LONGEST_LABEL: Final = 28
_SEED_TICKS: Final = 5


def run_figure(pair: Pair, run: ReportedRun, div_id: str, clean: ReportedRun | None = None) -> str:
    """Draw one run of `pair`, with the loss above, the effective batch below, and faults shaded.

    `clean` is a run without faults, whose loss is drawn in grey for comparison.
    """
    figure = _create_panels()
    if clean is not None and clean.model == run.model:
        figure.add_scatter(
            x=[step.step for step in clean.steps],
            y=[step.loss for step in clean.steps],
            mode="lines",
            line={"color": _GREY, "width": _LINE_WIDTH},
            hovertemplate="without faults<extra></extra>",
            name="without faults",
            meta="clean",
            row=1,
            col=1,
        )
    colour = plotting.BLUE if run.strategy == "ring" else plotting.GREEN
    for steps in _split_by_generation(run.steps):
        line = {"color": colour, "width": _LINE_WIDTH}
        _add_curve(figure, steps, [step.loss for step in steps], name="loss", line=line, meta="loss", row=1, col=1)
        batches = [step.batch for step in steps]
        line = {"shape": "hvh", **line}
        _add_curve(figure, steps, batches, name="effective batch", line=line, meta="batch", row=2, col=1)

    # Scale the axes to both runs of the pair, so that their charts can be compared.
    all_steps = [*pair.ring.steps, *pair.ps.steps]
    max_batch = max([step.batch for step in all_steps], default=1)
    _shade_faults(figure, run)
    _add_marks(figure, run, row_height=0.11 * max_batch)
    if run.broken is not None:
        _annotate_violation(figure, run)
    figure.update_yaxes(range=_log_range([step.loss for step in all_steps]), type="log", title="loss", row=1, col=1)
    # The negative part of this axis makes room for the three rows of marks.
    figure.update_yaxes(
        range=[-0.4 * max_batch, 1.08 * max_batch],
        tickvals=_batch_ticks(max_batch),
        title="effective batch",
        row=2,
        col=1,
    )
    figure.update_xaxes(range=[-1, max([step.step for step in all_steps], default=0) + 1])
    figure.update_xaxes(title="step", row=2, col=1)
    return plotting.html(figure, div_id)


def _shade_faults(figure: Any, run: ReportedRun) -> None:
    for window in run.windows:
        until = max(window.until_step, window.from_step + _MIN_FAULT_WIDTH_STEPS)
        figure.add_vrect(x0=window.from_step, x1=until, fillcolor=_FAULT_SHADE, line_width=0, layer="below")
        figure.add_annotation(
            x=window.from_step,
            y=1,
            yref="y domain",
            text=escape(window.text if len(window.text) <= _LONGEST_LABEL else f"{window.text[:_LONGEST_LABEL]}\u2026"),
            textangle=-90,
            xanchor="left",
            yanchor="top",
            showarrow=False,
            font={"size": 10, "color": plotting.INK},
        )


def _create_panels() -> Any:
    from plotly.subplots import make_subplots  # noqa: PLC0415  # optional, and slow to import

    figure = make_subplots(rows=2, cols=1, shared_xaxes=True, vertical_spacing=0.06, row_heights=[0.55, 0.45])
    plotting.apply_style(figure, 400)
    figure.update_layout(showlegend=False, hovermode="closest", margin={"l": 62, "r": 10, "t": 12, "b": 44})
    return figure


def _split_by_generation(steps: Sequence[ReportedStep]) -> list[list[ReportedStep]]:
    """Split the steps at each rollback, so that a curve never runs backwards."""
    branches: dict[int, list[ReportedStep]] = {}
    for step in steps:
        branches.setdefault(step.generation, []).append(step)
    return list(branches.values())


def _add_curve(figure: Any, steps: Sequence[ReportedStep], values: Sequence[float], **trace_options: Any) -> None:
    figure.add_scatter(
        x=[step.step for step in steps],
        y=values,
        mode="lines+markers",
        marker={"size": 4},
        customdata=[_hover_data(step) for step in steps],
        hovertemplate=_HOVER,
        **trace_options,
    )


def _add_violation_marker(
    figure: Any, run: ReportedRun, label: str, *, symbol: str = "circle", **trace_options: Any
) -> None:
    """Mark the step at which a run first violated an invariant."""
    assert run.broken is not None
    figure.add_scatter(
        x=[run.broken.step],
        y=[_loss_near_step(run, run.broken.step)],
        mode="markers",
        marker={"symbol": symbol, "size": 13, "color": plotting.RED, "line": {"color": "white", "width": 1.5}},
        hovertemplate=f"{label}<extra></extra>",
        meta="violation",
        **trace_options,
    )


def _hover_data(step: ReportedStep) -> list[str | int]:
    """Return the `customdata` of a step, in the order that `_HOVER` expects."""
    return [
        f"{step.at_ns / NS_PER_MS:.1f}",
        f"{step.batch} = {'+'.join(map(str, step.counts))}",
        step.view,
        step.generation,
        step.epoch,
        f"{step.loss:.4g}",
        f"{step.ratio:.3g}",
        ", discriminates" if step.discriminates else "",
    ]


def _add_marks(figure: Any, run: ReportedRun, row_height: float) -> None:
    for kind, (label, symbol, _, colour, row) in MARKS.items():
        marks = [mark for mark in run.marks if mark.kind == kind]
        if marks:
            figure.add_scatter(
                x=[mark.step for mark in marks],
                y=[-row_height * (1 + row)] * len(marks),
                mode="markers",
                marker={"symbol": symbol, "size": 9, "color": colour, "line": {"width": 1.5, "color": colour}},
                customdata=[f"{mark.text}<br>{mark.at_ns / NS_PER_MS:.1f} ms" for mark in marks],
                hovertemplate="%{customdata}<extra></extra>",
                name=label,
                meta="mark",
                row=2,
                col=1,
            )


def _annotate_violation(figure: Any, run: ReportedRun) -> None:
    assert run.broken is not None
    step = run.broken.step
    loss = _loss_near_step(run, step)
    _add_violation_marker(figure, run, f"{run.broken.invariant} breaks at step {step}", name="violation", row=1, col=1)
    figure.add_annotation(
        x=step,
        y=log10(loss) if loss > 0 else 0,  # On a log axis, Plotly places annotations by their exponent.
        text=f"broke at step {step}",
        font={"color": plotting.RED},
        arrowcolor=plotting.RED,
        ax=64,
        ay=14,
        bgcolor="white",
        row=1,
        col=1,
    )


def _loss_near_step(run: ReportedRun, step_number: int) -> float:
    """Return the loss of the closest committed step, preferring the latest. Without steps, return 1."""
    if not run.steps:
        return 1.0
    return min(reversed(run.steps), key=lambda step: abs(step.step - step_number)).loss


def _batch_ticks(max_batch: int) -> list[int]:
    """Return the ticks of the batch axis. Its negative part holds the marks and gets no ticks."""
    spacing = max(1, ceil(max_batch / 4))
    return list(range(0, max_batch + 1, spacing))


def _log_range(values: Iterable[float]) -> list[float]:
    """Return the range of a log axis as exponents, rounded outwards to quarter decades plus a margin."""
    positive = [value for value in values if value > 0] or [1.0]
    low = log10(min(positive))
    high = log10(max(positive))
    return [floor(low * 4) / 4 - 0.05, ceil(high * 4) / 4 + 0.05]


def invisible_figure(invisible: Invisible, div_id: str) -> str:
    """Draw the loss with and without a gradient-weighting bug, and mark where an invariant fails.

    Correct runs with other seeds are drawn in grey, to show whether the bug stands out from noise.
    """
    figure = plotting.figure(340)
    for index, other in enumerate(invisible.others):
        figure.add_scatter(
            x=list(range(len(other.losses))),
            y=list(other.losses),
            mode="lines",
            line={"color": _GREY, "width": 1},
            hovertemplate=f"clean, seed {other.seed}<extra></extra>",
            name="clean, other seeds",
            legendgroup="others",
            showlegend=index == 0,
            meta="other seed",
        )
    clean_is_ok = invisible.clean.outcome in ("Pass", "Inconclusive")
    clean_label = "weighted by samples" if clean_is_ok else "clean run, which itself fails"
    sides = (
        (clean_label, invisible.clean, plotting.BLUE, "solid"),
        ("unweighted mean", invisible.wrong, plotting.ORANGE, "dot"),
    )
    for name, run, colour, dash in sides:
        line = {"color": colour, "width": _LINE_WIDTH, "dash": dash}
        _add_curve(figure, run.steps, [step.loss for step in run.steps], name=name, line=line, meta="loss")
    for label_prefix, run, symbol in (("clean run: ", invisible.clean, "x"), ("", invisible.wrong, "circle")):
        if run.broken is None:
            continue
        label = f"{label_prefix}{when_it_fails(run)}"
        _add_violation_marker(figure, run, label, symbol=symbol, name=label)
        figure.add_vline(x=run.broken.step, line_color=plotting.RED, line_width=1, line_dash="dot")
    losses = [step.loss for step in (*invisible.clean.steps, *invisible.wrong.steps)]
    losses += [loss for other in invisible.others for loss in other.losses]
    figure.update_yaxes(type="log", range=_log_range(losses), title="loss")
    figure.update_xaxes(title="step")
    return plotting.html(figure, div_id)


def sweep_figure(rows: Sequence[TrainingRow], div_id: str) -> str:
    """Plot the outcome of each random run by seed and worker count, with its replay command as a tooltip.

    Each seed runs under two data policies, which land on the same point. `own` therefore gets a
    filled marker, and `reshard` an open marker around it.
    """
    figure = plotting.figure(320)
    seeds = [row.seed for row in rows] or [0]
    seed_span = max(seeds) - min(seeds)
    marker_size = 6 if seed_span < _MANY_SEEDS else 3
    for outcome, colour, symbol in (
        ("Pass", plotting.GREEN, "square"),
        ("Inconclusive", "#b7791f", "diamond"),
        ("Fail", plotting.RED, "x"),
        ("Abort", "#4a5568", "x"),
        ("Diverged", "#8a4f9e", "x"),
    ):
        for policy, symbol_suffix, size in (("own", "", marker_size), ("reshard", "-open", 2 * marker_size)):
            matching_rows = [row for row in rows if (row.outcome, row.policy) == (outcome, policy)]
            name = f"{outcome}, {policy} ({len(matching_rows)})"
            for index, (replay, group) in enumerate(_group_by_replay(matching_rows).items()):
                figure.add_scatter(
                    x=[row.seed for row in group],
                    y=[row.workers for row in group],
                    mode="markers",
                    marker={"color": colour, "symbol": symbol + symbol_suffix, "size": size},
                    customdata=[[row.steps, row.discriminating, row.rollbacks, row.ratio_words] for row in group],
                    hovertemplate=(
                        f"seed %{{x}}, %{{y}} workers<br>{policy}, %{{customdata[0]}} steps, %{{customdata[1]}} discriminating, "
                        f"%{{customdata[2]}} rollbacks<br>worst %{{customdata[3]}} of the tolerance<br>{replay}<extra></extra>"
                    ),
                    name=name,
                    legendgroup=name,
                    showlegend=index == 0,
                )
    figure.update_layout(showlegend=True)
    figure.update_xaxes(title="seed", dtick=max(1, ceil(seed_span / _SEED_TICKS)), tickformat="d")
    figure.update_yaxes(title="workers", dtick=1)
    return plotting.html(figure, div_id)


def _group_by_replay(rows: Iterable[TrainingRow]) -> dict[str, list[TrainingRow]]:
    """Group rows by their replay command, with a placeholder for the seed, so the page stores it once."""
    groups: dict[str, list[TrainingRow]] = {}
    for row in rows:
        groups.setdefault(row.replay.replace(f"--seed {row.seed} ", "--seed %{x} "), []).append(row)
    return groups


def crossover_figure(bench: Bench, div_id: str) -> str:
    """Plot the model size above which the ring beats a server behind one NIC, by worker count."""
    figure = plotting.figure(340)
    workers = [cross.workers for cross in bench.crossovers]
    for name, values, mode, colour, dash in (
        ("assumed, with commit and overlap", [c.assumed for c in bench.crossovers], "lines", plotting.BLUE, "solid"),
        ("simulated, by bisection", [c.simulated for c in bench.crossovers], "markers", plotting.ORANGE, "solid"),
        ("assumed, textbook", [c.textbook for c in bench.crossovers], "lines", "#4a5568", "dot"),
    ):
        figure.add_scatter(
            x=workers,
            y=values,
            mode=mode,
            line={"color": colour, "dash": dash, "width": _LINE_WIDTH},
            marker={"color": colour, "size": 9},
            hovertemplate="%{x} workers: %{y:,.0f} parameters<extra></extra>",
            name=name,
        )
    figure.update_xaxes(title="workers", tickvals=workers)
    figure.update_yaxes(title="parameters", rangemode="tozero")
    return plotting.html(figure, div_id)
