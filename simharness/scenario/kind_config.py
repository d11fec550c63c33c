"""Resolves the `kind_config` of a peer: the validator of scenario files reads the kind's `Config`, then the kind adds its rules."""

from collections.abc import Mapping
from functools import cache
from types import UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin

import msgspec

from simharness.model.host import ConfigError, Kind, PeerFacts, Validated
from simharness.model.units import U63_MAX
from simharness.scenario.error_text import key_shown
from simharness.scenario.schema import Check, Field, Spec, array, choice, integer, of_type, read

_table: Final = of_type(dict)


def resolve_config(kind: Kind, raw: Mapping[str, Any], facts: PeerFacts) -> Validated:
    """Return a `kind_config` with all defaults, or every mistake in it."""
    if kind.Config is None:
        return kind.validate(raw, facts)
    spec = _spec(kind.Config)
    mistakes: list[ConfigError] = []
    values, _ = read(spec, raw, lambda field, rule: mistakes.append(ConfigError(f"kind_config.{field}", rule)))
    if not all(key in values for key in spec.required):
        return Validated({}, tuple(mistakes))
    try:
        config = _without_none(msgspec.to_builtins(msgspec.convert(values, kind.Config)))
    except msgspec.ValidationError as error:  # a constraint that only msgspec checks, such as a pattern
        return Validated({}, (*mistakes, ConfigError("kind_config", str(error))))
    validated = kind.validate(config, facts)
    if not mistakes:
        return validated
    # The kind saw the default in place of a wrong value. What it says about that default would mislead.
    reported = {mistake.field for mistake in mistakes}
    return Validated(config, (*mistakes, *[item for item in validated.complaints if item.field not in reported]))


def undeclared_peers(config: Mapping[str, Any], field: str, facts: PeerFacts) -> list[ConfigError]:
    """Return a mistake for each id in the optional list `field` that is not a peer of the scenario."""
    return [
        ConfigError(f"kind_config.{field}[{index}]", f"{peer!r} is not a declared peer")
        for index, peer in enumerate(config.get(field, ()))
        if peer not in facts.peer_ids
    ]


def _without_none(value: Any) -> Any:
    """Leave out the optional fields without a value, because TOML has no null."""
    if isinstance(value, dict):
        return {key: _without_none(item) for key, item in value.items() if item is not None}
    return [_without_none(item) for item in value] if isinstance(value, list | tuple) else value


@cache
def _spec(config: type[msgspec.Struct]) -> Spec:
    # Not `schema.spec_of`: it derives bounds and keys from the names of our fields, and a kind's fields may have any name.
    fields = msgspec.structs.fields(config)
    return Spec(
        {field.encode_name: Field(field.encode_name, _check(field.type)) for field in fields},
        tuple([field.encode_name for field in fields if field.required]),
    )


def _check(annotation: Any) -> Check:
    origin, arguments = get_origin(annotation), get_args(annotation)
    if annotation is int:
        return _integer(msgspec.Meta())
    if annotation in (str, bool):
        return of_type(annotation)
    if isinstance(annotation, type) and issubclass(annotation, msgspec.Struct):
        return lambda value: _table(value) or _mistakes_in(_spec(annotation), value)
    if origin is Annotated:
        base, meta, *_ = arguments
        return _integer(meta) if base is int and isinstance(meta, msgspec.Meta) else _check(base)
    if origin in (Union, UnionType) and arguments[1:] == (type(None),):
        return _check(arguments[0])
    if origin is Literal and all(isinstance(option, str) for option in arguments):
        return choice(arguments, {})
    if origin is list:
        return array(_check(arguments[0]), may_be_empty=True)
    if origin is dict:
        return _table_of(_check(arguments[1]))
    return lambda _: None  # `msgspec.convert` checks the other types


def _integer(meta: msgspec.Meta) -> Check:
    """Check the bounds `ge` and `le`. Without them, those of a TOML integer hold."""
    return integer(-U63_MAX - 1 if meta.ge is None else int(meta.ge), U63_MAX if meta.le is None else int(meta.le))


def _table_of(check: Check) -> Check:
    """Check a table with any keys."""

    def mistakes(table: dict[str, Any]) -> list[tuple[str, str]] | None:
        wrong = [(key, mistake) for key, value in table.items() for mistake in check(value) or ()]
        return [(f".{key_shown(key)}{suffix}", rule) for key, (suffix, rule) in wrong] or None

    return lambda value: _table(value) or mistakes(value)


def _mistakes_in(spec: Spec, table: Mapping[str, Any]) -> list[tuple[str, str]] | None:
    mistakes: list[tuple[str, str]] = []
    read(spec, table, lambda field, rule: mistakes.append((f".{field}", rule)))
    return mistakes or None
