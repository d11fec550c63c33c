"""Draws a run as one SVG: a horizontal lane for each peer and relay, time from left to right, messages as arrows.

Times are percentages of the width. So a change of the width zooms, and no text or arrowhead is distorted.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from textwrap import shorten
from typing import Final

from simharness.model.call_trace import Message
from simharness.model.checks import Event
from simharness.view.run_story import (
    NOT_DRAWN_AS_POINTS,
    Failure,
    Fault,
    content_of,
    describe_event,
    ends_of,
    tag_of,
    text,
)
from simharness.view.sampled_states import Span
from simharness.view.state_rows import Palette
from simharness.view.time_axis import TimeAxis, seconds, svg
from simharness.view.window import FAR, Window

_LANE: Final = 112
"""Distance of two lanes in pixels."""
_LONGEST_NAME: Final = 14
_RIGHT: Final = 40
_ROW: Final = 22
_STUB: Final = 36
"""The height of the arrow of a lost message, in pixels."""
_CHAR: Final = 7
"""The approximate width of a character in a label, in pixels."""
_MAX_CHARS: Final = 30
_BLACK, _BLUE, _RED = "#1f2933", "#0072b2", "#d55e00"  # colour-blind readers can distinguish them (Okabe and Ito, 2008)
_STYLE: Final = f"""
.lanes text {{ font: 12px system-ui, sans-serif; fill: {_BLACK}; paint-order: stroke; stroke: #fff; stroke-width: 3px; }}
.lanes .name {{ font-size: 14px; font-weight: 700; }} .lanes .time {{ fill: #52606d; text-anchor: middle; }}
.lanes .alike {{ font-weight: 700; }} .lanes .value {{ font-size: 11px; stroke: none; }}
.lanes .claim {{ font-size: 14px; font-weight: 700; fill: #a63c00; }} .lanes .broken {{ font-weight: 700; fill: #a63c00; }}
.lanes .lane {{ stroke: #9aa5b1; }} .lanes .tick {{ stroke: #e4e7eb; }} .lanes .failed {{ stroke: {_RED}; stroke-dasharray: 2 3; }}
.lanes .differs {{ stroke: {_BLUE}; stroke-width: 3; }}
.lanes .band {{ fill: #cbd2d9; stroke: #7b8794; }} .lanes .tag {{ fill: #00527f; }} .lanes .why {{ fill: #a63c00; }}
.lanes .sent {{ stroke: {_BLUE}; stroke-width: 1.5; }} .lanes .sent:last-of-type {{ marker-end: url(#head); }}
.lanes .lost {{ stroke: {_RED}; stroke-width: 1.5; stroke-dasharray: 5 3; }}
.lanes .cross {{ fill: {_RED}; font-size: 20px; font-weight: 700; text-anchor: middle; }}
.lanes .hover {{ stroke: transparent; stroke-width: 9; }} .lanes .part > rect {{ fill: {_BLUE}; }}
"""
_ARROW_HEAD: Final = (
    '<defs><marker id="head" markerWidth="9" markerHeight="8" refX="8" refY="4" orient="auto" markerUnits="userSpaceOnUse">'
    f'<path d="M0 0L9 4L0 8z" fill="{_BLUE}"/></marker></defs>'
)


def rank_attribute(rank: int) -> str:
    """Return the attribute from which the script of the page reads a rank. It is empty for what did not lead to the failure."""
    return f'data-rank="{rank if rank < FAR else ""}"'


class Frame:
    """What all parts of a picture share: the height of each lane, the failure, and the width of the margins.

    Args:
        peers: The peers and relays that have a lane, from top to bottom.
        faults: All faults; those of the network are above the lanes, in as many rows as last at the same time.
        failure: The failure whose claim stands above them, if there is one.
    """

    def __init__(self, peers: Sequence[str], faults: Sequence[Fault], failure: Failure | None) -> None:
        self.peers, self.faults, self.failure = peers, faults, failure
        self.rows: list[list[Fault]] = []
        """The faults of the network, from top to bottom."""
        for fault in faults:
            if fault.peer is None:
                free = next((row for row in self.rows if row[-1].end_ns < fault.start_ns), None)
                if free is None:
                    self.rows.append(free := [])
                free.append(fault)
        self.claim_height = _ROW + 6 if failure else 0
        self.top = self.claim_height + _ROW * len(self.rows) + 8
        self.bottom = self.top + _LANE * len(peers)
        self.lane = {peer: self.top + _LANE // 2 + place * _LANE for place, peer in enumerate(peers)}
        self.left = 30 + 9 * min(max((len(peer) for peer in peers), default=0), _LONGEST_NAME)
        """The x position of the start of the lanes, to the right of the names."""
        self.margins = self.left + _RIGHT

    def draw(
        self,
        axis: TimeAxis,
        parts: Iterable[str],
        states: Mapping[str, Sequence[Span]],
        palette: Palette,
        *,
        about: str,
        differ_ns: int | None = None,
    ) -> str:
        """Return the SVG with some `parts`, and the `states` of each peer.

        The failure is marked with its claim, and the first difference from another run at `differ_ns`.
        """
        marks = [] if differ_ns is None else [self._mark(axis, "differs", differ_ns)]
        if self.failure and self.failure.at_ns is not None and axis.start_ns <= self.failure.at_ns <= axis.end_ns:
            marks.append(self._mark(axis, "failed", self.failure.at_ns))
        width, times = (
            axis.right - axis.left,
            f'data-start="{axis.start_ns}" data-end="{axis.end_ns}" data-y1="{self.top}" data-y2="{self.bottom}"',
        )
        return svg(
            [
                f'<style>{_STYLE}</style>{_ARROW_HEAD}<rect width="100%" height="100%" fill="#fff"/>',
                f'<svg class="span" x="{self.left}" width="{width}" overflow="visible" {times}>',
                f'<g class="ticks">{"".join(self._ticks(axis))}</g>',
                *self._lanes(axis, states, palette),
                *marks,
                *parts,
                "</svg>",
                *self._names(),
            ],
            width=width + self.margins,
            height=self.bottom + 26,
            about=about,
        )

    def _mark(self, axis: TimeAxis, style: str, at_ns: int) -> str:
        x = axis.percent(at_ns)
        return f'<line class="{style}" x1="{x}" x2="{x}" y1="{self.top}" y2="{self.bottom}"/>'

    def _ticks(self, axis: TimeAxis) -> Iterator[str]:
        for at_ns in axis.tick_times():
            yield self._mark(axis, "tick", at_ns)
            yield f'<text class="time" x="{axis.percent(at_ns)}" y="{self.bottom + 16}">{seconds(at_ns)}</text>'

    def _lanes(self, axis: TimeAxis, states: Mapping[str, Sequence[Span]], palette: Palette) -> Iterator[str]:
        colours = palette.colours_of(span for spans in states.values() for span in spans)
        for peer, y in self.lane.items():
            yield f'<line class="lane" x2="100%" y1="{y}" y2="{y}"/>'
            for span in states.get(peer, ()):
                shape = f'<rect width="100%" height="100%" fill="{colours[span.value]}"/>'
                inside = f'{shape}<text class="value" x="5" y="11">{text(span.value)}</text>'
                yield _bar(axis, span, f"{peer}: {span.value}", f'y="{y - 7}" height="14"', inside)
        for place, row in enumerate(self.rows):
            yield from (_fault(axis, fault, f'y="{self.claim_height + _ROW * place}"') for fault in row)
        for fault in self.faults:
            if fault.peer is not None:
                yield _fault(axis, fault, f'y="{self.lane[fault.peer] - 9}" overflow="visible"')

    def _names(self) -> Iterator[str]:
        """Write the claim, and the names of the lanes. The script moves them along, so they are above everything else."""
        if self.failure:
            when = "" if self.failure.at_ns is None else f" at {seconds(self.failure.at_ns)}"
            yield f'<text class="claim" x="6" y="17">Broken{when}: {text(self.failure.claim)}</text>'
        for peer, y in self.lane.items():
            name = peer if len(peer) <= _LONGEST_NAME else f"{peer[: _LONGEST_NAME - 1]}…"
            yield f'<text class="name" x="6" y="{y + 5}">{text(name)}<title>{text(peer)}</title></text>'


def _fault(axis: TimeAxis, fault: Fault, place: str) -> str:
    inside = f'<rect class="band" width="100%" height="100%"/><text x="5" y="13">{text(fault.label)}</text>'
    return _bar(axis, fault, fault.label, f'{place} height="18"', inside)


def _bar(axis: TimeAxis, span: Span | Fault, says: str, place: str, inside: str) -> str:
    """Return a bar that lasts as long as a state or a fault."""
    start_ns, end_ns = max(span.start_ns, axis.start_ns), min(span.end_ns, axis.end_ns)
    if end_ns < start_ns:
        return ""
    times = f"{seconds(span.start_ns)} to {seconds(span.end_ns)}"
    return (
        f'<g class="bar"><title>{text(says)}, {times}</title>'
        f'<svg x="{axis.percent(start_ns)}" width="{axis.percent(axis.start_ns + end_ns - start_ns)}" {place}>{inside}</svg></g>'
    )


class _Labels:
    """Finds free space for the labels of a part."""

    def __init__(self, axis: TimeAxis) -> None:
        self._axis = axis
        self._taken: list[tuple[int, int, int, int]] = []

    def take(self, at_ns: int, shift: int, y: int, words: str, *, anyway: bool = False) -> str | None:
        """Reserve space for a label; return its place, or None if another label or the end of the part is in the way."""
        x = self._axis.x(at_ns) + shift
        box = (x, x + _CHAR * (len(words) + 1), y - 11, y + 2)
        if anyway or (x + 2 * _CHAR >= 0 and box[1] <= self._axis.right + _RIGHT and self._is_free(*box)):
            self._taken.append(box)
            return f'x="{self._axis.percent(at_ns)}" dx="{shift}" y="{y}"'
        return None

    def _is_free(self, left: int, right: int, top: int, bottom: int) -> bool:
        """Look at the latest labels first: they are usually the nearest."""
        return not any(
            True for a, b, c, d in reversed(self._taken) if left <= b and a <= right and top <= d and c <= bottom
        )


def lanes(
    window: Window,
    states: Mapping[str, Sequence[Span]],
    palette: Palette,
    failure: Failure | None,
    *,
    width: int,
    differ_ns: int | None = None,
) -> str:
    """Return the SVG of a window, with the `states` of each peer."""
    frame = Frame(window.peers, window.faults, failure)
    axis = TimeAxis(window.start_ns, window.end_ns, 0, width - frame.margins)
    about = f"{len(window.messages)} messages of {len(window.peers)} peers, {seconds(window.start_ns)} to {seconds(window.end_ns)}"
    return frame.draw(axis, draw_part(frame, window, axis.right), states, palette, about=about, differ_ns=differ_ns)


def draw_part(frame: Frame, window: Window, width: int) -> Iterator[str]:
    """Draw the messages and events of a window. Their labels have space if the window is `width` pixels wide."""
    axis = TimeAxis(window.start_ns, window.end_ns, 0, width)
    labels = _Labels(axis)
    for fault in window.faults:
        if fault.peer is not None:
            labels.take(max(fault.start_ns, window.start_ns), 5, frame.lane[fault.peer] + 4, fault.label, anyway=True)
    events = list(_events(frame, window, axis, labels))  # their labels get space before those of messages
    yield from _messages(frame, window, axis, labels)
    yield from events


def _events(frame: Frame, window: Window, axis: TimeAxis, labels: _Labels) -> Iterator[str]:
    """Draw the events of hosts. The first labels go to the evidence, then to what led to it, then to kinds that are rare here."""
    evidence = frame.failure.evidence if frame.failure else ()
    broken, alike = {line.number for line in evidence}, {line.kind for line in evidence}
    events = [line for line in window.events if line.kind not in NOT_DRAWN_AS_POINTS]
    often = Counter(line.kind for line in events)

    def importance(line: Event) -> tuple[bool, int, int, int]:
        return line.number not in broken, window.rank(line), often[line.kind], line.number

    for line in sorted(events, key=importance):
        assert line.host is not None
        y = frame.lane[line.host]
        marked = line.number in broken
        says = describe_event(line)
        radius, colour = (6, _RED) if marked else (4, _BLACK)
        yield f"<g {rank_attribute(window.rank(line))}>"
        yield f'<circle cx="{axis.percent(line.at_ns)}" cy="{y}" r="{radius}" fill="{colour}" stroke="#fff"/>'
        yield f"<title>{text(f'{line.host} at {seconds(line.at_ns)}: {says}')}</title>"
        words = (
            says if len(says) <= _MAX_CHARS else line.kind if says.startswith(line.kind) else f"{says[:_MAX_CHARS]}…"
        )
        places = ((shift, y + down) for down in (-12, 21, -25, 34) for shift in (-4, -_CHAR * len(words) + 4))
        taken = (labels.take(line.at_ns, *place, words) for place in places)
        if place := next(filter(None, taken), None):
            style = "broken" if marked else "alike" if line.kind in alike else "event"
            yield f'<text class="{style}" {place}>{text(words)}</text>'
        yield "</g>"


def describe(message: Message, peers: Sequence[str]) -> str:
    """Return the type, the way, the fate and the content of a message."""
    way = " to ".join(ends_of(message)) + "".join(f" by {relay}" for relay in dict(message.stops))
    return f"{tag_of(message)} from {way}, sent {seconds(message.sent_at_ns)}, {fate_of(message)}: {content_of(message, peers)}"


def fate_of(message: Message) -> str:
    """Return when a message arrived, or why it did not."""
    fate = f"arrived {seconds(message.ended_at_ns)}"
    if message.lost:
        fate = f"lost at {seconds(message.ended_at_ns)}: {message.lost.replace('_', ' ')}"
    elif message.received_by is None:
        fate = "still on its way at the end"
    return fate


def _messages(frame: Frame, window: Window, axis: TimeAxis, labels: _Labels) -> Iterator[str]:
    """Draw an arrow for each message, from its sender by its relays to its receiver. Lost ones end with a cross."""
    drawn = sorted(window.messages, key=window.rank)
    several = len({tag_of(message) for message in drawn}) > 1
    ways = [_way(frame, message) for message in drawn]
    for message, (*_, (at_ns, y)) in zip(drawn, ways, strict=True):
        if message.lost:
            labels.take(at_ns, -6, y + 4, "x", anyway=True)
    for message, points in zip(drawn, ways, strict=True):
        (from_ns, from_y), (to_ns, to_y) = points[-2:]
        legs = [
            f'x1="{axis.percent(one_ns)}" y1="{one_y}" x2="{axis.percent(other_ns)}" y2="{other_y}"/>'
            for (one_ns, one_y), (other_ns, other_y) in pairwise(points)
        ]
        style = "lost" if message.lost else "sent"
        yield f"<g {rank_attribute(window.rank(message))}><title>{text(describe(message, window.members))}</title>"
        yield "".join(f'<line class="{kind}" {leg}' for kind in ("hover", style) for leg in legs)
        words = tag_of(message) if several else ""
        if message.reading is not None:
            words = shorten(message.reading.text, _MAX_CHARS, placeholder="…")
        places = [
            (from_ns + (to_ns - from_ns) * part // 8, 6, from_y + (to_y - from_y) * part // 8 + 4)
            for part in (4, 3, 5, 2, 6)
        ]
        if message.lost:
            yield f'<text class="cross" x="{axis.percent(to_ns)}" y="{to_y + 6}">&#215;</text>'
            words, places = f"{words} lost: {message.lost.replace('_', ' ')}".strip(), [(to_ns, 7, to_y + 4)]
        if words and (place := next(filter(None, (labels.take(*each, words) for each in places)), None)):
            yield f'<text class="{"why" if message.lost else "tag"}" {place}>{text(words)}</text>'
        yield "</g>"


def _way(frame: Frame, message: Message) -> list[tuple[int, int]]:
    """Return the times and heights of the points of an arrow."""
    points = [(at_ns, frame.lane[at]) for at, at_ns in ((message.source, message.sent_at_ns), *message.stops)]
    y, to_y = points[-1][1], frame.lane[message.target]
    if message.lost:
        to_y = y + max(-_STUB, min(_STUB, to_y - y))
    return [*points, (message.ended_at_ns, to_y)]
