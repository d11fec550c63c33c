"""Strategies for numbers: each can give every integer of its range, and favours a few of them.

Each draw is an index in a list of less than 100 entries, the simplest first. Hypothesis sometimes draws constants that it finds in
imported modules, but never for numbers below 100. So an import cannot change a draw.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final, TypeVar

from hypothesis import strategies as st

T = TypeVar("T")

POOL: Final = 64
"""The maximum number of favoured values, and of the parts of a range that one draw chooses from."""

Number = int | st.SearchStrategy[int]
"""A fixed number or a strategy of numbers."""


def ints(low: int, high: int, *, step: int = 1) -> st.SearchStrategy[int]:
    """Return integers from `low` to `high`, both included, that shrink to `low` and then to round numbers.

    Every integer of the range can be drawn. In a range of more than 64, two of three draws give a boundary value or a round number.
    Example: `meshes(KIND, link=links(latency_ms=ints(1, 1_000)))`.

    Args:
        low: Smallest value, which is also the simplest.
        high: Largest value.
        step: Distance between values, counted from `low`; the largest value is the last one not above `high`.

    Raises:
        ValueError: If the range is empty or the step is not positive.
    """
    if step < 1 or low > high:
        raise ValueError(f"ints({low}, {high}, step={step}) holds no value")
    return favouring(pool(low, high, step=step), step=step)


def favouring(favoured: Sequence[int], *, step: int = 1) -> st.SearchStrategy[int]:
    """Return integers from the smallest to the largest of `favoured`. Two of three are among these, and they shrink to the first.

    The others are most frequent where the favoured values are closest together.
    """
    ordered = sorted(favoured)
    if ordered[-1] - ordered[0] < len(ordered) * step:
        return st.sampled_from(favoured)
    bounds = [*ordered[:-1:2], ordered[-1]]
    gaps = [(low + step, (high - low) // step - 1) for low, high in pairwise(bounds) if high - low > step]
    return _from_runs([*((value, 1) for value in favoured), *gaps], step)


@st.composite
def _from_runs(draw: st.DrawFn, runs: Sequence[tuple[int, int]], step: int) -> int:
    """Draw a run, given as first value and length, and then one of its values, by narrowing it down to one of `POOL` parts."""
    first, length = draw(st.sampled_from(runs))
    while length > 1:
        part = -(-length // POOL)
        skipped = draw(st.sampled_from(range(-(-length // part)))) * part
        first, length = first + skipped * step, min(part, length - skipped)
    return first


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
    """Return the roundest of many values, evenly spread. Leave room in the pool for the boundary values."""
    room = POOL - 4
    unit = 10 ** len(str(values[-1] - values[0]))
    found: list[int] = []
    while len(found) < room:
        finer = [value for value in _near_multiples(values, unit) if value not in found]
        thin = -(-len(finer) // (room - len(found)))
        found += finer[:: max(1, thin)]
        unit = max(1, unit // 10)
    return found


def _near_multiples(values: range, unit: int) -> list[int]:
    """Return, for every multiple of `unit` in the range, the value at or just below it; at most a few times the pool."""
    first = -(-values[0] // unit) * unit
    multiples = range(first, values[-1] + 1, unit)
    stride = max(1, len(multiples) // (4 * POOL))
    return list(dict.fromkeys(values[(value - values[0]) // values.step] for value in multiples[::stride]))


def value_of(draw: st.DrawFn, number: Number) -> int:
    """Draw a number, or return it if it is fixed."""
    return number if isinstance(number, int) else draw(number)


def pick(items: Sequence[T]) -> st.SearchStrategy[T]:
    """Return one of `items`, shrinking to the first; a long sequence is drawn in two steps."""
    if len(items) <= POOL:
        return st.sampled_from(items)
    blocks = [items[start : start + POOL] for start in range(0, len(items), POOL)]
    return pick(blocks).flatmap(pick)


def seeds() -> st.SearchStrategy[int]:
    """Return scenario seeds: 0 first, then small ones. Two draws of a base-64 digit each."""
    digit = st.sampled_from(range(POOL))
    return st.builds(lambda high, low: high * POOL + low, digit, digit)
