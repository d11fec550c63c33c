"""Check that simulated runs relate to each other as the production runs do (specification §11.2).

An error that all runs share cancels out in a relation, so a relation says more than a single count.
`corpus/cross_run.json` stores each relation as a published figure, whose name defines it:

- `ratio METRIC RUN RUN`: the first run's value divided by the second run's.
- `order METRIC RUN...`: the runs in ascending order of their values.
- `spread METRIC RUN...`: the largest value divided by the smallest.

`simharness swim calibrate` calls `across` after it has run the individual scenarios.
"""

from collections.abc import Mapping
from itertools import pairwise
from typing import Final, NamedTuple, NoReturn

import msgspec

from simharness.support.errors import InputError
from simharness.systems.swim.calibration.compare import PairComparison, against_figures, value_of
from simharness.systems.swim.calibration.corpus import Reference, Tolerances, tolerances_for
from simharness.systems.swim.calibration.metrics import Metrics, family_of

RELATIONS: Final = "cross_run.json"
NAME: Final = "across runs"
_MIN_RUNS: Final = 2
_FORMS: Final = ("ratio", "order", "spread")


class _Relation(NamedTuple):
    form: str
    metric: str
    runs: tuple[str, ...]


def across(reference: Reference, runs: Mapping[str, Metrics], tolerances: Tolerances) -> PairComparison | None:
    """Compare every relation whose runs are all present. Return None if there is none.

    Args:
        reference: All relations.
        runs: Simulated runs, by the name of the captured run that each one reproduces.
        tolerances: The tolerance file.

    Raises:
        InputError: If the name of a figure has none of the three forms, or a figure has no tolerance.
    """
    run_tolerances = tolerances_for(reference, tolerances)
    causes = tolerances.known.get(reference.run_id)
    figures = {
        name: figure for name, figure in reference.figures.items() if set(_parse_relation(name).runs) <= set(runs)
    }
    if not figures:
        return None
    comparable = msgspec.structs.replace(reference, figures=figures)
    comparison = against_figures(NAME, relations(comparable, runs), comparable, run_tolerances, causes)
    # A relation belongs to the family of the metric in its name.
    rows = [
        msgspec.structs.replace(row, family=family_of(_parse_relation(row.metric).metric)) for row in comparison.rows
    ]
    return msgspec.structs.replace(comparison, rows=tuple(rows))


def relations(reference: Reference, runs: Mapping[str, Metrics]) -> Metrics:
    """Return the same relations between the simulated runs: ratios and spreads as numbers, orders as labels.

    A relation is left out if a run lacks the value, or if it would divide by zero. The comparison with its figure then fails.
    """
    numbers: dict[str, float] = {}
    labels: dict[str, str] = {}
    for name in reference.figures:
        form, metric, captured = _parse_relation(name)
        values = {run: value_of(runs[run], metric) for run in captured}
        numeric_values = {run: float(value) for run, value in values.items() if isinstance(value, int | float)}
        if len(numeric_values) < len(captured):
            continue
        if form == "order":
            labels[name] = _describe_order(numeric_values)
            continue
        if form == "ratio":
            numerator, denominator = numeric_values.values()
        else:
            numerator = max(numeric_values.values())
            denominator = min(numeric_values.values())
        if denominator:
            numbers[name] = numerator / denominator
    return Metrics(numbers=numbers, distributions={}, counts={}, labels=labels, paths={})


def _describe_order(values: Mapping[str, float]) -> str:
    """Return the runs by rising value. An equals sign joins runs with the same value."""
    rising = sorted(values, key=lambda run: values[run])
    signs = [" = " if values[earlier] == values[later] else " < " for earlier, later in pairwise(rising)]
    return "".join(run + sign for run, sign in zip(rising, [*signs, ""], strict=True))


def _parse_relation(name: str) -> _Relation:
    form, _, rest = name.partition(" ")
    metric, *captured = rest.split(" ")
    if form not in _FORMS or len(captured) < _MIN_RUNS or (form == "ratio" and len(captured) > _MIN_RUNS):
        _refuse(name)
    return _Relation(form, metric, tuple(captured))


def _refuse(name: str) -> NoReturn:
    rule = "must be named `ratio METRIC RUN RUN`, `order METRIC RUN...` or `spread METRIC RUN...`"
    raise InputError(file=RELATIONS, field=f"figures.{name}", rule=rule)
