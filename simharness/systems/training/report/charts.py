"""The figures of the training report. Every trace of steps has one point a step, so that nothing of a run is hidden."""

from collections.abc import Iterable, Sequence
from html import escape
from math import ceil, floor, log10
from typing import Any, Final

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

MARKS: Final = {
    "epoch_end": ("epoch ends", "line-ns-open", "|", "#52606d", 0),
    "view": ("new view", "triangle-up", "\u25b2", plotting.BLUE, 1),
    "abort": ("step begun anew", "x-thin-open", "\u2715", "#975a16", 2),
    "rollback": ("rollback", "triangle-left", "\u25c0", "#8a4f9e", 0),
    "pause": ("paused", "square-open", "\u25a1", "#4a5568", 2),
    "evict": ("put out", "triangle-down-open", "\u25bd", plotting.ORANGE, 0),
}
"""The marks below the batches: words, symbol, the symbol as a character, colour and row of each."""

_HOVER: Final = (
    "step %{x} at %{customdata[0]} ms<br>effective batch %{customdata[1]}<br>"
    "view %{customdata[2]}, generation %{customdata[3]}, epoch %{customdata[4]}<br>"
    "loss %{customdata[5]}, %{customdata[6]} of the tolerance%{customdata[7]}<extra></extra>"
)
"""The words stand once a line rather than once a step: two lines a run, a point a step."""

_SHADE: Final = "rgba(194, 87, 26, 0.13)"
_GREY: Final = "#9aa5b1"
_LINE: Final = 1.5
_MANY: Final = 100
"""From so many seeds on their signs would lie over each other."""
_LONGEST_LABEL: Final = 28
_TICKS: Final = 5


def run_figure(pair: Pair, run: ReportedRun, div_id: str, clean: ReportedRun | None = None) -> str:
    """Draw one strategy of a schedule: loss above, effective batch below, faults shaded. Both strategies have common axes.

    The loss of the run without faults, `clean`, is a grey line.
    """
    figure = _panels()
    if clean is not None and clean.model == run.model:
        figure.add_scatter(
            x=[step.step for step in clean.steps],
            y=[step.loss for step in clean.steps],
            mode="lines",
            line={"color": _GREY, "width": _LINE},
            hovertemplate="without faults<extra></extra>",
            name="without faults",
            meta="clean",
            row=1,
            col=1,
        )
    colour = plotting.BLUE if run.strategy == "ring" else plotting.GREEN
    for steps in _branches(run.steps):
        line = {"color": colour, "width": _LINE}
        _curve(figure, steps, [step.loss for step in steps], name="loss", line=line, meta="loss", row=1, col=1)
        batches = [step.batch for step in steps]
        line = {"shape": "hvh", **line}
        _curve(figure, steps, batches, name="effective batch", line=line, meta="batch", row=2, col=1)
    every = [step for each in pair.runs for step in each.steps]
    most = max([step.batch for step in every], default=1)
    for window in run.windows:
        until = max(window.until_step, window.from_step + 0.3)
        figure.add_vrect(x0=window.from_step, x1=until, fillcolor=_SHADE, line_width=0, layer="below")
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
    _marks(figure, run, -0.11 * most)
    if run.broken is not None:
        _broken(figure, run)
    figure.update_yaxes(range=_log_range([step.loss for step in every]), type="log", title="loss", row=1, col=1)
    figure.update_yaxes(range=[-0.4 * most, 1.08 * most], tickvals=_ticks(most), title="effective batch", row=2, col=1)
    figure.update_xaxes(range=[-1, max([step.step for step in every], default=0) + 1])
    figure.update_xaxes(title="step", row=2, col=1)
    return plotting.html(figure, div_id)


def _panels() -> Any:
    from plotly.subplots import make_subplots  # noqa: PLC0415  # optional, and slow to import

    figure = make_subplots(rows=2, cols=1, shared_xaxes=True, vertical_spacing=0.06, row_heights=[0.55, 0.45])
    plotting.apply_style(figure, 400)
    figure.update_layout(showlegend=False, hovermode="closest", margin={"l": 62, "r": 10, "t": 12, "b": 44})
    return figure


