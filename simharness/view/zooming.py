"""Puts the whole run into one picture. The page draws the parts that are in sight, while a reader zooms and scrolls."""

import zlib
from base64 import b64encode
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from simharness.model import canonical_json
from simharness.view.lanes import Frame, draw_part
from simharness.view.sampled_states import Span
from simharness.view.state_rows import Palette
from simharness.view.time_axis import TimeAxis, seconds
from simharness.view.window import Timeline, Window

BUTTONS: Final = (
    '<div class="pan" hidden><button id="closer">+</button> <button id="further">&minus;</button> '
    '<button id="whole">all</button> Ctrl and the wheel, or two fingers, zoom too.</div>'
)
"""The controls that zoom. The script shows them."""
_AT_ONCE: Final = 150
"""Messages and events in one part."""
_MAX_ITEMS: Final = 100_000
"""The most messages and events in one page."""
_WIDEST: Final = 8_000_000
"""The most pixels of the whole run. Browsers place nothing beyond about 30 million."""


def zoomable(
    timeline: Timeline, first: Window, states: Mapping[str, Sequence[Span]], palette: Palette, *, width: int
) -> str:
    """Return the picture of the whole run, and its compressed parts.

    Args:
        timeline: The run.
        first: The part that the page shows when it opens.
        states: The states of each peer.
        palette: The colours of the page.
        width: The width of this part in pixels.
    """
    moments = timeline.moments
    earlier, later = bisect_left(moments, first.start_ns), len(moments) - bisect_right(moments, first.end_ns)
    later = min(later, _MAX_ITEMS - min(earlier, _MAX_ITEMS // 2))
    times = [
        *_before(moments, first.start_ns, _MAX_ITEMS - later),
        (first.start_ns, first.end_ns),
        *_after(moments, first.end_ns, later),
    ]
    held = bisect_right(moments, times[-1][1]) - bisect_left(moments, times[0][0])
    start_ns, end_ns = times[0][0], times[-1][1]
    more = ""
    if held == len(moments):
        start_ns, end_ns = 0, max(end_ns, timeline.story.end_ns)
    else:
        more = (
            f"<p>This page holds {seconds(start_ns)} to {seconds(end_ns)}. "
            "<code>--from</code>, <code>--to</code> and <code>--peer</code> choose another part.</p>"
        )
    frame = Frame(timeline.places(first.peers), timeline.faults, timeline.story.first_failure)
    width -= frame.margins
    full = min(_WIDEST, width * (end_ns - start_ns) // max(1, first.end_ns - first.start_ns))
    axis = TimeAxis(start_ns, end_ns, 0, max(width, full))
    shortest_ns = max(1, min(until_ns - from_ns for from_ns, until_ns in times))
    parts, packed = [], []
    for from_ns, until_ns in times:
        part = timeline.between(from_ns, until_ns)
        drawn = "\n".join(draw_part(frame, part, width))
        is_first = from_ns == first.start_ns
        packed.append("" if is_first else b64encode(zlib.compress(drawn.encode())).decode())
        opacity = 0.06 + 0.3 * shortest_ns / max(1, until_ns - from_ns)  # a short part has many records a second
        place = f'x="{axis.percent(from_ns)}" width="{axis.percent(start_ns + until_ns - from_ns)}"'
        place += f' data-records="{len(part.messages) + len(part.events)}"'
        crowd = f'<rect y="{frame.top}" width="100%" height="{frame.bottom - frame.top}" fill-opacity="{opacity:.2f}"/>'
        parts.append(f'<svg class="part" {place} overflow="visible">{crowd}<g>{drawn if is_first else ""}</g></svg>')
    about = f"{len(timeline.messages)} messages of {len(frame.peers)} peers, {seconds(start_ns)} to {seconds(end_ns)}"
    return (
        f"{more}{BUTTONS}"
        f'<div class="wide together" tabindex="0">{frame.draw(axis, parts, states, palette, about=about)}</div>'
        '<details id="list"><summary>What is in sight, as a list</summary><ol></ol></details>'
        f'<script type="application/json" id="parts">{canonical_json.compact(packed).decode()}</script>'
    )


def _before(moments: Sequence[int], start_ns: int, most: int) -> Sequence[tuple[int, int]]:
    """Return the parts before a time, in the order of time, with about `most` messages and events."""
    found: list[tuple[int, int]] = []
    place = bisect_left(moments, start_ns)
    least = max(0, place - most)
    while place > least:
        from_ns = moments[max(0, place - _AT_ONCE)]
        found.append((from_ns, start_ns - 1))
        place, start_ns = bisect_left(moments, from_ns), from_ns
    return found[::-1]


def _after(moments: Sequence[int], end_ns: int, most: int) -> Iterator[tuple[int, int]]:
    place = bisect_right(moments, end_ns)
    last = min(len(moments), place + most)
    while place < last:
        until_ns = moments[min(len(moments), place + _AT_ONCE) - 1]
        yield end_ns + 1, until_ns
        place, end_ns = bisect_right(moments, until_ns), until_ns
