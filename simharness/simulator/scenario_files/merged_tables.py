"""Merge a scenario file with the base files that it extends, and collect the mistakes found in the result.

Tables merge key by key, a child's scalar replaces its base's, and lists are concatenated with the
base's entries first (§8.4). The `Document` remembers where each value came from, so that an error
names the right file, and gives a list entry the index that it has in that file.
"""

from bisect import bisect_right
from collections.abc import Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from simharness.simulator.scenario_files.error_text import key_shown, suggestion, type_word, unknown
from simharness.simulator.scenario_files.schema import Complain
from simharness.simulator.scenario_files.source_files import SourceFile
from simharness.support.errors import Problem, ScenarioError
from simharness.support.safe_repr import printable

ARRAYS: Final = ("peers", "relays", "meshes", "links", "mutations", "snapshots", "assertions")
TABLES: Final = ("default_tick", "default_link", "shrink", "test", "base")
SCALARS: Final = ("name", "seed", "duration_ns", "early_terminate_on_all_assertions_resolved")
_MAX_PROBLEMS: Final = 1_000
"""Stop after this many mistakes, because the messages can be far larger than the file that causes them."""
_KNOWN: Final = SCALARS + TABLES + ARRAYS


class _Span(NamedTuple):
    """The part of a merged list that one file contributed. It ends where the next span starts."""

    start: int
    file: str


