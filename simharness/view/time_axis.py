"""The frame and the time axis that all pictures of a run share."""

from collections.abc import Iterable, Iterator
from html import escape
from typing import Final, NamedTuple

from simharness.model.units import NS_PER_MS

_TICKS: Final = 8


class TimeAxis(NamedTuple):
    """Maps the times of a picture to x positions in pixels."""

    start_ns: int
    end_ns: int
    left: int
    right: int

    def x(self, at_ns: int) -> int:
        """Return the x position of a time."""
        return self.left + (at_ns - self.start_ns) * (self.right - self.left) // max(1, self.end_ns - self.start_ns)

    def span(self, start_ns: int, end_ns: int) -> tuple[int, int]:
        """Return the x position and the width of a time span, within the picture."""
        x = self.x(max(start_ns, self.start_ns))
        return x, self.x(min(end_ns, self.end_ns)) - x

    def percent(self, at_ns: int) -> str:
        """Return the x position of a time as a part of the whole width."""
        return f"{100 * (at_ns - self.start_ns) / max(1, self.end_ns - self.start_ns):.7g}%"

    def tick_times(self) -> range:
        """Return the times with a mark, in steps of 1, 2 or 5 times a power of ten."""
        steps = (factor * NS_PER_MS * 10**power for power in range(13) for factor in (1, 2, 5))
        step_ns = next(step for step in steps if (self.end_ns - self.start_ns) // step <= _TICKS)
        return range(-(-self.start_ns // step_ns) * step_ns, self.end_ns + 1, step_ns)

    def ticks(self, top: int, bottom: int) -> Iterator[str]:
        """Draw the axis."""
        for at_ns in self.tick_times():
            x = self.x(at_ns)
            yield f'<path class="tick" d="M{x} {top}V{bottom}"/>'
            yield f'<text class="time" x="{x}" y="{bottom + 16}" text-anchor="middle">{seconds(at_ns)}</text>'


def svg(parts: Iterable[str], *, width: int, height: int, about: str) -> str:
    """Return an SVG element with some drawn parts. `about` is its text for screen readers."""
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" class="lanes" role="img" aria-label="{escape(about)}" '
        f'width="{width}" height="{height}" viewBox="0 0 {width} {height}">'
    )
    return "\n".join([head, *parts, "</svg>"])


def seconds(at_ns: int) -> str:
    """Return a virtual time in seconds, rounded down to milliseconds."""
    ms = at_ns // NS_PER_MS
    return f"{ms // 1000}.{ms % 1000:03} s"
