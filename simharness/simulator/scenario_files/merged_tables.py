"""The merged tables of an `extends` chain. Stores the file of each value, and collects mistakes.

Merge (§8.4): tables merge key by key, the child's leaf wins; lists append, base first. Errors name a list entry by its index in its
own file.
"""

from bisect import bisect_right
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from simharness.simulator.scenario_files.error_text import key_shown, suggestion, type_word, unknown
from simharness.simulator.scenario_files.schema import Complain
from simharness.simulator.scenario_files.source_files import SourceFile
from simharness.support.errors import Problem, ScenarioError
from simharness.support.safe_repr import printable

ARRAYS: Final = ("peers", "relays", "meshes", "links", "mutations", "snapshots", "assertions")
TABLES: Final = ("default_tick", "default_link", "shrink", "test", "base")
SCALARS: Final = ("name", "seed", "duration_ns", "early_terminate_on_all_assertions_resolved")
_MAX_PROBLEMS: Final = 1_000
"""The most mistakes that are reported. The text of one may be much longer than the mistake."""
_KNOWN: Final = SCALARS + TABLES + ARRAYS


class Document:
    """The merged scenario, still untyped, and every `Problem` found in it so far."""

    def __init__(self, entry: str, kind_tables: Sequence[str] = ()) -> None:
        self.entry = entry
        self.kind_tables = tuple(kind_tables)
        self._known = (*_KNOWN, *self.kind_tables)
        self.values: dict[str, Any] = {}
        self.problems: dict[Problem, None] = {}
        self.doubtful: dict[str, bool] = {}
        """Top-level keys with a reported mistake. Errors that only follow from it are not reported."""
        self._leaf_file: dict[str, str] = {}
        self._spans: dict[str, list[tuple[int, str]]] = {}

    # --- merging ---------------------------------------------------------------------------------------------------

    def add_file(self, file: SourceFile) -> None:
        """Merge one file over the earlier ones. Call it for the base first, and for the child last."""
        accepted: dict[str, Any] = {}
        for key, value in file.table.items():
            if key not in self._known:
                self._unknown_key(file, key)
            elif rule := self._wrong_shape(key, value):
                self.complain(file.name, key, rule)
                self.doubtful[key] = True
            elif key != "base":
                accepted[key] = value
        self._merge(self.values, accepted, "", file.name)

    def _unknown_key(self, file: SourceFile, key: str) -> None:
        self.complain(file.name, key_shown(key), unknown("field", key, self._known))
        if (intended := suggestion(key, self._known)) is not None:
            self.doubtful[intended] = True

    def _wrong_shape(self, key: str, value: Any) -> str | None:
        if key in ARRAYS:
            return None if isinstance(value, list) else f"must be an array of tables, not {type_word(value)}"
        if key in TABLES or key in self.kind_tables:
            return None if isinstance(value, dict) else f"must be a table, not {type_word(value)}"
        return None

    def _merge(self, merged: dict[str, Any], table: dict[str, Any], path: str, file: str) -> None:
        for key, value in table.items():
            name = f"{path}{key}"
            old = merged.get(key)
            if old is not None and _shape(old) != _shape(value):
                old_file = self._leaf_file.get(name, "its base")
                self.complain(file, name, f"is {type_word(value)} here and {type_word(old)} in {old_file}")
            elif isinstance(value, dict):
                self._leaf_file.setdefault(name, file)
                self._merge(merged.setdefault(key, {}), value, f"{name}.", file)
            elif isinstance(value, list):
                entries = merged.setdefault(key, [])
                self._spans.setdefault(name, []).append((len(entries), file))
                entries.extend(value)
            else:
                self._leaf_file[name] = file
                merged[key] = value

    def override(self, key: str, value: Any, origin: str) -> None:
        """Replace a top-level scalar with a value from the caller, such as a command-line option."""
        self.values[key] = value
        self._leaf_file[key] = origin

    # --- looking up ------------------------------------------------------------------------------------------------

    def entries(self, key: str) -> list[Any]:
        """Return the merged entries of a top-level array."""
        entries: list[Any] = self.values.get(key, [])
        return entries

    def locate(self, key: str, index: int) -> tuple[str, str]:
        """Return the file of a merged list entry and its name there, such as `links[2]`."""
        spans = self._spans[key]
        start, file = spans[bisect_right(spans, index, key=lambda span: span[0]) - 1]
        return file, f"{key}[{index - start}]"

    def describe_entry(self, key: str, index: int, reader: tuple[str, int]) -> str:
        """Return the name of an entry for a message about another entry, with its file if the files differ."""
        file, name = self.locate(key, index)
        return name if file == self.locate(*reader)[0] else f"{name} of {file}"

    # --- reporting -------------------------------------------------------------------------------------------------

    def complain(self, file: str, field: str, rule: str) -> None:
        """Report a mistake at a given file and field."""
        self._add(Problem(file, field, printable(rule)))

    def _add(self, problem: Problem) -> None:
        """Store a mistake, once.

        Raises:
            ScenarioError: If there are too many.
        """
        self.problems[problem] = None
        if len(self.problems) > _MAX_PROBLEMS:
            rest = Problem(self.entry, "(root)", f"more than {_MAX_PROBLEMS} mistakes; these are the first")
            raise ScenarioError([rest, *self.problems])

    def at_leaf(self, field: str, rule: str) -> None:
        """Report a mistake in a top-level scalar or a leaf of a table; a missing one is reported for the main file."""
        self.complain(self._leaf_file.get(field, self.entry), field, rule)

    def at_table(self, field: str, rule: str) -> None:
        """Report a mistake in the table of a host kind, once, even if several peers use the table."""
        path, bracket, rest = field.partition("[")
        spans = self._spans.get(path)
        if spans and bracket and rest.partition("]")[0].isdecimal():
            number, _, rest = rest.partition("]")
            file, name = self.locate(path, int(number))
            problem = Problem(file, name + rest, printable(rule))
        else:
            origin = (
                spans[-1][1]
                if spans
                else self._leaf_file.get(path, self._leaf_file.get(path.partition(".")[0], self.entry))
            )
            problem = Problem(origin, field, printable(rule))
        self._add(problem)

    def at_entry(self, key: str, index: int, field: str, rule: str) -> None:
        """Report a mistake in a list entry; `field` may be empty for the entry itself."""
        file, name = self.locate(key, index)
        self.complain(file, f"{name}.{field}" if field else name, rule)

    def entry_complaints(self, key: str, index: int) -> Complain:
        """Return `at_entry` for one entry."""
        return partial(self.at_entry, key, index)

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
    return "table" if isinstance(value, dict) else "array" if isinstance(value, list) else "scalar"
