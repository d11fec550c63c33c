"""Validate a peer's `kind_config`, and fill in its defaults.

A host kind may describe its settings with a msgspec struct, `Kind.Config`. Validation then has three
stages:

1. Validators derived from the struct's annotations check each field. Unlike msgspec, they report
   every mistake, in the same words as for the rest of a scenario file (see `schema.py`).
2. msgspec fills in the defaults, and checks the types and constraints that stage 1 does not know.
3. `Kind.validate` applies the kind's own rules. If possible it runs even after mistakes in stage 1,
   with defaults in place of the invalid values, so that the user sees all mistakes at once.
"""

import re
from collections.abc import Mapping, Sequence
from enum import StrEnum
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, TypeGuard, Union, get_args, get_origin

import msgspec

from simharness.simulator.hosts.kind import ConfigError, Kind, PeerFacts, Validated
from simharness.simulator.scenario_files.error_text import key_shown, type_word
from simharness.simulator.scenario_files.schema import Field, Spec, Validator, array, choice, integer, of_type, read
from simharness.support.units import U63_MAX

_check_is_table: Final = of_type(dict)
_NO_META: Final = msgspec.Meta()


class _TypeRule(NamedTuple):
    """How to validate the TOML values of one annotation."""

    value_type: type | None
    """The Python type of such values, or None if there is no single known type."""
    validate: Validator


def resolve_config(kind: Kind, raw: Mapping[str, Any], facts: PeerFacts) -> Validated:
    """Validate a `kind_config` as the loader does. Return it with all defaults, and every mistake in it.

    Example:
        >>> from simharness.systems.echo.kind import KIND
        >>> facts = sim.extension.PeerFacts(id="a", initial_state="ready", tick_period_ns=MS, peer_ids=("a",))
        >>> sim.extension.resolve_config(KIND, {"payload_bytes": 8}, facts).config
        {'payload_bytes': 8, 'answers': True, 'records': True}
        >>> sim.extension.resolve_config(KIND, {"targets": ["z"]}, facts).errors[0].rule
        "'z' is not a declared peer"
    """
    validated = _resolve(kind, raw, facts)
    match validated:  # a third-party kind may return anything
        case (dict() as config, []) if _has_unsorted_table(kind, config):
            # A saved file has sorted keys. A host can see their order, so it must be the same in the first run.
            validated = _resolve(kind, sort_keys(config), facts)
    if kind.initial_states is None or facts.initial_state in kind.initial_states:
        return validated
    states = " or ".join([f'"{state}"' for state in kind.initial_states])
    error = ConfigError("initial_state", f"a peer of kind {kind.kind_tag} starts {states}")
    return Validated(validated.config, (error, *validated.errors))


def sort_keys(value: Any) -> Any:
    """Return plain data with sorted keys in every table, so that equal values give equal text."""
    if isinstance(value, dict):
        return {key: sort_keys(value[key]) for key in sorted(value, key=str)}
    return [sort_keys(item) for item in value] if isinstance(value, list | tuple) else value


def _has_unsorted_table(kind: Kind, config: Mapping[str, Any]) -> bool:
    # A schema fixes the order of its own fields.
    return _is_unsorted(dict(config) if kind.Config is None else list(config.values()))


def _is_unsorted(value: object) -> bool:
    if isinstance(value, dict):
        return list(value) != sorted(value, key=str) or any(map(_is_unsorted, value.values()))
    return isinstance(value, list | tuple) and any(map(_is_unsorted, value))


def _resolve(kind: Kind, raw: Mapping[str, Any], facts: PeerFacts) -> Validated:
    return kind.validate(raw, facts) if kind.Config is None else _resolve_with_schema(kind, kind.Config, raw, facts)


def _resolve_with_schema(
    kind: Kind, struct: type[msgspec.Struct], raw: Mapping[str, Any], facts: PeerFacts
) -> Validated:
    errors: list[ConfigError] = []
    values, _ = read(
        _config_spec(struct), raw, lambda field, rule: errors.append(ConfigError(f"kind_config.{field}", rule))
    )
    valid = _valid_part(struct, raw) if errors else values
    if valid is None:
        return Validated({}, tuple(errors))
    try:
        config = _without_none(msgspec.to_builtins(msgspec.convert(valid, struct)))
    except msgspec.ValidationError as error:  # a constraint that only msgspec checks, such as a pattern
        return Validated({}, (*errors, ConfigError("kind_config", str(error))))
    validated = kind.validate(config, facts)
    if not errors:
        return validated
    # The kind saw the default in place of a wrong value. Its errors about that default would mislead.
    wrong_fields = [error.field.partition("[")[0] for error in errors if not error.rule.startswith("unknown field")]
    independent = [error for error in validated.errors if not any(_is_about(error, field) for field in wrong_fields)]
    return Validated(validated.config, (*errors, *independent))


def _is_about(error: ConfigError, field: str) -> bool:
    """Tell whether an error is at a field or inside it, or names the field in its rule, as a rule between two fields does."""
    is_inside = error.field == field or error.field.startswith((f"{field}.", f"{field}["))
    return is_inside or field.rpartition(".")[2] in re.findall(r"\w+", error.rule)


