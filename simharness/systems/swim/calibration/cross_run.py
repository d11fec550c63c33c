"""Compares relations between captured runs with the same relations between simulated runs (§11.2).

An error that all runs share cancels out in a relation, so it says more than a single count. `corpus/cross_run.json` holds the
relations as figures. The name of a figure defines it:
`ratio METRIC RUN RUN`: the value of the first run divided by that of the second.
`order METRIC RUN...`: the runs by rising value.
`spread METRIC RUN...`: the largest value divided by the smallest.
"""

from collections.abc import Mapping
from itertools import pairwise
from typing import Final, NoReturn

import msgspec

from simharness.support.errors import InputError
from simharness.systems.swim.calibration.compare import PairComparison, against_figures, value_of
from simharness.systems.swim.calibration.corpus import Reference, Tolerances, tolerances_for
from simharness.systems.swim.calibration.metrics import Metrics, family_of

RELATIONS: Final = "cross_run.json"
NAME: Final = "across runs"
_MIN_RUNS: Final = 2
_FORMS: Final = ("ratio", "order", "spread")


def across(reference: Reference, runs: Mapping[str, Metrics], tolerances: Tolerances) -> PairComparison | None:
    """Compare every relation whose runs are all present. Return None if there is none.

    Args:
        reference: All relations.
        runs: Simulated runs, by the name of the captured run that each one reproduces.
        tolerances: The tolerance file.

    Raises:
        InputError: If the name of a figure has none of the three forms, or a figure has no tolerance.
    """
    rows, causes = tolerances_for(reference, tolerances), tolerances.known.get(reference.run_id)
    kept = _between(reference, runs)
    if not kept.figures:
        return None
    comparison = against_figures(NAME, relations(kept, runs), kept, rows, causes)
    families = [msgspec.structs.replace(row, family=family_of(_parts(row.metric)[1])) for row in comparison.rows]
    return msgspec.structs.replace(comparison, rows=tuple(families))


def _between(reference: Reference, runs: Mapping[str, Metrics]) -> Reference:
    named = {figure: _parts(figure)[2] for figure in reference.figures}
    kept = {name: figure for name, figure in reference.figures.items() if set(named[name]) <= set(runs)}
    return msgspec.structs.replace(reference, figures=kept)


def relations(reference: Reference, runs: Mapping[str, Metrics]) -> Metrics:
    """Return the same relations between the simulated runs: ratios and spreads as numbers, orders as labels.

    A relation is left out if a run lacks the value, or if it would divide by zero. The comparison with its figure then fails.
    """
    numbers: dict[str, float] = {}
    labels: dict[str, str] = {}
    for name in reference.figures:
        form, metric, captured = _parts(name)
        values = {run: value_of(runs[run], metric) for run in captured}
        known = {run: float(value) for run, value in values.items() if isinstance(value, int | float)}
        if len(known) < len(captured):
            continue
        if form == "order":
            labels[name] = _order(known)
            continue
        most, least = [*known.values()] if form == "ratio" else (max(known.values()), min(known.values()))
        if least:
            numbers[name] = most / least
    return Metrics(numbers=numbers, distributions={}, counts={}, labels=labels, paths={})


def _order(values: Mapping[str, float]) -> str:
    """Return the runs by rising value. An equals sign joins runs with the same value."""
    rising = sorted(values, key=lambda run: values[run])
    signs = [" = " if values[earlier] == values[other] else " < " for earlier, other in pairwise(rising)]
    return "".join(run + sign for run, sign in zip(rising, [*signs, ""], strict=True))


def _parts(name: str) -> tuple[str, str, tuple[str, ...]]:
    form, _, rest = name.partition(" ")
    metric, *captured = rest.split(" ")
    if form not in _FORMS or len(captured) < _MIN_RUNS or (form == "ratio" and len(captured) > _MIN_RUNS):
        _refuse(name)
    return form, metric, tuple(captured)


def _refuse(name: str) -> NoReturn:
    rule = "must be named `ratio METRIC RUN RUN`, `order METRIC RUN...` or `spread METRIC RUN...`"
    raise InputError(file=RELATIONS, field=f"figures.{name}", rule=rule)
