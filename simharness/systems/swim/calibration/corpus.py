"""Read and validate the calibration corpus and its tolerances (specification §11.1).

The corpus has a `metrics.json` for each run that was captured in production. That file is the run's
*reference*, and each published value in it is a *figure*.

`tolerances.toml` says how close a simulation must come to each figure. Its tables `classes`,
`causes` and `fits` define named entries, which `runs`, `known` and `fitted` respectively assign to
the metrics of each run.
"""

import tomllib
from collections.abc import Mapping
from typing import Any, Final, NoReturn, TypeVar

import msgspec

from simharness.support import canonical_json
from simharness.support.errors import InputError

SCHEMA: Final = "simharness.reference/1"
FILE: Final = "tolerances.toml"
"""The checked-in tolerance file, beside this module."""
_GRADES: Final = ("E", "A", "Q", "D")
_Plain = str | int | float | bool | None
_Value = _Plain | list[_Plain] | dict[str, _Plain | list[_Plain]]
"""The values of a figure."""
_T = TypeVar("_T")
_RULES: Final = ("ratio", "abs", "min", "max", "equals", "report")


class Figure(msgspec.Struct, frozen=True, kw_only=True):
    """One published value. If `value` is None, `why` explains why it is unknown."""

    value: Any
    role: str
    """`input` for a condition of the run, `output` for a result that the simulation should match."""
    unit: str = ""
    scope: str = ""
    grade: str = ""
    """E (exact), A (published as approximate), Q (qualitative) or D (derived with `formula`)."""
    censored: str = ""
    """`gt`: the true value is greater than the figure. `lt`: it is less."""
    sources: tuple[str, ...] = ()
    formula: str = ""
    why: str = ""


class Reference(msgspec.Struct, frozen=True, kw_only=True):
    """The published figures of one captured run."""

    run_id: str
    date: str
    engine_variant: str
    """The SWIM profile of the captured run.

    The simulated run must use the same profile, or the figures are not comparable.
    """
    figures: dict[str, Figure]


class Tolerance(msgspec.Struct, frozen=True, kw_only=True):
    """How one figure is judged: `rule` is one of ratio, abs, min, max, equals, report."""

    rule: str
    bound: float
    reason: str
    of: str = ""
    """The metric to judge. Empty if it has the same name as the figure."""


class Tolerances(msgspec.Struct, frozen=True, kw_only=True):
    """The tolerance file."""

    runs: dict[str, dict[str, Tolerance]]
    """Run -> metric -> its tolerance."""
    known: dict[str, dict[str, str]]
    """Run -> metric -> why it fails: a fault of the simulator, of the scenario or of the figure."""
    fitted: dict[str, dict[str, str]]
    """Run -> metric -> the parameter that was fitted to this figure, or to another figure with the same value."""


def read_reference(data: bytes, file: str) -> Reference:
    """Read a `metrics.json`.

    Raises:
        InputError: If it is malformed; file, figure and rule are named.
    """
    try:
        raw = canonical_json.parse(data)
    except ValueError as error:
        _refuse(file, "(root)", f"not JSON: {error}")
    if not isinstance(raw, dict) or raw.get("schema") != SCHEMA:
        _refuse(file, "schema", f"must be {SCHEMA}")
    texts = {name: raw.get(name) for name in ("run_id", "date", "engine_variant")}
    for name, value in texts.items():
        if not isinstance(value, str) or not value:
            _refuse(file, name, "must be a non-empty string")
    figures = raw.get("figures")
    if not isinstance(figures, dict) or not figures:
        _refuse(file, "figures", "must be an object of figures by metric")
    return Reference(
        run_id=raw["run_id"],
        date=raw["date"],
        engine_variant=raw["engine_variant"],
        figures={name: _parse_figure(figure, file, f"figures.{name}") for name, figure in figures.items()},
    )


def _parse_figure(raw: Any, file: str, field: str) -> Figure:
    if not isinstance(raw, dict) or "value" not in raw:
        _refuse(file, field, "must be an object with a value, null if unknown")
    try:
        msgspec.convert(raw["value"], _Value)
    except msgspec.ValidationError:
        _refuse(file, f"{field}.value", "must be a number, a text, or a flat list or object of them")
    role = raw.get("role", "output")
    sources = raw.get("src", [])
    if role not in ("input", "output"):
        _refuse(file, f"{field}.role", "must be input or output")
    if raw["value"] is None:
        if not raw.get("why"):
            _refuse(file, f"{field}.why", "a figure without a value says why there is none")
    elif raw.get("grade") not in _GRADES or not isinstance(sources, list) or not sources:
        _refuse(file, field, f"a figure with a value has a grade ({', '.join(_GRADES)}) and at least one source (src)")
    elif raw["grade"] == "D" and not raw.get("formula"):
        _refuse(file, f"{field}.formula", "a derived figure states its formula")
    if raw.get("censored", "") not in ("", "gt", "lt"):
        _refuse(file, f"{field}.censored", "must be gt or lt")
    text_fields = {name: str(raw.get(name, "")) for name in ("unit", "scope", "grade", "censored", "formula", "why")}
    return Figure(value=raw["value"], role=role, sources=tuple(map(str, sources)), **text_fields)


