"""Let host kinds validate their peers, first one at a time and then as a group.

A host kind can name a top-level table (`Kind.table`), such as `[program]`, whose values are defaults
for the `kind_config` of its peers. Peers that share such a table form a *group*. A kind without a
table has a group of its own. `Kind.validate_group` checks the rules that span a group's peers.

Kinds may be third-party code, so their exceptions are reported as mistakes instead of propagating.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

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

_TOML_SCALARS: Final = (str, int, bool)
_CONFIG_PREFIX: Final = "kind_config."
_PATH_SEPARATOR: Final = r"[.\[]"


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
        return _failed_validation(f"cannot be checked: {kind.kind_tag}'s validate raised {describe_exception(error)}")
    if not (isinstance(answer, tuple) and len(answer) == len(Validated._fields) and isinstance(answer[0], dict)):
        return _failed_validation(
            f"cannot be checked: {kind.kind_tag}'s validate returned {shown(answer)}, not Validated(table, errors)"
        )
    validated = Validated(*answer)
    invalid = None if validated.errors else _describe_non_toml(validated.config)
    if invalid is not None:
        return _failed_validation(
            f"cannot be saved: {kind.kind_tag}'s validate added {invalid}, which a scenario file cannot hold"
        )
    return validated


def _describe_non_toml(value: Any) -> str | None:
    """Return the part of a resolved `kind_config` that TOML cannot express, or None."""
    if type(value) in _TOML_SCALARS:
        return None
    if isinstance(value, dict) and all(type(key) is str for key in value):
        value = list(value.values())
    if not isinstance(value, list | tuple):
        return shown(value)
    for item in value:
        invalid = _describe_non_toml(item)
        if invalid is not None:
            return invalid
    return None


def _failed_validation(rule: str) -> Validated:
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


def merge_config(table: Mapping[str, Any], own_config: Mapping[str, Any]) -> dict[str, Any]:
    """Merge a table under a peer's own `kind_config`: the peer's own values win, including lists."""
    merged = {**table, **own_config}
    for key in table:
        if isinstance(table[key], dict) and isinstance(merged[key], dict):
            merged[key] = merge_config(table[key], merged[key])
    return merged


class _PeerSource(NamedTuple):
    """What is needed to trace a mistake in a peer's settings back to its place in the file."""

    kind: Kind
    own_config: Mapping[str, Any]
    """The peer's `kind_config` as written, without the shared table."""
    complain: Complain


class Groups:
    """Collects the peers of a scenario by group.

    For each peer, `build.py` validates the result of `config`, calls `add`, and passes any mistakes
    to `complain`. If all peers are valid, it then calls `check`.
    """

    def __init__(self, document: Document) -> None:
        self._document = document
        self._members: dict[str, list[tuple[Kind, PeerDecl]]] = {}
        """The peers of each group."""
        self._sources: dict[str, _PeerSource] = {}
        """Keyed by peer id."""

    def readable(self, kind: Kind) -> bool:
        """Return False if the kind's shared table is misspelt or is not a table."""
        return table_of(kind) not in self._document.rejected_keys

    def config(self, kind: Kind, own_config: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the configuration of a peer: its own `kind_config`, merged over its kind's table."""
        table = table_of(kind)
        shared = {} if table is None else self._document.values.get(table, {})
        return merge_config(shared, own_config)

    def add(self, peer: PeerDecl, kind: Kind, own_config: Mapping[str, Any], complain: Complain) -> None:
        """Add a peer that its kind has validated, with its own raw `kind_config`."""
        table = table_of(kind)
        group = f"kind {peer.kind}" if table is None else f"table {table}"
        self._members.setdefault(group, []).append((kind, peer))
        self._sources[peer.id] = _PeerSource(kind, own_config, complain)

    def complain(self, peer_id: str, field: str, rule: str) -> None:
        """Report a mistake where it was made: in the peer's entry, or in the kind's table if the value comes from there."""
        source = self._sources[peer_id]
        field = first_line(field)
        rule = first_line(rule)
        table = table_of(source.kind)
        path = field.removeprefix(_CONFIG_PREFIX)
        is_inherited = field.startswith(_CONFIG_PREFIX) and not _sets_path(source.own_config, path)
        if is_inherited and table in self._document.values:
            self._document.report_kind_table(f"{table}.{path}", rule)
        else:
            source.complain(field, rule)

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


def _sets_path(own_config: Mapping[str, Any], path: str) -> bool:
    """Tell whether a peer's own config sets a path such as `data.rows[2]`. A list counts as set in full."""
    value: Any = own_config
    for part in re.split(_PATH_SEPARATOR, path):
        if not isinstance(value, dict):
            return True
        if part not in value:
            return False
        value = value[part]
    return True