class Document:
    """The merged scenario, still untyped, and every `Problem` found in it so far.

    `merge` fills it through `add_file`. Validators then read `values` and call the `report_*` methods.
    Finally, `refuse_if_wrong` raises all the problems together.
    """

    def __init__(self, main_file: str, kind_tables: Sequence[str] = ()) -> None:
        self._main_file = main_file
        self.kind_tables = tuple(kind_tables)
        """Extra top-level tables, such as `[program]`, with settings for all peers of a host kind."""
        self._known_keys = (*_KNOWN, *self.kind_tables)
        self.values: dict[str, Any] = {}
        self.problems: dict[Problem, None] = {}
        """An ordered set, so that each problem is reported once."""
        self.rejected_keys: set[str] = set()
        """Top-level keys that were misspelt or had the wrong type. Validators suppress follow-up errors for them."""
        self._file_by_path: dict[str, str] = {}
        """By dotted path, the file that last set a scalar or first declared a table."""
        self._spans: dict[str, list[_Span]] = {}
        """By dotted path, the spans of each list in ascending order."""

    # --- merging ---------------------------------------------------------------------------------------------------

    def add_file(self, file: SourceFile) -> None:
        """Merge one file over the earlier ones. Call it for the base first, and for the child last."""
        accepted: dict[str, Any] = {}
        for key, value in file.table.items():
            if key not in self._known_keys:
                self._report_unknown_key(file, key)
            elif rule := self._shape_error(key, value):
                self.complain(file.name, key, rule)
                self.rejected_keys.add(key)
            elif key != "base":
                accepted[key] = value
        self._merge(self.values, accepted, "", file.name)

    def _report_unknown_key(self, file: SourceFile, key: str) -> None:
        self.complain(file.name, key_shown(key), unknown("field", key, self._known_keys))
        if (intended := suggestion(key, self._known_keys)) is not None:
            self.rejected_keys.add(intended)

    def _shape_error(self, key: str, value: Any) -> str | None:
        if key in ARRAYS and not isinstance(value, list):
            return f"must be an array of tables, not {type_word(value)}"
        if (key in TABLES or key in self.kind_tables) and not isinstance(value, dict):
            return f"must be a table, not {type_word(value)}"
        return None

    def _merge(self, merged: dict[str, Any], table: dict[str, Any], path: str, file: str) -> None:
        for key, value in table.items():
            name = f"{path}{key}"
            old = merged.get(key)
            if old is not None and _shape(old) != _shape(value):
                old_file = self._file_by_path.get(name, "its base")
                self.complain(file, name, f"is {type_word(value)} here and {type_word(old)} in {old_file}")
            elif isinstance(value, dict):
                self._file_by_path.setdefault(name, file)
                self._merge(merged.setdefault(key, {}), value, f"{name}.", file)
            elif isinstance(value, list):
                entries = merged.setdefault(key, [])
                self._spans.setdefault(name, []).append(_Span(len(entries), file))
                entries.extend(value)
            else:
                self._file_by_path[name] = file
                merged[key] = value

    def override(self, key: str, value: Any, origin: str) -> None:
        """Replace a top-level scalar with a value from the caller, such as a command-line option."""
        self.values[key] = value
        self._file_by_path[key] = origin

    # --- looking up ------------------------------------------------------------------------------------------------

    def entries(self, key: str) -> list[Any]:
        """Return the merged entries of a top-level array."""
        entries: list[Any] = self.values.get(key, [])
        return entries

    def locate(self, key: str, index: int) -> tuple[str, str]:
        """Return the file of a merged list entry and its name there, such as `links[2]`."""
        spans = self._spans[key]
        start, file = spans[bisect_right(spans, index, key=lambda span: span.start) - 1]
        return file, f"{key}[{index - start}]"

    def describe_entry(self, key: str, index: int, reported_at: tuple[str, int]) -> str:
        """Name an entry in a message about the entry `reported_at`, adding its file if the files differ."""
        file, name = self.locate(key, index)
        reported_file, _ = self.locate(*reported_at)
        return name if file == reported_file else f"{name} of {file}"

    # --- reporting -------------------------------------------------------------------------------------------------

    def complain(self, file: str, field: str, rule: str) -> None:
        """Report a mistake at a given file and field. Duplicates are dropped.

        Raises:
            ScenarioError: If there are too many.
        """
        self.problems[Problem(file, field, printable(rule))] = None
        if len(self.problems) > _MAX_PROBLEMS:
            rest = Problem(self._main_file, "(root)", f"more than {_MAX_PROBLEMS} mistakes; these are the first")
            raise ScenarioError([rest, *self.problems])

    def report_field(self, field: str, rule: str) -> None:
        """Report a mistake in a top-level scalar or a leaf of a table; a missing one is reported for the main file."""
        self.complain(self._file_by_path.get(field, self._main_file), field, rule)

    def report_kind_table(self, field: str, rule: str) -> None:
        """Report a mistake in the table of a host kind, once, even if several peers use the table."""
        # For example, `data.rows[2].size` has the path `data.rows`, the index 2 and the suffix `.size`.
        path, _, after_bracket = field.partition("[")
        index, _, suffix = after_bracket.partition("]")
        spans = self._spans.get(path)
        if spans and index.isdecimal():
            file, name = self.locate(path, int(index))
            field = name + suffix
        elif spans:
            file = spans[-1].file
        elif path in self._file_by_path:
            file = self._file_by_path[path]
        else:
            table, _, _ = path.partition(".")
            file = self._file_by_path.get(table, self._main_file)
        self.complain(file, field, rule)

    def report_entry(self, key: str, index: int, field: str, rule: str) -> None:
        """Report a mistake in a list entry; `field` may be empty for the entry itself."""
        file, name = self.locate(key, index)
        self.complain(file, f"{name}.{field}" if field else name, rule)

    def entry_complaints(self, key: str, index: int) -> Complain:
        """Return a callback that reports mistakes in one list entry."""
        return partial(self.report_entry, key, index)

    def refuse_if_wrong(self) -> None:
        """Raise all reported mistakes.

        Raises:
            ScenarioError: If there are any.
        """
        if self.problems:
            raise ScenarioError(self.problems)


def merge(chain: Sequence[SourceFile], kind_tables: Sequence[str] = ()) -> Document:
    """Merge a chain of files, which starts with the child. `kind_tables` are the top-level tables that its host kinds read."""
    document = Document(chain[0].name, kind_tables)
    for file in reversed(chain):
        document.add_file(file)
    return document


def _shape(value: Any) -> str:
    if isinstance(value, dict):
        return "table"
    if isinstance(value, list):
        return "array"
    return "scalar"
