"""`Arc`: the unit in which peers report their code coverage."""

from typing import NamedTuple


class Arc(NamedTuple):
    """A transition from the line `start` to the line `end`.

    As in coverage.py, -N stands for entering or leaving the function that begins on line N.
    """

    file: str
    module: str
    start: int
    end: int
