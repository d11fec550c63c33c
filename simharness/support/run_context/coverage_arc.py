"""`Arc`: the unit in which peers report their code coverage."""

from typing import NamedTuple


class Arc(NamedTuple):
    """A step from one line to the next. As in `coverage`, minus the first line of a function stands for its entry or exit."""

    file: str
    module: str
    start: int
    end: int
