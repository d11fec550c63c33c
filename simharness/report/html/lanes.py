"""Lays out the sequence diagram of a run, which `templates/lanes.svg` then draws.

Each peer and relay has a horizontal lane, and time runs from left to right. Messages are arrows and
events are dots; both are called records. Their x positions are percentages, so the page can zoom by
changing the picture's width, without distorting text or arrowheads. Other lengths are in pixels.

`window_picture` draws one time window, for an SVG file. `zoomable_picture` draws the whole run for the
run page. It splits the run into compressed parts, which the page's script unpacks as they come into view.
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
from simharness.report.story.fault_spans import FaultSpan
from simharness.report.story.record_text import describe_event, describe_message, is_command, tag_of
from simharness.report.story.run_report import NOT_DRAWN_AS_POINTS, FailedCheck
from simharness.report.story.states import StateSpan
from simharness.report.story.timeline import UNRANKED, Timeline, TimeWindow
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.scenario.checks import Event
from simharness.support.units import seconds

_LANE_HEIGHT: Final = 112
_FAULT_ROW_HEIGHT: Final = 22
_LOST_ARROW_HEIGHT: Final = 36
_CHAR_WIDTH: Final = 7
"""The approximate width of a character in a label, in pixels."""
_TEXT_ASCENT: Final = 11
_TEXT_DESCENT: Final = 2
_CENTRED_BASELINE: Final = 4
"""Text looks vertically centred on a point if its baseline is this far below the point."""
_DOT_LABEL_OFFSETS: Final = (-12, 21, -25, 34)
"""The baselines to try for the label of a dot, relative to its lane: above, below, then further out."""
_ARROW_LABEL_EIGHTHS: Final = (4, 3, 5, 2, 6)
"""The places to try for the label of an arrow, in eighths of its length: from the middle outwards."""
_MAX_NAME_CHARS: Final = 14
_MAX_LABEL_CHARS: Final = 30
_MAX_READING_CHARS: Final = 48
_RECORDS_PER_PART: Final = 150
_MAX_RECORDS: Final = 100_000
"""The maximum of messages and events in one page."""
_MAX_WIDTH: Final = 8_000_000
"""In pixels. Browsers place nothing beyond about 30 million."""


class _Span(NamedTuple):
    """A time interval that includes both ends."""

    start_ns: int
    end_ns: int

    @property
    def duration_ns(self) -> int:
        return self.end_ns - self.start_ns


class _Point(NamedTuple):
    """A position in the picture, `dx` pixels to the right of a time."""

    at_ns: int
    y: int
    dx: int = 0


class LaneLayout:
    """The vertical layout that all parts of a picture share, and its margins.

    Args:
        peers: The peers and relays that have a lane, from top to bottom.
        faults: All faults. Network faults are drawn above the lanes, stacked if they overlap in time.
        failure: The failure whose claim is the heading of the picture, if any.
    """

    def __init__(self, peers: Sequence[str], faults: Sequence[FaultSpan], failure: FailedCheck | None) -> None:
        self.faults = faults
        self.failure = failure
        self.rows = _stack_faults(fault for fault in faults if fault.peer is None)
        """The rows of network faults, from top to bottom."""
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


def _stack_faults(faults: Iterable[FaultSpan]) -> list[list[FaultSpan]]:
    """Put each fault into the first row in which it overlaps with no earlier fault."""
    rows: list[list[FaultSpan]] = []
    for fault in faults:
        for row in rows:
            if row[-1].end_ns < fault.start_ns:
                row.append(fault)
                break
        else:
            rows.append([fault])
    return rows


class Label(NamedTuple):
    """A text at `dx` pixels from a time."""

    text: str
    x: str
    dx: int
    y: int


class Arrow(NamedTuple):
    """A message, from its sender via any relays to its receiver."""

    rank: str
    """The record's rank among those that led to the failure, for highlighting. Empty if it has none."""
    title: str
    """The tooltip."""
    segments: Sequence[tuple[str, int, str, int]]
    """The `x1, y1, x2, y2` of each line."""
    is_lost: bool
    label: Label | None


