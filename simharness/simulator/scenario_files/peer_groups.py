"""Peers of one system: the table that they share, and the rules across them (`Kind.table`, `Kind.validate_group`)."""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from simharness.simulator.hosts.kind import ConfigError, Kind, KindRegistry, PeerFacts, Validated
from simharness.simulator.scenario.scenario import PeerDecl
from simharness.simulator.scenario_files.error_text import first_line
from simharness.simulator.scenario_files.kind_config import resolve_config
from simharness.simulator.scenario_files.merged_tables import ARRAYS, SCALARS, TABLES, Document
from simharness.simulator.scenario_files.schema import Complain
from simharness.simulator.scenario_files.source_files import SourceFile
from simharness.support.errors import InputError
from simharness.support.interrupts import is_interrupt
from simharness.support.safe_repr import describe_exception, shown

_LEAVES: Final = (str, int, bool)
_OWN: Final = "kind_config."
_SEPARATOR: Final = r"[.\[]"


def table_of(kind: Kind) -> str | None:
    """Return the name of the top-level table that a kind reads, or None."""
    name = kind.table
    if name in (*ARRAYS, *SCALARS, *TABLES):
        rule = f"{name} is a reserved scenario key; rename the host kind's table"
        raise InputError(file=f"host kind {kind.kind_tag}", field="table", rule=rule)
    return name


def find_kind(kinds: KindRegistry, name: str) -> Kind | InputError | None:
    """Return the kind of that name, None if there is none, or the error if its code cannot be loaded."""
    try:
        return kinds.get(name)
    except InputError as error:
        return error


def validate_peer(kind: Kind, config: Mapping[str, Any], facts: PeerFacts) -> Validated:
    """Return the kind's validation of a peer's configuration. An exception in its code becomes a reported mistake."""
    try:
        answer: object = resolve_config(kind, config, facts)
    except BaseException as error:  # `sys.exit()` included: kinds are third-party code
        if is_interrupt(error):
            raise
        return _failed(f"cannot be checked: {kind.kind_tag}'s validate raised {describe_exception(error)}")
    if not (isinstance(answer, tuple) and len(answer) == len(Validated._fields) and isinstance(answer[0], dict)):
        return _failed(
            f"cannot be checked: {kind.kind_tag}'s validate returned {shown(answer)}, not Validated(table, errors)"
        )
    invalid = None if answer[1] else _not_toml(answer[0])
    if invalid is not None:
        return _failed(
            f"cannot be saved: {kind.kind_tag}'s validate added {invalid}, which a scenario file cannot hold"
        )
    return Validated(*answer)


def _not_toml(value: Any) -> str | None:
    """Return the part of a resolved `kind_config` that TOML cannot express, or None."""
    if type(value) in _LEAVES:
        return None
    if isinstance(value, dict) and all(type(key) is str for key in value):
        return next((invalid for item in value.values() if (invalid := _not_toml(item)) is not None), None)
    if isinstance(value, list | tuple):
        return next((invalid for item in value if (invalid := _not_toml(item)) is not None), None)
    return shown(value)


def _failed(rule: str) -> Validated:
    return Validated({}, (ConfigError("kind_config", rule),))


def tables_in(chain: Sequence[SourceFile], kinds: KindRegistry) -> tuple[str, ...]:
    """Return the sorted names of the tables that the kinds of the chain's peers read. Other kinds are not loaded."""
    names: dict[str, None] = {}
    for file in chain:
        entries = file.table.get("peers")
        for entry in entries if isinstance(entries, list) else ():
            if isinstance(entry, dict) and isinstance(entry.get("kind"), str):
                names[entry["kind"]] = None
    results = [find_kind(kinds, name) for name in names]
    known = [kind for kind in results if kind is not None and not isinstance(kind, InputError)]
    return tuple(sorted({table for kind in known if (table := table_of(kind)) is not None}))


def merge_config(table: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """Merge a table under a peer's own `kind_config`: the peer's own values win, including lists."""
    merged = {**table, **own}
    for key in table:
        if isinstance(table[key], dict) and isinstance(merged[key], dict):
            merged[key] = merge_config(table[key], merged[key])
    return merged


class Groups:
    """Collects the peers of a scenario by group."""

    def __init__(self, document: Document) -> None:
        self._document = document
        self._members: dict[str, list[tuple[Kind, PeerDecl]]] = {}
        self._sources: dict[str, tuple[Kind, Mapping[str, Any], Complain]] = {}

    def readable(self, kind: Kind) -> bool:
        """Tell whether the value under the kind's table name is a table, if the kind has one."""
        return table_of(kind) not in self._document.doubtful

    def config(self, kind: Kind, own: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the configuration of a peer: its own `kind_config`, merged over its kind's table."""
        return merge_config(self._document.values.get(table_of(kind) or "", {}), own)

    def add(self, peer: PeerDecl, kind: Kind, own: Mapping[str, Any], complain: Complain) -> None:
        """Add a peer that its kind has validated, with its own raw `kind_config`."""
        table = table_of(kind)
        self._members.setdefault(f"kind {peer.kind}" if table is None else f"table {table}", []).append((kind, peer))
        self._sources[peer.id] = kind, own, complain

    def complain(self, peer_id: str, field: str, rule: str) -> None:
        """Report a mistake where it was made: in the peer's entry, or in the kind's table if the value comes from there."""
        kind, own, complain = self._sources[peer_id]
        field, rule, table = first_line(field), first_line(rule), table_of(kind)
        if table in self._document.values and field.startswith(_OWN) and not _contains(own, field.removeprefix(_OWN)):
            self._document.at_table(f"{table}.{field.removeprefix(_OWN)}", rule)
        else:
            complain(field, rule)

    def check(self) -> None:
        """Let the kinds check their rules across peers."""
        disturbed = bool(self._document.entries("mutations"))
        for members in self._members.values():
            for peer_id, error in _validate_group(members, disturbed=disturbed):
                self.complain(peer_id, *error)


def _validate_group(members: Sequence[tuple[Kind, PeerDecl]], *, disturbed: bool) -> list[tuple[str, ConfigError]]:
    kind, first = members[0]
    try:
        errors = kind.validate_group(tuple(peer for _, peer in members), disturbed=disturbed)
        return [(peer_id, ConfigError(*error)) for peer_id, error in errors]
    except BaseException as error:  # as in `validate_peer`
        if is_interrupt(error):
            raise
        rule = f"cannot be checked: {kind.kind_tag}'s validate_group failed: {describe_exception(error)}"
        return [(first.id, ConfigError("kind_config", rule))]


def _contains(own: Mapping[str, Any], path: str) -> bool:
    """Tell whether a `kind_config` itself contains a path such as `data.rows[2]`, or the list of that path."""
    value: Any = own
    for part in re.split(_SEPARATOR, path):
        if not isinstance(value, dict):
            return True
        if part not in value:
            return False
        value = value[part]
    return True
