"""The layout of a run's picture: a horizontal lane for each peer and relay, time from left to right, messages as arrows.

`templates/lanes.svg` draws it. Times are percentages of the width. So a change of the width zooms, and no text or arrowhead is
distorted.
"""

import zlib
from base64 import b64encode
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from textwrap import shorten
from typing import Final, NamedTuple

from simharness.report.html.charts import RIGHT_MARGIN, Palette, TimeAxis
from simharness.report.html.templating import render
from simharness.report.story.requests import without_columns
from simharness.report.story.run_report import (
    NOT_DRAWN_AS_POINTS,
    FailedCheck,
    FaultSpan,
    describe_event,
    describe_message,
    is_command,
    seconds,
    tag_of,
)
from simharness.report.story.states import StateSpan
from simharness.report.story.timeline import UNRANKED, Timeline, TimeWindow
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.scenario.checks import Event

_LANE_HEIGHT: Final = 112
_FAULT_ROW_HEIGHT: Final = 22
_LOST_ARROW_HEIGHT: Final = 36
_CHAR_WIDTH: Final = 7
"""The approximate width of a character in a label, in pixels."""
_MAX_NAME_CHARS: Final = 14
_MAX_LABEL_CHARS: Final = 30
_MAX_READING_CHARS: Final = 48
_RECORDS_PER_PART: Final = 150
_MAX_RECORDS: Final = 100_000
"""The maximum of messages and events in one page."""
_MAX_WIDTH: Final = 8_000_000
"""In pixels. Browsers place nothing beyond about 30 million."""