def read_tolerances(text: str, file: str) -> Tolerances:
    """Read a tolerance file.

    Raises:
        InputError: If it is malformed, a tolerance class lacks a reason or does not have exactly one rule, or a name is unknown.
    """
    try:
        raw = tomllib.loads(text)
        classes = {
            name: _parse_tolerance(table, file, f"classes.{name}") for name, table in raw.get("classes", {}).items()
        }
        causes = {name: _parse_cause(table, file, f"causes.{name}") for name, table in raw.get("causes", {}).items()}
        fits = {name: _parse_fit(table, file, f"fits.{name}") for name, table in raw.get("fits", {}).items()}
    except (tomllib.TOMLDecodeError, msgspec.ValidationError, AttributeError) as error:
        _refuse(file, "(root)", str(error))
    return Tolerances(
        runs=_resolve_names(raw.get("runs", {}), classes, file, "runs"),
        known=_resolve_names(raw.get("known", {}), causes, file, "known"),
        fitted=_resolve_names(raw.get("fitted", {}), fits, file, "fitted"),
    )


def _resolve_names(
    tables: Mapping[str, Mapping[str, str]], values: Mapping[str, _T], file: str, field: str
) -> dict[str, dict[str, _T]]:
    """Turn run -> metric -> name into run -> metric -> `values[name]`, refusing unknown names."""
    for run, rows in tables.items():
        for metric, name in rows.items():
            if name not in values:
                _refuse(file, f"{field}.{run}.{metric}", f"{name!r} is not there; choose from {', '.join(values)}")
    return {run: {metric: values[name] for metric, name in rows.items()} for run, rows in tables.items()}


def _parse_cause(table: Mapping[str, Any], file: str, field: str) -> str:
    where = table.get("where")
    what = table.get("what")
    if where not in ("simulator", "scenario", "figure") or not what:
        _refuse(file, field, "must have what, and where: simulator, scenario or figure")
    return f"{where}: {what}"


def _parse_fit(table: Mapping[str, Any], file: str, field: str) -> str:
    what = table.get("what")
    if not isinstance(what, str) or not what:
        _refuse(file, field, "must have what: the parameter, and how it was chosen")
    return what


def _parse_tolerance(table: Mapping[str, Any], file: str, field: str) -> Tolerance:
    rules = [name for name in _RULES if name in table]
    if len(rules) != 1 or not isinstance(table.get("reason"), str) or not table["reason"]:
        _refuse(file, field, f"must have a reason and one of {', '.join(_RULES)}")
    rule = rules[0]
    bound = table[rule]
    if type(bound) not in (int, float, bool) or (rule == "ratio" and bound < 1):
        _refuse(file, f"{field}.{rule}", "must be a number (a ratio is at least 1), or true for equals and report")
    return Tolerance(rule=rule, bound=float(bound), reason=table["reason"], of=str(table.get("of", "")))


def tolerances_for(reference: Reference, tolerances: Tolerances) -> dict[str, Tolerance]:
    """Return the tolerance of every output that has a value.

    Raises:
        InputError: If an output has no tolerance, a tolerance names no output, or a numeric
            tolerance is applied to a figure that is not a number.
    """
    rows = tolerances.runs.get(reference.run_id, {})
    outputs = [
        name for name, figure in reference.figures.items() if figure.role == "output" and figure.value is not None
    ]
    for metric in outputs:
        if metric not in rows:
            _refuse(FILE, f"runs.{reference.run_id}.{metric}", "a figure with a value needs a tolerance, or `report`")
        rule = rows[metric].rule
        if rule in ("ratio", "abs") and type(reference.figures[metric].value) not in (int, float):
            _refuse(reference.run_id, f"figures.{metric}.value", f"must be a number: its tolerance is `{rule}`")
    for metric in rows:
        if metric not in outputs:
            _refuse(FILE, f"runs.{reference.run_id}.{metric}", "no output of that run has such a figure")
    for metric in tolerances.fitted.get(reference.run_id, {}):
        if metric not in rows:
            _refuse(FILE, f"fitted.{reference.run_id}.{metric}", "no output of that run has such a figure")
    return rows


def _refuse(file: str, field: str, rule: str) -> NoReturn:
    raise InputError(file=file, field=field, rule=rule)
