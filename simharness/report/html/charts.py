"""Lays out the bar charts of the run page: the states of hosts.

This module only computes positions, in pixels from the top left corner. `templates/charts.svg` turns
them into markup. `lanes.py` shares the time axis and the colour palette, and `cluster_chart.py` the bars.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from simharness.report.story.run_report import RunReport
from simharness.report.story.states import StateRow, StateSpan
from simharness.support.units import NS_PER_MS, seconds

RIGHT_MARGIN: Final = 40
_COLOURS: Final = ("#e3eef9", "#ffd27f", "#e8915b", "#a9c7a0", "#9b8fc4", "#7b8794")
"""The colours of values. They differ in brightness too."""
_MAX_TICKS: Final = 8
_MAX_STATE_ROWS: Final = 60
_MAX_LABEL_CHARS: Final = 30

# Sizes in pixels. A baseline is measured from the top of its row.
_CHAR_WIDTH: Final = 6
_LABEL_CHAR_WIDTH: Final = 7
_LABEL_PADDING: Final = 16
_TOP_MARGIN: Final = 4
_STATE_ROW_HEIGHT: Final = 20
_STATE_BAR_HEIGHT: Final = 17
_STATE_BASELINE: Final = 13


class TimeAxis(NamedTuple):
    """Maps the times of a picture to x positions in pixels."""

    start_ns: int
    end_ns: int
    left: int
    right: int

    def x(self, at_ns: int) -> int:
        """Return the x position of a time."""
        return self.left + (at_ns - self.start_ns) * (self.right - self.left) // max(1, self.end_ns - self.start_ns)

    def clip(self, start_ns: int, end_ns: int) -> tuple[int, int]:
        """Return the part of a time span within the picture. If there is none, its end is before its start."""
        return max(start_ns, self.start_ns), min(end_ns, self.end_ns)

    def extent(self, start_ns: int, end_ns: int) -> tuple[int, int]:
        """Return the x position and the width of a time span, within the picture."""
        left, right = map(self.x, self.clip(start_ns, end_ns))
        return left, right - left

    def percent(self, at_ns: int) -> str:
        """Return the x position of a time as a percentage of the width."""
        return f"{100 * (at_ns - self.start_ns) / max(1, self.end_ns - self.start_ns):.7g}%"

    def tick_times(self) -> range:
        """Return the times with a tick, in steps of 1, 2 or 5 times a power of ten."""
        steps = (factor * NS_PER_MS * 10**power for power in range(13) for factor in (1, 2, 5))
        step_ns = next(step for step in steps if (self.end_ns - self.start_ns) // step <= _MAX_TICKS)
        first_tick_ns = (self.start_ns + step_ns - 1) // step_ns * step_ns
        return range(first_tick_ns, self.end_ns + 1, step_ns)


class Palette:
    """The colours of the values on one page. A value keeps its colour unless another value in a picture has it too."""

    def __init__(self) -> None:
        self._chosen: dict[str, str] = {}

    def colours_of(self, spans: Iterable[StateSpan]) -> dict[str, str]:
        """Return a colour for each value in a picture, and remember the choices for later pictures.

        New values get the free colours in order, starting with the value that lasts longest. If there
        are more values than colours, the colours repeat and nothing is remembered.
        """
        durations: Counter[str] = Counter()
        for span in spans:
            durations[span.value] += span.end_ns - span.start_ns
        if len(durations) > len(_COLOURS):
            return {value: _COLOURS[index % len(_COLOURS)] for index, value in enumerate(durations)}
        values = sorted(durations, key=lambda value: (-durations[value], value))
        used = {self._chosen[value] for value in values if value in self._chosen}
        free = (colour for colour in _COLOURS if colour not in used)
        colours: dict[str, str] = {}
        for value in values:
            if value not in self._chosen or self._chosen[value] in colours.values():
                self._chosen[value] = next(free)
            colours[value] = self._chosen[value]
        return colours


class Bar(NamedTuple):
    """A rectangle, in pixels."""

    x: int
    y: int
    width: int
    height: int
    paint: Mapping[str, str]
    """SVG attributes, such as `fill`."""
    title: str
    """The tooltip."""
    text: str
    """The text inside the bar. Empty if it does not fit."""


class BarChart(NamedTuple):
    """Rows of bars over time. `templates/charts.svg` draws it."""

    description: str
    """For screen readers."""
    axis: TimeAxis
    width: int
    bottom: int
    padding: int
    """From the start of a bar to its text, in pixels."""
    labels: Sequence[tuple[int, str]]
    """The y position and the name of each row."""
    bars: Sequence[Bar]
    failed_ns: int | None = None
    """Where to draw the vertical line that marks the failure."""
    legend: Sequence[tuple[str, str]] = ()
    """Each value with its colour. Empty if there are too many values to tell apart."""
    omitted_rows: int = 0
    has_marks: bool = False
    """Whether some operations are highlighted as evidence of a failure."""


def state_chart(
    run: RunReport, rows: Sequence[StateRow], palette: Palette, *, width: int, description: str
) -> BarChart:
    """Return a chart of the whole run, with a coloured bar for each time in which a value stays the same."""
    omitted_rows = max(0, len(rows) - _MAX_STATE_ROWS)
    rows = rows[:_MAX_STATE_ROWS]
    label_chars = min(_MAX_LABEL_CHARS, max(len(row.label) for row in rows))
    axis = TimeAxis(0, run.end_ns, _LABEL_PADDING + _LABEL_CHAR_WIDTH * label_chars, width - RIGHT_MARGIN)
    colours = palette.colours_of(span for row in rows for span in row.spans)
    labels = []
    bars = []
    for index, row in enumerate(rows):
        y = _TOP_MARGIN + index * _STATE_ROW_HEIGHT
        labels.append((y + _STATE_BASELINE, row.label[:_MAX_LABEL_CHARS]))
        for span in row.spans:
            if span.end_ns > 0 and span.start_ns < run.end_ns:
                x, length = axis.extent(span.start_ns, span.end_ns)
                title = f"{row.label}: {span.value}, {seconds(span.start_ns)} to {seconds(span.end_ns)}"
                paint = {"fill": colours[span.value]}
                text = text_if_it_fits(span.value, length, padding=10)
                bars.append(Bar(x, y, max(1, length), _STATE_BAR_HEIGHT, paint, title, text))
    failed_ns = None if run.first_failure is None else run.first_failure.at_ns
    return BarChart(
        description=description,
        axis=axis,
        width=width,
        bottom=_TOP_MARGIN + _STATE_ROW_HEIGHT * len(rows),
        padding=7,
        labels=labels,
        bars=bars,
        failed_ns=failed_ns if failed_ns is not None and failed_ns <= run.end_ns else None,
        legend=[*colours.items()] if len(colours) <= len(_COLOURS) else (),
        omitted_rows=omitted_rows,
    )


def text_width(text: str) -> int:
    """Return the approximate width of a bar's text, in pixels."""
    return len(text) * _CHAR_WIDTH


def text_if_it_fits(text: str, width: int, *, padding: int) -> str:
    """Return the text of a bar, or an empty string if the bar is too short."""
    return text if text_width(text) + padding <= width else ""