class LaneLayout:
    """The vertical layout that all parts of a picture share, and its margins.

    Args:
        peers: The peers and relays that have a lane, from top to bottom.
        faults: All faults. Those of the network are above the lanes, in as many rows as overlap in time.
        failure: The failure whose claim stands above them, if there is one.
    """

    def __init__(self, peers: Sequence[str], faults: Sequence[FaultSpan], failure: FailedCheck | None) -> None:
        self.faults, self.failure = faults, failure
        self.rows: list[list[FaultSpan]] = []
        """The faults of the network, from top to bottom."""
        for fault in faults:
            if fault.peer is None:
                free_row = next((row for row in self.rows if row[-1].end_ns < fault.start_ns), None)
                if free_row is None:
                    self.rows.append(free_row := [])
                free_row.append(fault)
        self.top = self.row_y(len(self.rows)) + 8
        self.bottom = self.top + _LANE_HEIGHT * len(peers)
        self.lane_y = {peer: self.top + _LANE_HEIGHT // 2 + index * _LANE_HEIGHT for index, peer in enumerate(peers)}
        self.left = 30 + 9 * min(max((len(peer) for peer in peers), default=0), _MAX_NAME_CHARS)
        """The x position of the start of the lanes, to the right of the names."""
        self.margins = self.left + RIGHT_MARGIN

    def row_y(self, index: int) -> int:
        """Return the y position of a row of network faults."""
        return (_FAULT_ROW_HEIGHT + 6 if self.failure else 0) + _FAULT_ROW_HEIGHT * index

    def short_name(self, peer: str) -> str:
        """Return the name of a lane, cut to the width of the margin."""
        return peer if len(peer) <= _MAX_NAME_CHARS else f"{peer[: _MAX_NAME_CHARS - 1]}…"


class Label(NamedTuple):
    """A text at `dx` pixels from a time."""

    text: str
    x: str
    dx: int
    y: int


class Arrow(NamedTuple):
    """A message, from its sender by its relays to its receiver."""

    rank: str
    title: str
    segments: Sequence[tuple[str, int, str, int]]
    is_lost: bool
    label: Label | None


class Dot(NamedTuple):
    """An event of a host."""

    rank: str
    title: str
    x: str
    y: int
    style: str
    """`broken` for evidence, `command` for a command or an answer, `alike` for an event of a kind in the evidence, else `event`."""
    label: Label | None


class DrawnRecords(NamedTuple):
    """The messages and events of one window."""

    arrows: Sequence[Arrow]
    dots: Sequence[Dot]


class PicturePart(NamedTuple):
    """A time span of a zoomable picture. The page draws its records only while it is in sight, and wide enough."""

    x: str
    width: str
    record_count: int
    opacity: float
    """The opacity of the rectangle that replaces the records. It grows with the number of records per second."""
    packed: str
    """The records as SVG, compressed, in Base64. Empty for the part that the page shows first."""


class Picture(NamedTuple):
    """The lanes of a run."""

    description: str
    """For screen readers."""
    layout: LaneLayout
    axis: TimeAxis
    states: Mapping[str, Sequence[StateSpan]]
    colours: Mapping[str, str]
    records: DrawnRecords
    """All of them, or those of the part that the page shows first."""
    parts: Sequence[PicturePart] = ()
    is_partial: bool = False
    """Whether the run has more records than a page can hold."""


def window_picture(
    window: TimeWindow,
    states: Mapping[str, Sequence[StateSpan]],
    palette: Palette,
    failure: FailedCheck | None,
    *,
    width: int,
) -> Picture:
    """Return the picture of a window, with the `states` of each peer."""
    layout = LaneLayout(window.peers, window.faults, failure)
    axis = TimeAxis(window.start_ns, window.end_ns, 0, width - layout.margins)
    colours = palette.colours_of(span for spans in states.values() for span in spans)
    records = _draw_records(layout, window, axis.right)
    return Picture(_description(window.messages, layout, axis), layout, axis, states, colours, records)


def zoomable_picture(
    timeline: Timeline, opening: TimeWindow, states: Mapping[str, Sequence[StateSpan]], palette: Palette, *, width: int
) -> Picture:
    """Return the picture of the whole run, in compressed parts.

    Args:
        timeline: The run.
        opening: The part that the page shows when it opens.
        states: The states of each peer.
        palette: The colours of the page.
        width: The width of the opening part in pixels.
    """
    times = timeline.times
    earlier, later = bisect_left(times, opening.start_ns), len(times) - bisect_right(times, opening.end_ns)
    later = min(later, _MAX_RECORDS - min(earlier, _MAX_RECORDS // 2))
    spans = [
        *_spans_before(times, opening.start_ns, _MAX_RECORDS - later),
        (opening.start_ns, opening.end_ns),
        *_spans_after(times, opening.end_ns, later),
    ]
    start_ns, end_ns = spans[0][0], spans[-1][1]
    is_partial = bisect_right(times, end_ns) - bisect_left(times, start_ns) < len(times)
    if not is_partial:
        start_ns, end_ns = 0, max(end_ns, timeline.run.end_ns)
    layout = LaneLayout(timeline.lanes(opening.peers), timeline.faults, timeline.run.first_failure)
    width -= layout.margins
    full_width = min(_MAX_WIDTH, width * (end_ns - start_ns) // max(1, opening.end_ns - opening.start_ns))
    axis = TimeAxis(start_ns, end_ns, 0, max(width, full_width))
    shortest_ns = max(1, min(until_ns - from_ns for from_ns, until_ns in spans))

    def pack(window: TimeWindow) -> str:
        markup = render("records.svg", records=_draw_records(layout, window, width))
        return b64encode(zlib.compress(markup.encode())).decode()

    parts = []
    for from_ns, until_ns in spans:
        window = timeline.between(from_ns, until_ns)
        parts.append(
            PicturePart(
                x=axis.percent(from_ns),
                width=axis.percent(start_ns + until_ns - from_ns),
                record_count=len(window.messages) + len(window.events),
                opacity=0.06 + 0.3 * shortest_ns / max(1, until_ns - from_ns),
                packed="" if from_ns == opening.start_ns else pack(window),
            )
        )
    return Picture(
        description=_description(timeline.messages, layout, axis),
        layout=layout,
        axis=axis,
        states=states,
        colours=palette.colours_of(span for peer_spans in states.values() for span in peer_spans),
        records=_draw_records(layout, timeline.between(opening.start_ns, opening.end_ns), width),
        parts=parts,
        is_partial=is_partial,
    )


def _description(messages: Sequence[Message], layout: LaneLayout, axis: TimeAxis) -> str:
    return f"{len(messages)} messages of {len(layout.lane_y)} peers, {seconds(axis.start_ns)} to {seconds(axis.end_ns)}"


def _spans_before(times: Sequence[int], start_ns: int, max_records: int) -> Sequence[tuple[int, int]]:
    """Return the time spans of the parts before a time, the earliest first."""
    spans: list[tuple[int, int]] = []
    index = bisect_left(times, start_ns)
    first_index = max(0, index - max_records)
    while index > first_index:
        from_ns = times[max(0, index - _RECORDS_PER_PART)]
        spans.append((from_ns, start_ns - 1))
        index, start_ns = bisect_left(times, from_ns), from_ns
    return spans[::-1]


def _spans_after(times: Sequence[int], end_ns: int, max_records: int) -> Iterator[tuple[int, int]]:
    index = bisect_right(times, end_ns)
    last_index = min(len(times), index + max_records)
    while index < last_index:
        until_ns = times[min(len(times), index + _RECORDS_PER_PART) - 1]
        yield end_ns + 1, until_ns
        index, end_ns = bisect_right(times, until_ns), until_ns


class _LabelPlacer:
    """Finds free space for the labels of a window. A position is a time, a shift in pixels, and a y position."""

    def __init__(self, axis: TimeAxis) -> None:
        self._axis = axis
        self._boxes: list[tuple[int, int, int, int]] = []

    def reserve(self, text: str, at_ns: int, dx: int, y: int) -> None:
        """Keep labels away from a text that is drawn in any case."""
        self._boxes.append(self._box(text, at_ns, dx, y))

    def place(self, text: str, positions: Iterable[tuple[int, int, int]]) -> Label | None:
        """Return a label at the first position that is free and inside the window, if there is one."""
        for at_ns, dx, y in positions:
            box = self._box(text, at_ns, dx, y)
            if box[0] + 2 * _CHAR_WIDTH >= 0 and box[1] <= self._axis.right + RIGHT_MARGIN and self._is_free(*box):
                self._boxes.append(box)
                return Label(text, self._axis.percent(at_ns), dx, y)
        return None

    def _box(self, text: str, at_ns: int, dx: int, y: int) -> tuple[int, int, int, int]:
        x = self._axis.x(at_ns) + dx
        return x, x + _CHAR_WIDTH * (len(text) + 1), y - 11, y + 2

    def _is_free(self, left: int, right: int, top: int, bottom: int) -> bool:
        # The latest labels are usually the nearest, so they end the search soonest.
        return not any(
            True
            for x1, x2, y1, y2 in reversed(self._boxes)
            if left <= x2 and x1 <= right and top <= y2 and y1 <= bottom
        )


def _draw_records(layout: LaneLayout, window: TimeWindow, width: int) -> DrawnRecords:
    """Lay out the messages and events of a window. Their labels do not overlap if the window is `width` pixels wide."""
    axis = TimeAxis(window.start_ns, window.end_ns, 0, width)
    labels = _LabelPlacer(axis)
    for fault in window.faults:
        if fault.peer is not None:
            labels.reserve(fault.label, max(fault.start_ns, window.start_ns), 5, layout.lane_y[fault.peer] + 4)
    dots = list(_dots(layout, window, axis, labels))  # their labels get space before those of messages
    return DrawnRecords(list(_arrows(layout, window, axis, labels)), dots)


def _rank_text(window: TimeWindow, record: Event | Message) -> str:
    rank = window.rank(record)
    return "" if rank == UNRANKED else str(rank)


def _dots(layout: LaneLayout, window: TimeWindow, axis: TimeAxis, labels: _LabelPlacer) -> Iterator[Dot]:
    """Lay out the events of hosts. The first labels go to the evidence, then to what led to it, then to rare kinds."""
    evidence = layout.failure.evidence if layout.failure else ()
    evidence_numbers, evidence_kinds = {event.number for event in evidence}, {event.kind for event in evidence}
    events = [event for event in window.events if event.kind not in NOT_DRAWN_AS_POINTS or is_command(event)]
    kind_counts = Counter(event.kind for event in events)

    def importance(event: Event) -> tuple[bool, int, int, int]:
        return event.number not in evidence_numbers, window.rank(event), kind_counts[event.kind], event.number

    for event in sorted(events, key=importance):
        assert event.host is not None
        y = layout.lane_y[event.host]
        text = description = describe_event(event)
        if is_command(event):
            text = text.rpartition(", ")[0] or text  # without its id
        if len(text) > _MAX_LABEL_CHARS:
            text = event.kind if text.startswith(event.kind) else f"{text[:_MAX_LABEL_CHARS]}…"
        positions = ((event.at_ns, dx, y + dy) for dy in (-12, 21, -25, 34) for dx in (-4, 4 - _CHAR_WIDTH * len(text)))
        yield Dot(
            rank=_rank_text(window, event),
            title=f"{event.host} at {seconds(event.at_ns)}: {description}",
            x=axis.percent(event.at_ns),
            y=y,
            style="broken"
            if event.number in evidence_numbers
            else "command"
            if is_command(event)
            else "alike"
            if event.kind in evidence_kinds
            else "event",
            label=labels.place(text, positions),
        )


def _arrows(layout: LaneLayout, window: TimeWindow, axis: TimeAxis, labels: _LabelPlacer) -> Iterator[Arrow]:
    messages = sorted(window.messages, key=window.rank)
    has_several_tags = len({tag_of(message) for message in messages}) > 1
    paths = [_path(layout, message) for message in messages]
    for message, (*_, (at_ns, y)) in zip(messages, paths, strict=True):
        if message.lost:
            labels.reserve("x", at_ns, -6, y + 4)  # the cross at its end
    for message, points in zip(messages, paths, strict=True):
        (from_ns, from_y), (to_ns, to_y) = points[-2:]
        text = tag_of(message) if has_several_tags else ""
        if message.reading is not None:
            text = shorten(without_columns(message.reading.text), _MAX_READING_CHARS, placeholder="…")
        positions = [
            (from_ns + (to_ns - from_ns) * eighths // 8, 6, from_y + (to_y - from_y) * eighths // 8 + 4)
            for eighths in (4, 3, 5, 2, 6)
        ]
        if message.lost:
            text, positions = f"{text} lost: {message.lost.replace('_', ' ')}".strip(), [(to_ns, 7, to_y + 4)]
        yield Arrow(
            rank=_rank_text(window, message),
            title=describe_message(message, window.members),
            segments=[(axis.percent(ns1), y1, axis.percent(ns2), y2) for (ns1, y1), (ns2, y2) in pairwise(points)],
            is_lost=bool(message.lost),
            label=labels.place(text, positions) if text else None,
        )


def _path(layout: LaneLayout, message: Message) -> list[tuple[int, int]]:
    """Return the times and y positions of the points of an arrow. That of a lost message ends before its target."""
    points = [(at_ns, layout.lane_y[hop]) for hop, at_ns in ((message.source, message.sent_at_ns), *message.stops)]
    y, to_y = points[-1][1], layout.lane_y[message.target]
    if message.lost:
        to_y = y + max(-_LOST_ARROW_HEIGHT, min(_LOST_ARROW_HEIGHT, to_y - y))
    return [*points, (message.ended_at_ns, to_y)]
