"""The allowed keys and values of each table, derived from the types in `model`.

A new mutation or assertion kind needs no change here. The suffix of a field name (`_ppm`, `_bps`, `_ns`) determines its bounds
(ruling L7).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache
from types import UnionType
from typing import Any, Final, Literal, NamedTuple, Union, get_args, get_origin

import msgspec

from simharness.simulator.process_formats.consistency import ConsistencyTrial, TrialFault
from simharness.simulator.process_formats.interactions import Site
from simharness.simulator.process_formats.service_test import PytestDecl
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.links import LinkOverrides, LinkRef
from simharness.simulator.scenario.mutations import MUTATION_TYPES, in_file
from simharness.simulator.scenario.scenario import LinkDecl, MeshDecl
from simharness.simulator.scenario_files.error_text import key_shown, type_word, unknown
from simharness.support.canonical_json import unwritable
from simharness.support.units import PPM, U64_MAX

Complain = Callable[[str, str], None]
"""A function that reports a mistake: it takes a field, relative to the current table, and the rule that it breaks."""

_Mistakes = Sequence[tuple[str, str]]
Validator = Callable[[Any], _Mistakes | None]
"""Returns None for a valid value, else its mistakes: (suffix of the field, rule)."""

_POSITIVE: Final = (
    "bandwidth_bps",
    "ingress_capacity_bps",
    "egress_capacity_bps_per_link",
    "period_ns",
    "tick_period_ns_override",
    "window_ns",
    "min_steps",
    "nth",
    "replicas",
)
_I32: Final = ("status_code", "signal")
_SIGNED: Final = {"offset_ns": (-(2**63), 2**63 - 1), "drift_ppm": (1 - PPM, PPM)}
"""The limits for wrong clocks: a clock never stops, and runs at most twice as fast (ruling M3)."""
_TOML_NAMES: Final = {"source": "from", "target": "to"}
_ALSO_SPELLED: Final = {
    "queue_discipline": {"Fifo": "fifo"}
}  # the specification also writes `Fifo` (§5A.2, ruling R15)


class Field(NamedTuple):
    """One key of a table."""

    attr: str
    check: Validator
    convert: Callable[[Any], Any] | None = None


class Spec(NamedTuple):
    """The keys of one kind of table."""

    fields: Mapping[str, Field]
    required: tuple[str, ...]


# --- single values -------------------------------------------------------------------------------------------------


def integer(low: int, high: int) -> Validator:
    """Check an integer in [low, high]."""
    rule = f"must be an integer from {low} to {high}"
    errors = [("", rule)]

    def check(value: Any) -> _Mistakes | None:
        if type(value) is not int:  # in Python a bool is an int, but here it is a mistake (ruling L6)
            return [("", f"must be an integer, not {type_word(value)}")]
        return None if low <= value <= high else errors

    return check


def _bounds(name: str) -> tuple[int, int]:
    if name in _SIGNED:
        return _SIGNED[name]
    if name.endswith("_ppm"):
        return 0, PPM
    if name in _I32:
        return -(2**31), 2**31 - 1
    return int(name in _POSITIVE), U64_MAX


def of_type(kind: type) -> Validator:
    """Check a value of one type."""
    word = type_word(kind())

    def check(value: Any) -> _Mistakes | None:
        return None if type(value) is kind else [("", f"must be {word}, not {type_word(value)}")]

    return check


_string = of_type(str)


def choice(options: Sequence[str], also: Mapping[str, str]) -> Validator:
    """Check one of some words, or of their other spellings."""

    def check(value: Any) -> _Mistakes | None:
        if type(value) is not str:
            return _string(value)
        return None if value in options or value in also else [("", unknown("value", value, options))]

    return check


def _text(value: Any) -> _Mistakes | None:
    return [("", "must not be empty")] if value == "" else _string(value)


def array(check_item: Validator, *, may_be_empty: bool = False) -> Validator:
    """Check a list. An empty one is refused by default, because a fault or an assertion without a subject is a mistake."""

    def check(value: Any) -> _Mistakes | None:
        if type(value) not in (list, tuple):  # a table that Python code builds may have tuples
            return [("", f"must be an array, not {type_word(value)}")]
        if not (value or may_be_empty):
            return [("", "must not be empty")]
        errors = [
            (f"[{index}]{suffix}", rule) for index, item in enumerate(value) for suffix, rule in check_item(item) or ()
        ]
        return errors or None

    return check


def _json_value(value: Any) -> _Mistakes | None:
    reason = unwritable(value)
    return None if reason is None else [("", reason)]


def _table(kind: type[msgspec.Struct]) -> Validator:
    """Check a table inside another one."""

    def check(value: Any) -> _Mistakes | None:
        spec = spec_of(kind)
        if type(value) is not dict:
            return [("", f"must be a table {{ {', '.join(spec.fields)} }}, not {type_word(value)}")]
        errors: list[tuple[str, str]] = []
        read(spec, value, lambda field, rule: errors.append((f".{field}", rule)))
        return errors or None

    return check


def _link_refs(value: Iterable[Any]) -> tuple[LinkRef, ...]:
    return tuple(LinkRef(source=item["from"], target=item["to"]) for item in value)


# --- tables --------------------------------------------------------------------------------------------------------


def _field(name: str, annotation: Any) -> Field:  # noqa: C901  # one case for each type
    if get_origin(annotation) in (Union, UnionType):
        first, *others = (part for part in get_args(annotation) if part is not type(None))
        annotation = annotation if others else first
    if annotation is Any:
        return Field(name, _json_value, in_file)
    if annotation is int:
        return Field(name, integer(*_bounds(name)))
    if annotation is str:
        return Field(name, _text if name == "name" else _string)
    if annotation is bool:
        return Field(name, of_type(bool))
    if annotation in (Site, PytestDecl, ConsistencyTrial, TrialFault):
        return Field(name, _table(annotation), lambda value: msgspec.convert(value, annotation))
    match get_origin(annotation), get_args(annotation):
        case origin, options if origin is Literal:
            also = _ALSO_SPELLED.get(name, {})
            return Field(name, choice(options, also), (lambda value: also.get(value, value)) if also else None)
        case origin, _ if origin is dict:
            return Field(name, of_type(dict))
        case origin, (item, _) if origin is tuple and item is str:
            return Field(name, array(_string), tuple)
        case origin, (item, _) if origin is tuple and item is int:
            return Field(name, array(integer(*_bounds(name))), tuple)
        case origin, (item, _) if origin is tuple and item is LinkRef:
            return Field(name, array(_table(LinkRef)), _link_refs)
    raise TypeError(f"no TOML form for {name}: {annotation}")


@cache
def spec_of(kind: type[msgspec.Struct]) -> Spec:
    """Return the table form of a type. The fields of `overrides` in a link or mesh are part of its table."""
    fields: dict[str, Field] = {}
    required: list[str] = []
    if isinstance(kind.__struct_config__.tag, str):
        fields["kind"] = Field("kind", _string)
    for item in msgspec.structs.fields(kind):
        if item.name == "overrides":
            fields |= spec_of(LinkOverrides).fields
            continue
        key = _TOML_NAMES.get(item.name, item.name)
        fields[key] = _field(item.name, item.type)
        if item.required and item.name != "kind_config":
            required.append(key)
    return Spec(fields, tuple(required))


HEAD: Final = Spec(
    {
        "name": _field("name", str),
        "seed": _field("seed", int),
        "duration_ns": _field("duration_ns", int),
        "early_terminate_on_all_assertions_resolved": _field("early_terminate_on_all_assertions_resolved", bool),
    },
    ("name", "seed", "duration_ns"),
)
TICK: Final = Spec({"period_ns": _field("period_ns", int)}, ("period_ns",))
SHRINK: Final = Spec(
    {
        "faults": Field(
            "faults",
            array(choice([cls.kind for cls in MUTATION_TYPES], {}), may_be_empty=True),
            tuple,
        ),
        "min_peers": Field("min_peers", integer(1, U64_MAX)),
    },
    (),
)


def read(spec: Spec, table: Mapping[str, Any], complain: Complain) -> tuple[dict[str, Any], bool]:
    """Check one table. Returns the valid values by attribute name, and whether all were valid.

    A required key is not reported as missing if an unknown key is probably a misspelling of it (ruling L17).
    """
    fields = spec.fields
    values: dict[str, Any] = {}
    unknown_keys: list[str] = []
    valid = True
    for key, value in table.items():
        field = fields.get(key)
        if field is None:
            unknown_keys.append(key)
            continue
        errors = field.check(value)
        if errors is None:
            values[field.attr] = value if field.convert is None else field.convert(value)
            continue
        valid = False
        for suffix, rule in errors:
            complain(key + suffix, rule)
    missing = [key for key in spec.required if key not in table]
    if unknown_keys or missing:
        _complain_keys(unknown_keys, missing, tuple(fields), complain)
        return values, False
    return values, valid


def _complain_keys(unknown_keys: list[str], missing: list[str], known: tuple[str, ...], complain: Complain) -> None:
    rules = {key: unknown("field", key, known) for key in unknown_keys}
    for key, rule in rules.items():
        complain(key_shown(key), rule)
    for key in missing:
        if f"unknown field; write {key}" not in rules.values():
            complain(key, "missing; this field is required")


def by_reference(cls: Callable[..., Assertion], table: Mapping[str, Any]) -> Assertion:
    """Build the assertion of a table whose `kind` is a reference to a user's code. All other keys are its parameters."""
    return cls(kind=table["kind"], parameters={key: value for key, value in table.items() if key != "kind"})


def split_overrides(kind: type[LinkDecl | MeshDecl], values: dict[str, Any]) -> Any:
    """Build a link or a mesh; move its override values into `overrides`."""
    own = {name: values.pop(name) for name in kind.__struct_fields__ if name in values}
    return kind(**own, overrides=LinkOverrides(**values)) if values else kind(**own)