def _branches(steps: Sequence[ReportedStep]) -> list[list[ReportedStep]]:
    """Return the steps of each generation: a rollback begins a new line."""
    branches: dict[int, list[ReportedStep]] = {}
    for step in steps:
        branches.setdefault(step.generation, []).append(step)
    return list(branches.values())


def _curve(figure: Any, steps: Sequence[ReportedStep], values: Sequence[float], **more: Any) -> None:
    """Add a line with a point a step."""
    figure.add_scatter(
        x=[step.step for step in steps],
        y=values,
        mode="lines+markers",
        marker={"size": 4},
        customdata=[_hover(step) for step in steps],
        hovertemplate=_HOVER,
        **more,
    )


def _violation(figure: Any, run: ReportedRun, words: str, *, symbol: str = "circle", **more: Any) -> None:
    """Mark the step at which a run broke."""
    assert run.broken is not None
    figure.add_scatter(
        x=[run.broken.step],
        y=[_nearest(run, run.broken.step)],
        mode="markers",
        marker={"symbol": symbol, "size": 13, "color": plotting.RED, "line": {"color": "white", "width": 1.5}},
        hovertemplate=f"{words}<extra></extra>",
        meta="violation",
        **more,
    )


def _hover(step: ReportedStep) -> list[str | int]:
    """Return what `_HOVER` asks for of a step."""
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


def _marks(figure: Any, run: ReportedRun, at: float) -> None:
    for kind, (words, symbol, _, colour, row) in MARKS.items():
        marks = [mark for mark in run.marks if mark.kind == kind]
        if marks:
            figure.add_scatter(
                x=[mark.step for mark in marks],
                y=[at * (1 + row)] * len(marks),
                mode="markers",
                marker={"symbol": symbol, "size": 9, "color": colour, "line": {"width": 1.5, "color": colour}},
                customdata=[f"{mark.text}<br>{mark.at_ns / NS_PER_MS:.1f} ms" for mark in marks],
                hovertemplate="%{customdata}<extra></extra>",
                name=words,
                meta="mark",
                row=2,
                col=1,
            )


def _broken(figure: Any, run: ReportedRun) -> None:
    assert run.broken is not None
    at = run.broken.step
    nearest = _nearest(run, at)
    _violation(figure, run, f"{run.broken.invariant} breaks at step {at}", name="violation", row=1, col=1)
    figure.add_annotation(
        x=at,
        y=log10(nearest) if nearest > 0 else 0,
        text=f"broke at step {at}",
        font={"color": plotting.RED},
        arrowcolor=plotting.RED,
        ax=64,
        ay=14,
        bgcolor="white",
        row=1,
        col=1,
    )


def _nearest(run: ReportedRun, at: int) -> float:
    """Return the loss after a step, or, if there is none of it, after the one next to it."""
    return min(reversed(run.steps), key=lambda step: abs(step.step - at)).loss if run.steps else 1.0


def _ticks(most: int) -> list[int]:
    """Return numbers of samples to write at the axis, none of them below zero, where the marks stand."""
    apart = max(1, ceil(most / 4))
    return [*range(0, most + 1, apart)]


def _log_range(values: Iterable[float]) -> list[float]:
    positive = [value for value in values if value > 0] or [1.0]
    low, high = log10(min(positive)), log10(max(positive))
    return [floor(low * 4) / 4 - 0.05, ceil(high * 4) / 4 + 0.05]


