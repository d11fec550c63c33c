"""Integer strategies that favour round numbers, and draw the same values in every process.

Hypothesis sometimes draws constants that it finds in imported modules, so with `st.integers`, an
unrelated import could change the example that a seed gives. It never does so for numbers below 100.
Every draw here is therefore an index into a list of fewer than 100 entries, and larger ranges take
several draws. The lists have their simplest entry first, because indices shrink to 0.
"""

from collections.abc import Sequence
from functools import cache
from itertools import pairwise
from typing import Final, NamedTuple, TypeVar

from hypothesis import strategies as st

T = TypeVar("T")

POOL: Final = 64
"""The maximum number of values that `ints` favours, and of the parts of a range that one draw chooses from."""

Number = int | st.SearchStrategy[int]
"""A fixed integer or an integer strategy. Every numeric strategy option accepts either.

Example:
    >>> link = sim.links(latency_ms=20, jitter_ms=sim.ints(0, 5))
"""


_BOUNDARY_VALUES: Final = 4
"""The two lowest and the two highest values of a range are always favoured."""


class _Span(NamedTuple):
    """Consecutive values of a range."""

    first: int
    length: int


def ints(low: int, high: int, *, step: int = 1) -> st.SearchStrategy[int]:
    """Return a strategy for integers from `low` to `high` inclusive. They shrink to `low` and then to round numbers.

    Any integer in the range can be drawn. With more than 64 values, two draws in three give a boundary or a round number.

    Args:
        low: Smallest value, which is also the simplest.
        high: Largest value.
        step: Distance between values, counted from `low`; the largest value is the last one not above `high`.

    Raises:
        ValueError: If the range is empty or the step is not positive.

    Example:
        >>> link = sim.links(latency_ms=sim.ints(10, 1_000, step=10))
        >>> find(link, bool).latency_ns // MS  # the simplest value
        10
    """
    if step < 1 or low > high:
        raise ValueError(f"ints({low}, {high}, step={step}) holds no value")
    return favouring(pool(low, high, step=step), step=step)


def favouring(favoured: Sequence[int], *, step: int = 1) -> st.SearchStrategy[int]:
    """Return a strategy for the whole range that `favoured` spans. It shrinks to `favoured[0]`.

    About two draws in three give a favoured value. The others fall in between, most densely where
    the favoured values are closest together.
    """
    ordered = sorted(favoured)
    has_no_gaps = ordered[-1] - ordered[0] < len(ordered) * step
    if has_no_gaps:
        return st.sampled_from(favoured)
    spans = [_Span(value, 1) for value in favoured]
    # One gap for every two favoured values gives the ratio above, and fewer than 100 spans.
    bounds = [*ordered[:-1:2], ordered[-1]]
    for low, high in pairwise(bounds):
        if high - low > step:
            spans.append(_Span(low + step, (high - low) // step - 1))
    return _draw_from_spans(st.sampled_from(spans), step)


@st.composite
def _draw_from_spans(draw: st.DrawFn, spans: st.SearchStrategy[_Span], step: int) -> int:
    """Draw a span, then keep drawing one of up to `POOL` parts of it until one value is left."""
    first, length = draw(spans)
    while length > 1:
        part_length = _ceil_div(length, POOL)
        part_count = _ceil_div(length, part_length)
        skipped = draw(st.sampled_from(range(part_count))) * part_length
        first += skipped * step
        length = min(part_length, length - skipped)
    return first


def _ceil_div(dividend: int, divisor: int) -> int:
    return -(-dividend // divisor)


def logarithmic(low: int, high: int) -> st.SearchStrategy[int]:
    """Return integers from `low` to `high`, favouring 1 to 9 times each power of ten. Short times are as likely as long ones."""
    values = [digit * 10**power for power in range(len(str(high))) for digit in range(1, 10)]
    return favouring([value for value in values if low <= value <= high])


def pool(low: int, high: int, *, step: int = 1) -> tuple[int, ...]:
    """Return the values that `ints` favours: `low`, then the numbers from round to less round, and the other boundary values."""
    values = range(low, high + 1, step)
    edges = [value for value in (values[-1], low + step, values[-1] - step) if value in values]
    inner = _roundest(values) if values[POOL:] else values
    return tuple(dict.fromkeys((low, *sorted(inner, key=_complexity), *edges)))


def _complexity(value: int) -> tuple[int, int]:
    """Order numbers by significant decimal digits, then by size."""
    return len(str(abs(value)).rstrip("0")), abs(value)


def _roundest(values: range) -> list[int]:
    """Fill the pool with evenly spread multiples of ever smaller powers of ten."""
    room = POOL - _BOUNDARY_VALUES
    unit = 10 ** len(str(values[-1] - values[0]))
    roundest: list[int] = []
    while len(roundest) < room:
        finer = [value for value in _near_multiples(values, unit) if value not in roundest]
        stride = _ceil_div(len(finer), room - len(roundest))
        roundest += finer[:: max(1, stride)]
        unit = max(1, unit // 10)
    return roundest


def _near_multiples(values: range, unit: int) -> list[int]:
    """Return the value at or just below each multiple of `unit`, thinned out to a few hundred values."""
    first = _ceil_div(values[0], unit) * unit
    multiples = range(first, values[-1] + 1, unit)
    stride = max(1, len(multiples) // (4 * POOL))
    return list(dict.fromkeys(values[(value - values[0]) // values.step] for value in multiples[::stride]))


def value_of(draw: st.DrawFn, number: Number) -> int:
    """Draw a `Number` inside a composite strategy, or return it if it is fixed.

    Example:
        >>> @st.composite
        ... def configs(draw, quorum: sim.extension.Number = 2):
        ...     return {"quorum": sim.extension.value_of(draw, quorum)}
        >>> find(configs(quorum=sim.ints(3, 5)), bool)
        {'quorum': 3}
    """
    return number if isinstance(number, int) else draw(number)


def pick(items: Sequence[T]) -> st.SearchStrategy[T]:
    """Return one of `items`, shrinking to the first; a long sequence is drawn in two steps."""
    if len(items) <= POOL:
        return st.sampled_from(items)
    blocks = [items[start : start + POOL] for start in range(0, len(items), POOL)]
    return pick(blocks).flatmap(pick)


@cache
def seeds() -> st.SearchStrategy[int]:
    """Return a strategy for scenario seeds, from 0 to 4095. It shrinks to 0.

    Example:
        >>> @given(sim.strategies.seeds())
        ... def test_the_file_passes_with_any_seed(seed):
        ...     run = sim.simulate(sim.load("kv.toml", seed=seed))
        ...     assert run.verdicts[0].outcome == "Pass"
        >>> test_the_file_passes_with_any_seed()
    """
    digit = st.sampled_from(range(POOL))
    return st.builds(lambda high, low: high * POOL + low, digit, digit)