def _valid_part(struct: type[msgspec.Struct], table: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return a table with its invalid values removed recursively, or None if it then lacks a required value."""
    spec = _config_spec(struct)
    values, _ = read(spec, table, lambda _field, _rule: None)
    for field in msgspec.structs.fields(struct):
        key = field.encode_name
        nested_struct = next(filter(_is_struct, _alternatives(field.type)), None)
        if nested_struct is None or type(table.get(key)) is not dict:
            continue
        nested_values = _valid_part(nested_struct, table[key])
        if nested_values is not None:
            values[key] = nested_values
    return values if all(key in values for key in spec.required) else None


def _without_none(value: Any) -> Any:
    """Leave out the optional fields without a value, because TOML has no null."""
    if isinstance(value, dict):
        return {key: _without_none(item) for key, item in value.items() if item is not None}
    return [_without_none(item) for item in value] if isinstance(value, list | tuple) else value


@cache
def _config_spec(struct: type[msgspec.Struct]) -> Spec:
    # Not `schema.spec_of`: it derives bounds and keys from the names of our fields, and a kind's fields may have any name.
    fields = msgspec.structs.fields(struct)
    by_key = {field.encode_name: Field(field.encode_name, _type_rule(field.type).validate) for field in fields}
    required = tuple([field.encode_name for field in fields if field.required])
    return Spec(by_key, required)


def _is_struct(annotation: Any) -> TypeGuard[type[msgspec.Struct]]:
    return isinstance(annotation, type) and issubclass(annotation, msgspec.Struct)


def _alternatives(annotation: Any) -> list[Any]:
    """Return the members of a union without None, or the annotation itself."""
    is_union = get_origin(annotation) in (Union, UnionType)
    return [member for member in get_args(annotation) if member is not NoneType] if is_union else [annotation]


def _type_rule(annotation: Any, meta: msgspec.Meta = _NO_META) -> _TypeRule:
    """Return the rule for an annotation. `meta` holds the constraints of an enclosing `Annotated`."""
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is Annotated:
        meta = next((extra for extra in arguments[1:] if isinstance(extra, msgspec.Meta)), meta)
        value_type, check = _type_rule(arguments[0], meta)
        return _TypeRule(value_type, _with_hint(check, meta.description) if meta.description else check)
    if origin in (Union, UnionType):
        return _TypeRule(None, _union_validator([_type_rule(member) for member in _alternatives(annotation)]))
    if annotation is int:
        low = -U63_MAX - 1 if meta.ge is None else meta.ge
        high = U63_MAX if meta.le is None else meta.le
        return _TypeRule(int, integer(int(low), int(high)))
    if annotation in (str, bool):
        return _TypeRule(annotation, of_type(annotation))
    if origin is Literal and all(isinstance(option, str) for option in arguments):
        return _TypeRule(str, choice(arguments, {}))
    if isinstance(annotation, type) and issubclass(annotation, StrEnum):
        return _TypeRule(str, choice([member.value for member in annotation], {}))
    if origin is list or (origin is tuple and arguments[1:] == (...,)):
        item_rule = _type_rule(arguments[0])
        return _TypeRule(list, array(item_rule.validate, may_be_empty=not meta.min_length))
    if origin is dict:
        value_rule = _type_rule(arguments[1])
        return _TypeRule(dict, _mapping_validator(value_rule.validate))
    if _is_struct(annotation):
        return _TypeRule(dict, lambda value: _check_is_table(value) or _errors_in(_config_spec(annotation), value))
    return _TypeRule(None, _leave_to_msgspec)


def _leave_to_msgspec(_value: object) -> None:
    """Accept any value for now. `msgspec.convert` checks it in stage 2."""


def _union_validator(members: Sequence[_TypeRule]) -> Validator:
    """Return a validator that picks the member of a union by the type of the value."""
    if len(members) == 1:
        return members[0].validate
    checks = {member.value_type: member.validate for member in members}
    is_ambiguous = None in checks or len(checks) < len(members)
    if is_ambiguous:
        return _leave_to_msgspec
    expected = " or ".join([type_word(value_type()) for value_type in checks if value_type is not None])

    def check(value: Any) -> Sequence[tuple[str, str]] | None:
        member = checks.get(list if type(value) is tuple else type(value))
        return [("", f"must be {expected}, not {type_word(value)}")] if member is None else member(value)

    return check


def _with_hint(check: Validator, description: str) -> Validator:
    """Add the description of a field to each of its mistakes."""

    def check_with_hint(value: Any) -> list[tuple[str, str]] | None:
        errors = check(value)
        if not errors:
            return None
        return [(suffix, f"{rule}; write {description}") for suffix, rule in errors]

    return check_with_hint


def _mapping_validator(check_value: Validator) -> Validator:
    """Return a validator for a table with arbitrary keys."""

    def check(table: Any) -> Sequence[tuple[str, str]] | None:
        if type_errors := _check_is_table(table):
            return type_errors
        errors = []
        for key, value in table.items():
            for suffix, rule in check_value(value) or ():
                errors.append((f".{key_shown(key)}{suffix}", rule))
        return errors or None

    return check


def _errors_in(spec: Spec, table: Mapping[str, Any]) -> list[tuple[str, str]] | None:
    errors: list[tuple[str, str]] = []
    read(spec, table, lambda field, rule: errors.append((f".{field}", rule)))
    return errors or None