def invisible_figure(invisible: Invisible, div_id: str) -> str:
    """Draw the loss of a clean run and of the unweighted mean on common axes, and where an invariant turns red, in either.

    Clean runs with other seeds lie in grey behind them: what one curve by itself could as well have been.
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
    clean = (
        "weighted by samples"
        if invisible.clean.outcome in ("Pass", "Inconclusive")
        else "clean run, which itself fails"
    )
    sides = (
        (clean, invisible.clean, plotting.BLUE, "solid"),
        ("unweighted mean", invisible.wrong, plotting.ORANGE, "dot"),
    )
    for name, run, colour, dash in sides:
        line = {"color": colour, "width": _LINE, "dash": dash}
        _curve(figure, run.steps, [step.loss for step in run.steps], name=name, line=line, meta="loss")
    for whose, run, symbol in (("clean run: ", invisible.clean, "x"), ("", invisible.wrong, "circle")):
        if run.broken is None:
            continue
        words = f"{whose}{when_it_fails(run)}"
        _violation(figure, run, words, symbol=symbol, name=words)
        figure.add_vline(x=run.broken.step, line_color=plotting.RED, line_width=1, line_dash="dot")
    every = [step.loss for _, run, _, _ in sides for step in run.steps]
    every += [loss for other in invisible.others for loss in other.losses]
    figure.update_yaxes(type="log", range=_log_range(every), title="loss")
    figure.update_xaxes(title="step")
    return plotting.html(figure, div_id)


def sweep_figure(rows: Sequence[TrainingRow], div_id: str) -> str:
    """Draw every seed by its number of workers; hovering gives the line that replays it.

    The run of one policy is a full sign, that of the other an open one around it: they have one seed and so many workers.
    """
    figure = plotting.figure(320)
    seeds = [row.seed for row in rows] or [0]
    apart = max(seeds) - min(seeds)
    small = 6 if apart < _MANY else 3
    for outcome, colour, symbol in (
        ("Pass", plotting.GREEN, "square"),
        ("Inconclusive", "#b7791f", "diamond"),
        ("Fail", plotting.RED, "x"),
        ("Abort", "#4a5568", "x"),
        ("Diverged", "#8a4f9e", "x"),
    ):
        for policy, end, size in (("own", "", small), ("reshard", "-open", 2 * small)):
            some = [row for row in rows if (row.outcome, row.policy) == (outcome, policy)]
            name = f"{outcome}, {policy} ({len(some)})"
            for index, (replay, alike) in enumerate(_by_replay(some).items()):
                figure.add_scatter(
                    x=[row.seed for row in alike],
                    y=[row.workers for row in alike],
                    mode="markers",
                    marker={"color": colour, "symbol": symbol + end, "size": size},
                    customdata=[[row.steps, row.discriminating, row.rollbacks, row.ratio_words] for row in alike],
                    hovertemplate=(
                        f"seed %{{x}}, %{{y}} workers<br>{policy}, %{{customdata[0]}} steps, %{{customdata[1]}} discriminating, "
                        f"%{{customdata[2]}} rollbacks<br>worst %{{customdata[3]}} of the tolerance<br>{replay}<extra></extra>"
                    ),
                    name=name,
                    legendgroup=name,
                    showlegend=index == 0,
                )
    figure.update_layout(showlegend=True)
    figure.update_xaxes(title="seed", dtick=max(1, ceil(apart / _TICKS)), tickformat="d")
    figure.update_yaxes(title="workers", dtick=1)
    return plotting.html(figure, div_id)


def _by_replay(rows: Iterable[TrainingRow]) -> dict[str, list[TrainingRow]]:
    """Return the rows by the line that replays them, the seed left open: a drawing of thousands holds it once."""
    groups: dict[str, list[TrainingRow]] = {}
    for row in rows:
        groups.setdefault(row.replay.replace(f"--seed {row.seed} ", "--seed %{x} "), []).append(row)
    return groups


def crossover_figure(bench: Bench, div_id: str) -> str:
    """Draw from how many parameters on the ring beats a server behind one NIC, over the number of workers."""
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
            line={"color": colour, "dash": dash, "width": _LINE},
            marker={"color": colour, "size": 9},
            hovertemplate="%{x} workers: %{y:,.0f} parameters<extra></extra>",
            name=name,
        )
    figure.update_xaxes(title="workers", tickvals=workers)
    figure.update_yaxes(title="parameters", rangemode="tozero")
    return plotting.html(figure, div_id)
