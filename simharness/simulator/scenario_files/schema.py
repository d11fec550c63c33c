"""Check the keys and values of a single TOML table.

`spec_of` derives a `Spec` from the annotations of a msgspec struct, and `read` checks a table against
that spec. Unlike `msgspec.convert`, `read` reports every mistake and suggests fixes for misspelt keys.
Rules that relate several fields are in `build.py`.

A new fault or assertion usually needs no change here. The range of an integer field follows from the
field's name (see `bounds_of`), and is 0 to 2**64-1 by default.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache
from types import UnionType
from typing import Any, Final, Literal, NamedTuple, Union, get_args, get_origin

import msgspec

from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.plugins.fault_classes import is_fault_kind, named_faults
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.command import GiveCommand, to_toml_value
from simharness.simulator.scenario.links import LinkOverrides, LinkRef
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import LinkDecl, MeshDecl
from simharness.simulator.scenario.triggers import Site
from simharness.simulator.scenario_files.error_text import key_shown, type_word, unknown
from simharness.support.canonical_json import unwritable
from simharness.support.units import U64_MAX, bounds_of

Complain = Callable[[str, str], None]
"""A function that reports a mistake: it takes a field, relative to the current table, and the rule that it breaks."""

_Mistakes = Sequence[tuple[str, str]]
Validator = Callable[[Any], _Mistakes | None]
"""Returns None for a valid value, or else `(suffix, message)` for each mistake.

The suffix locates the mistake inside the value, as in `[2].from`. It is empty for the value itself.
"""

_TOML_NAMES: Final = {"source": "from", "target": "to"}
_ALIASES: Final = {"queue_discipline": {"Fifo": "fifo"}}
"""Alternative spellings of values, by field. The specification uses both of these (§5A.2)."""


class Field(NamedTuple):
    """One key of a table."""

    attr: str
    """The name of the struct's attribute, which can differ from the key in TOML."""
    check: Validator
    convert: Callable[[Any], Any] | None = None
    """Turns a valid TOML value into the attribute's type, such as a list into a tuple."""


class Spec(NamedTuple):
    """The keys of one kind of table."""

    fields: Mapping[str, Field]
    required: tuple[str, ...]


# --- single values -------------------------------------------------------------------------------------------------


def integer(low: int, high: int) -> Validator:
    """Return a validator for integers from `low` to `high`, inclusive."""
    rule = f"must be an integer from {low} to {high}"
    errors = [("", rule)]

    def check(value: Any) -> _Mistakes | None:
        if type(value) is not int:  # in Python a bool is an int, but here it is a mistake
            return [("", f"must be an integer, not {type_word(value)}")]
        return None if low <= value <= high else errors

    return check


def of_type(kind: type) -> Validator:
    """Return a validator for values of exactly this type."""
    word = type_word(kind())

    def check(value: Any) -> _Mistakes | None:
        return None if type(value) is kind else [("", f"must be {word}, not {type_word(value)}")]

    return check


_string = of_type(str)


def choice(options: Sequence[str], aliases: Mapping[str, str]) -> Validator:
    """Return a validator for strings that are in `options` or in `aliases`."""

    def check(value: Any) -> _Mistakes | None:
        if type(value) is not str:
            return _string(value)
        return None if value in options or value in aliases else [("", unknown("value", value, options))]

    return check


def _non_empty_string(value: Any) -> _Mistakes | None:
    return [("", "must not be empty")] if value == "" else _string(value)


def array(check_item: Validator, *, may_be_empty: bool = False) -> Validator:
    """Return a validator for lists. By default it refuses an empty list, such as a fault without targets."""

    def check(value: Any) -> _Mistakes | None:
        if type(value) not in (list, tuple):  # a table that Python code builds may have tuples
            return [("", f"must be an array, not {type_word(value)}")]
        if not (value or may_be_empty):
            return [("", "must not be empty")]
        errors = []
        for index, item in enumerate(value):
            for suffix, rule in check_item(item) or ():
                errors.append((f"[{index}]{suffix}", rule))
        return errors or None

    return check


def _json_value(value: Any) -> _Mistakes | None:
    reason = unwritable(value)
    return None if reason is None else [("", reason)]


