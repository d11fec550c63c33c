"""Resolves the `kind_config` of a peer: the validator of scenario files reads the kind's `Config`, then the kind adds its rules."""

import re
from collections.abc import Mapping, Sequence
from enum import StrEnum
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, TypeGuard, Union, get_args, get_origin

import msgspec

from simharness.simulator.hosts.kind import ConfigError, Kind, PeerFacts, Validated
from simharness.simulator.scenario_files.error_text import key_shown, type_word
from simharness.simulator.scenario_files.schema import Field, Spec, Validator, array, choice, integer, of_type, read
from simharness.support.units import U63_MAX

_table: Final = of_type(dict)
_NO_META: Final = msgspec.Meta()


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
    validated = kind.validate(raw, facts) if kind.Config is None else _resolve(kind, kind.Config, raw, facts)
    if kind.initial_states is None or facts.initial_state in kind.initial_states:
        return validated
    states = " or ".join([f'"{state}"' for state in kind.initial_states])
    error = ConfigError("initial_state", f"a peer of kind {kind.kind_tag} starts {states}")
    return Validated(validated.config, (error, *validated.errors))


def _resolve(kind: Kind, struct: type[msgspec.Struct], raw: Mapping[str, Any], facts: PeerFacts) -> Validated:
    errors: list[ConfigError] = []
    values, _ = read(_spec(struct), raw, lambda field, rule: errors.append(ConfigError(f"kind_config.{field}", rule)))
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
    wrong = [error.field.partition("[")[0] for error in errors if not error.rule.startswith("unknown field")]
    independent = [error for error in validated.errors if not any(_is_about(error, field) for field in wrong)]
    return Validated(validated.config, (*errors, *independent))


def _is_about(error: ConfigError, field: str) -> bool:
    """Tell whether an error is at a field or inside it, or names the field in its rule, as a rule between two fields does."""
    is_inside = error.field == field or error.field.startswith((f"{field}.", f"{field}["))
    return is_inside or field.rpartition(".")[2] in re.findall(r"\w+", error.rule)


def _valid_part(struct: type[msgspec.Struct], table: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return a table without its wrong values, also those of inner tables. None if a required value is missing then."""
    spec = _spec(struct)
    values, _ = read(spec, table, lambda _field, _rule: None)
    for field in msgspec.structs.fields(struct):
        key = field.encode_name
        inner = next(filter(_is_struct, _alternatives(field.type)), None)
        if inner and type(table.get(key)) is dict and (part := _valid_part(inner, table[key])) is not None:
            values[key] = part
    return values if all(key in values for key in spec.required) else None


def _without_none(value: Any) -> Any:
    """Leave out the optional fields without a value, because TOML has no null."""
    if isinstance(value, dict):
        return {key: _without_none(item) for key, item in value.items() if item is not None}
    return [_without_none(item) for item in value] if isinstance(value, list | tuple) else value


@cache
def _spec(struct: type[msgspec.Struct]) -> Spec:
    # Not `schema.spec_of`: it derives bounds and keys from the names of our fields, and a kind's fields may have any name.
    fields = msgspec.structs.fields(struct)
    return Spec(
        {field.encode_name: Field(field.encode_name, _check(field.type)[1]) for field in fields},
        tuple([field.encode_name for field in fields if field.required]),
    )


def _is_struct(annotation: Any) -> TypeGuard[type[msgspec.Struct]]:
    return isinstance(annotation, type) and issubclass(annotation, msgspec.Struct)


def _alternatives(annotation: Any) -> list[Any]:
    """Return the members of a union without None, or the annotation itself."""
    is_union = get_origin(annotation) in (Union, UnionType)
    return [member for member in get_args(annotation) if member is not NoneType] if is_union else [annotation]


def _check(annotation: Any, meta: msgspec.Meta = _NO_META) -> tuple[type | None, Validator]:
    """Return the Python type that a TOML value of this annotation has, if there is just one, and the check of the value."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        meta = next((extra for extra in arguments[1:] if isinstance(extra, msgspec.Meta)), meta)
        value_type, check = _check(arguments[0], meta)
        return value_type, _with_hint(check, meta.description) if meta.description else check
    if origin in (Union, UnionType):
        return None, _any_of([_check(member) for member in _alternatives(annotation)])
    if annotation is int:
        low, high = -U63_MAX - 1 if meta.ge is None else meta.ge, U63_MAX if meta.le is None else meta.le
        return int, integer(int(low), int(high))
    if annotation in (str, bool):
        return annotation, of_type(annotation)
    if origin is Literal and all(isinstance(option, str) for option in arguments):
        return str, choice(arguments, {})
    if isinstance(annotation, type) and issubclass(annotation, StrEnum):
        return str, choice([member.value for member in annotation], {})
    if origin is list or (origin is tuple and arguments[1:] == (...,)):
        return list, array(_check(arguments[0])[1], may_be_empty=not meta.min_length)
    if origin is dict:
        return dict, _table_of(_check(arguments[1])[1])
    if _is_struct(annotation):
        return dict, lambda value: _table(value) or _errors_in(_spec(annotation), value)
    return None, lambda _: None  # `msgspec.convert` checks the other types


def _any_of(members: Sequence[tuple[type | None, Validator]]) -> Validator:
    """Check a union. The type of the value selects the member."""
    checks = dict(members)
    if len(members) == 1:
        return members[0][1]
    if None in checks or len(checks) < len(members):
        return lambda _: None  # the type does not tell the members apart; `msgspec.convert` does
    expected = " or ".join([type_word(value_type()) for value_type in checks if value_type is not None])

    def check(value: Any) -> Sequence[tuple[str, str]] | None:
        member = checks.get(list if type(value) is tuple else type(value))
        return [("", f"must be {expected}, not {type_word(value)}")] if member is None else member(value)

    return check


def _with_hint(check: Validator, description: str) -> Validator:
    """Add the description of a field to each of its mistakes."""
    return lambda value: [(suffix, f"{rule}; write {description}") for suffix, rule in check(value) or ()] or None


def _table_of(check: Validator) -> Validator:
    """Check a table with any keys."""

    def errors(table: dict[str, Any]) -> list[tuple[str, str]] | None:
        wrong = [(key, error) for key, value in table.items() for error in check(value) or ()]
        return [(f".{key_shown(key)}{suffix}", rule) for key, (suffix, rule) in wrong] or None

    return lambda value: _table(value) or errors(value)


def _errors_in(spec: Spec, table: Mapping[str, Any]) -> list[tuple[str, str]] | None:
    errors: list[tuple[str, str]] = []
    read(spec, table, lambda field, rule: errors.append((f".{field}", rule)))
    return errors or None