class Dot(NamedTuple):
    """An event of a host. `rank` and `title` are as in `Arrow`."""

    rank: str
    title: str
    x: str
    y: int
    style: str
    """A CSS class; see `_dot_style`."""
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
    """All records, or in a zoomable picture only the records of the opening part."""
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
    spans = _split_into_parts(times, opening)
    start_ns = spans[0].start_ns
    end_ns = spans[-1].end_ns
    is_partial = bisect_right(times, end_ns) - bisect_left(times, start_ns) < len(times)
    if not is_partial:
        start_ns = 0
        end_ns = max(end_ns, timeline.run.end_ns)
    layout = LaneLayout(timeline.lanes(opening.peers), timeline.faults, timeline.run.first_failure)
    width -= layout.margins
    # Scale the whole run so that the opening part is `width` pixels wide.
    full_width = min(_MAX_WIDTH, width * (end_ns - start_ns) // max(1, opening.end_ns - opening.start_ns))
    axis = TimeAxis(start_ns, end_ns, 0, max(width, full_width))
    shortest_ns = max(1, min(span.duration_ns for span in spans))

    def pack(window: TimeWindow) -> str:
        markup = render("records.svg", records=_draw_records(layout, window, width))
        return b64encode(zlib.compress(markup.encode())).decode()

    parts = []
    for span in spans:
        window = timeline.between(span.start_ns, span.end_ns)
        parts.append(
            PicturePart(
                x=axis.percent(span.start_ns),
                width=axis.percent(start_ns + span.duration_ns),
                record_count=len(window.messages) + len(window.events),
                opacity=0.06 + 0.3 * shortest_ns / max(1, span.duration_ns),
                packed="" if span.start_ns == opening.start_ns else pack(window),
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


def _split_into_parts(times: Sequence[int], opening: TimeWindow) -> list[_Span]:
    """Split the sorted record times into adjacent spans, one of which is the opening window.

    Each side of that window gets half of `_MAX_RECORDS`, plus whatever the other side does not need.
    """
    count_before = bisect_left(times, opening.start_ns)
    count_after = len(times) - bisect_right(times, opening.end_ns)
    kept_after = min(count_after, _MAX_RECORDS - min(count_before, _MAX_RECORDS // 2))
    return [
        *_spans_before(times, opening.start_ns, _MAX_RECORDS - kept_after),
        _Span(opening.start_ns, opening.end_ns),
        *_spans_after(times, opening.end_ns, kept_after),
    ]


def _spans_before(times: Sequence[int], start_ns: int, max_records: int) -> list[_Span]:
    spans = []
    index = bisect_left(times, start_ns)
    first_index = max(0, index - max_records)
    while index > first_index:
        from_ns = times[max(0, index - _RECORDS_PER_PART)]
        spans.append(_Span(from_ns, start_ns - 1))
        index = bisect_left(times, from_ns)
        start_ns = from_ns
    return spans[::-1]


def _spans_after(times: Sequence[int], end_ns: int, max_records: int) -> Iterator[_Span]:
    index = bisect_right(times, end_ns)
    last_index = min(len(times), index + max_records)
    while index < last_index:
        until_ns = times[min(len(times), index + _RECORDS_PER_PART) - 1]
        yield _Span(end_ns + 1, until_ns)
        index = bisect_right(times, until_ns)
        end_ns = until_ns


class _LabelPlacer:
    """Places the labels of a window without overlap. Earlier labels win, so place important ones first."""

    def __init__(self, axis: TimeAxis) -> None:
        self._axis = axis
        self._boxes: list[tuple[int, int, int, int]] = []
        """The left, right, top and bottom edge of each occupied area."""

    def reserve(self, text: str, position: _Point) -> None:
        """Keep labels away from text that the template always draws."""
        self._boxes.append(self._bounding_box(text, position))

    def place(self, text: str, positions: Iterable[_Point]) -> Label | None:
        """Return a label at the first position that is free and inside the window, if there is one."""
        for position in positions:
            left, right, top, bottom = self._bounding_box(text, position)
            is_inside = left >= -2 * _CHAR_WIDTH and right <= self._axis.right + RIGHT_MARGIN
            if is_inside and self._is_free(left, right, top, bottom):
                self._boxes.append((left, right, top, bottom))
                return Label(text, self._axis.percent(position.at_ns), position.dx, position.y)
        return None

    def _bounding_box(self, text: str, position: _Point) -> tuple[int, int, int, int]:
        left = self._axis.x(position.at_ns) + position.dx
        right = left + _CHAR_WIDTH * (len(text) + 1)
        return left, right, position.y - _TEXT_ASCENT, position.y + _TEXT_DESCENT

    def _is_free(self, left: int, right: int, top: int, bottom: int) -> bool:
        # The latest labels are usually the nearest, so they end the search soonest.
        for x1, x2, y1, y2 in reversed(self._boxes):  # noqa: SIM110  # a hot loop, and faster than a generator
            if left <= x2 and x1 <= right and top <= y2 and y1 <= bottom:
                return False
        return True


def _draw_records(layout: LaneLayout, window: TimeWindow, width: int) -> DrawnRecords:
    """Lay out the messages and events of a window. Their labels do not overlap if the window is `width` pixels wide."""
    axis = TimeAxis(window.start_ns, window.end_ns, 0, width)
    labels = _LabelPlacer(axis)
    for fault in window.faults:
        if fault.peer is not None:
            at_ns = max(fault.start_ns, window.start_ns)
            labels.reserve(fault.label, _Point(at_ns, layout.lane_y[fault.peer] + _CENTRED_BASELINE, dx=5))
    dots = list(_dots(layout, window, axis, labels))  # first, so that event labels win over message labels
    return DrawnRecords(list(_arrows(layout, window, axis, labels)), dots)


def _rank_text(window: TimeWindow, record: Event | Message) -> str:
    rank = window.rank(record)
    return "" if rank == UNRANKED else str(rank)


def _dots(layout: LaneLayout, window: TimeWindow, axis: TimeAxis, labels: _LabelPlacer) -> Iterator[Dot]:
    """Lay out the events of hosts. The first labels go to the evidence, then to what led to it, then to rare kinds."""
    evidence = layout.failure.evidence if layout.failure else ()
    evidence_numbers = {event.number for event in evidence}
    events = [event for event in window.events if event.kind not in NOT_DRAWN_AS_POINTS or is_command(event)]
    kind_counts = Counter(event.kind for event in events)

    def importance(event: Event) -> tuple[bool, int, int, int]:
        return event.number not in evidence_numbers, window.rank(event), kind_counts[event.kind], event.number

    for event in sorted(events, key=importance):
        assert event.host is not None
        y = layout.lane_y[event.host]
        description = describe_event(event)
        text = _dot_text(event, description)
        left_or_right_aligned = (-4, 4 - _CHAR_WIDTH * len(text))
        positions = (_Point(event.at_ns, y + dy, dx) for dy in _DOT_LABEL_OFFSETS for dx in left_or_right_aligned)
        yield Dot(
            rank=_rank_text(window, event),
            title=f"{event.host} at {seconds(event.at_ns)}: {description}",
            x=axis.percent(event.at_ns),
            y=y,
            style=_dot_style(event, evidence),
            label=labels.place(text, positions),
        )


def _dot_text(event: Event, description: str) -> str:
    text = description
    if is_command(event):
        text = text.rpartition(", ")[0] or text  # drop the command's id
    if len(text) <= _MAX_LABEL_CHARS:
        return text
    return event.kind if text.startswith(event.kind) else f"{text[:_MAX_LABEL_CHARS]}…"


def _dot_style(event: Event, evidence: Sequence[Event]) -> str:
    if any(cited.number == event.number for cited in evidence):
        return "broken"
    if is_command(event):
        return "command"
    if any(cited.kind == event.kind for cited in evidence):
        return "alike"
    return "event"


def _arrows(layout: LaneLayout, window: TimeWindow, axis: TimeAxis, labels: _LabelPlacer) -> Iterator[Arrow]:
    messages = sorted(window.messages, key=window.rank)
    has_several_tags = len({tag_of(message) for message in messages}) > 1
    paths = [_path(layout, message) for message in messages]
    for message, points in zip(messages, paths, strict=True):
        if message.lost:  # the arrow ends in a cross
            tip = points[-1]
            labels.reserve("x", _Point(tip.at_ns, tip.y + _CENTRED_BASELINE, dx=-6))
    for message, points in zip(messages, paths, strict=True):
        text = _arrow_text(message, shows_tag=has_several_tags)
        yield Arrow(
            rank=_rank_text(window, message),
            title=describe_message(message, window.members),
            segments=[
                (axis.percent(start.at_ns), start.y, axis.percent(end.at_ns), end.y) for start, end in pairwise(points)
            ],
            is_lost=bool(message.lost),
            label=labels.place(text, _arrow_label_positions(message, points)) if text else None,
        )


def _arrow_text(message: Message, *, shows_tag: bool) -> str:
    text = tag_of(message) if shows_tag else ""
    if message.reading is not None:
        text = shorten(message.reading.label, _MAX_READING_CHARS, placeholder="…")
    if message.lost:
        text = f"{text} lost: {message.lost.replace('_', ' ')}".strip()
    return text


def _arrow_label_positions(message: Message, points: Sequence[_Point]) -> Iterator[_Point]:
    """Yield places along the arrow's last segment, or the place beside the cross of a lost message."""
    start, tip = points[-2:]
    if message.lost:
        yield _Point(tip.at_ns, tip.y + _CENTRED_BASELINE, dx=7)
        return
    for eighths in _ARROW_LABEL_EIGHTHS:
        at_ns = start.at_ns + (tip.at_ns - start.at_ns) * eighths // 8
        y = start.y + (tip.y - start.y) * eighths // 8
        yield _Point(at_ns, y + _CENTRED_BASELINE, dx=6)


def _path(layout: LaneLayout, message: Message) -> list[_Point]:
    """Return the points of a message's arrow. The arrow of a lost message stops short of the target's lane."""
    points = [_Point(message.sent_at_ns, layout.lane_y[message.source])]
    points += [_Point(at_ns, layout.lane_y[relay]) for relay, at_ns in message.stops]
    last_y = points[-1].y
    dy = layout.lane_y[message.target] - last_y
    if message.lost:
        dy = max(-_LOST_ARROW_HEIGHT, min(_LOST_ARROW_HEIGHT, dy))
    return [*points, _Point(message.ended_at_ns, last_y + dy)]