def _nested_table(kind: type[msgspec.Struct]) -> Validator:
    """Return a validator for a nested table with the fields of a struct."""

    def check(value: Any) -> _Mistakes | None:
        spec = spec_of(kind)
        if type(value) is not dict:
            return [("", f"must be a table {{ {', '.join(spec.fields)} }}, not {type_word(value)}")]
        errors: list[tuple[str, str]] = []
        read(spec, value, lambda field, rule: errors.append((f".{field}", rule)))
        return errors or None

    return check


def _site(value: Any) -> _Mistakes | None:
    return _nested_table(driver_kind().Site)(value)


def _link_refs(value: Iterable[Any]) -> tuple[LinkRef, ...]:
    return tuple(LinkRef(source=item["from"], target=item["to"]) for item in value)


# --- tables --------------------------------------------------------------------------------------------------------


def _field_for(name: str, annotation: Any) -> Field:  # noqa: C901  # one case for each type
    if get_origin(annotation) in (Union, UnionType):
        # TOML has no null, so `X | None` is read as `X`. Other unions end in the TypeError below.
        first, *others = (part for part in get_args(annotation) if part is not type(None))
        annotation = annotation if others else first
    if annotation is Any:
        return Field(name, _json_value, to_toml_value)
    if annotation is int:
        return Field(name, integer(*bounds_of(name)))
    if annotation is str:
        return Field(name, _non_empty_string if name == "name" else _string)
    if annotation is bool:
        return Field(name, of_type(bool))
    if annotation is Site:  # the driver's class is imported only for a file that has a site
        return Field(name, _site, lambda value: msgspec.convert(value, driver_kind().Site))
    if isinstance(annotation, type) and issubclass(annotation, msgspec.Struct):
        return Field(name, _nested_table(annotation), lambda value: msgspec.convert(value, annotation))
    match get_origin(annotation), get_args(annotation):
        case origin, options if origin is Literal:
            aliases = _ALIASES.get(name, {})
            return Field(name, choice(options, aliases), (lambda value: aliases.get(value, value)) if aliases else None)
        case origin, _ if origin is dict:
            return Field(name, of_type(dict))
        case origin, (item, _) if origin is tuple and item is str:
            return Field(name, array(_string), tuple)
        case origin, (item, _) if origin is tuple and item is int:
            return Field(name, array(integer(*bounds_of(name))), tuple)
        case origin, (item, _) if origin is tuple and item is LinkRef:
            return Field(name, array(_nested_table(LinkRef)), _link_refs)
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
        fields[key] = _field_for(item.name, item.type)
        is_time_of_mutation = item.name == "at_ns" and issubclass(kind, Mutation)  # optional only in Python
        if is_time_of_mutation or (item.required and item.name != "kind_config"):
            required.append(key)
    return Spec(fields, tuple(required))


def mutation_kinds() -> list[str]:
    """Return the short names of all mutations, for an error message."""
    return [*named_faults(), GiveCommand.kind]


def _mutation_kind(value: Any) -> _Mistakes | None:
    if type(value) is str and (":" in value or value == GiveCommand.kind or is_fault_kind(value)):
        return None  # a user's class is imported only if the scenario has such a fault
    return choice(mutation_kinds(), {})(value)


HEAD: Final = Spec(
    {
        "name": _field_for("name", str),
        "seed": _field_for("seed", int),
        "duration_ns": _field_for("duration_ns", int),
        "early_terminate_on_all_assertions_resolved": _field_for("early_terminate_on_all_assertions_resolved", bool),
    },
    ("name", "seed", "duration_ns"),
)
TICK: Final = Spec({"period_ns": _field_for("period_ns", int)}, ("period_ns",))
SHRINK: Final = Spec(
    {
        "faults": Field("faults", array(_mutation_kind, may_be_empty=True), tuple),
        "min_peers": Field("min_peers", integer(1, U64_MAX)),
    },
    (),
)


def read(spec: Spec, table: Mapping[str, Any], complain: Complain) -> tuple[dict[str, Any], bool]:
    """Check one table. Returns the valid values by attribute name, and whether all were valid.

    A required key is not reported as missing if an unknown key is probably a misspelling of it.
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
    own_values = {name: values.pop(name) for name in kind.__struct_fields__ if name in values}
    return kind(**own_values, overrides=LinkOverrides(**values)) if values else kind(**own_values)
