"""Read the catalogue of the third-party systems that are tested in this directory (the *collection*).

Each subfolder is a project whose `pyproject.toml` has one or more `[tool.collection]` tables. A table
becomes an `Entry`: one version of a system, with its tests and their findings. The command
`python -m properties.real` runs the entries, and `tables.py` summarises them for the documentation.
"""

import ast
import tomllib
from pathlib import Path
from typing import Final, Literal

import msgspec

from simharness.support.errors import InputError

COLLECTION: Final = Path(__file__).resolve().parent
ROOT: Final = COLLECTION.parents[1]

Status = Literal["new", "known", "unconfirmed", "reproduced", "missed", "documented"]
"""What we know of a finding. docs/systems/real_bugs.md explains each value."""

FoundBy = Literal["search alone", "targeted test", "hand-placed fault", "not recorded"]
"""How we first found a bug. The same page explains each value."""


class Finding(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A failure of a test, or a public bug that a test looks for."""

    name: str
    """Also the name of the finding's folder under `findings/`, if it has files."""
    summary: str
    status: Status
    found_by: FoundBy | None = None
    """None only if no bug was found: the status is missed or documented."""
    debatable: bool = False
    """The behaviour is confirmed, but the maintainers may not consider it a bug."""
    link: str = ""
    """The public report, or the documentation of the limit."""
    fixed_in: tuple[str, ...] = ()
    """Dependencies with which the tests of the entry pass."""
    symptom: str = ""
    """A regular expression that the failure report must match. The `public_bug` marker in `libraries/` uses it."""


class Entry(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A version of a system, with its tests and their findings."""

    folder: Path
    name: str
    """Unique in the collection. The default is the folder's name."""
    system: str
    dependencies: tuple[str, ...]
    """Arguments of `pip install`. The default is the dependencies of the project."""
    python: str = ""
    """The interpreter on `PATH` that the system needs, such as `python3.14`. The default is the running one."""
    servers: tuple[str, ...] = ()
    """The presets whose servers must be installed."""
    conda: tuple[str, ...] = ()
    """Packages of conda-forge, whose programs come first on `PATH`."""
    tests: tuple[str, ...]
    """Arguments of pytest. The default is each `test_*.py` of the folder."""
    all_faults: bool = True
    """A search tries each single fault. Under a workload, a cluster has too many for that."""
    blind: bool = False
    """The test is a consistency check that was written from the application's user documentation alone."""
    findings: tuple[Finding, ...] = ()

    def file(self, finding: Finding, name: str) -> Path:
        """Return the path of a file of a finding, such as `scenario.toml`. It need not exist."""
        return self.folder / "findings" / finding.name / name

    def files(self, pattern: str) -> list[Path]:
        """Return the files of the findings whose names match a glob pattern."""
        return [file for finding in self.findings for file in sorted(self.file(finding, "").glob(pattern))]

    def tests_with_accepted_file(self) -> list[str]:
        """Return the items of `tests` whose module has a file of accepted findings beside it."""
        return [
            test
            for test in self.tests
            if self.folder.joinpath(test.partition("::")[0]).with_suffix(".accepted.toml").exists()
        ]

    def test_sources(self) -> list[str]:
        """Return the source of each file in `tests`."""
        files = dict.fromkeys(test.partition("::")[0] for test in self.tests)
        return [self.folder.joinpath(file).read_text("utf-8") for file in files]

    def test_functions(self) -> list[ast.FunctionDef | ast.AsyncFunctionDef]:
        """Return the test functions in the test files. Properties are classes, so they are not included."""
        return [
            node
            for source in self.test_sources()
            for node in ast.walk(ast.parse(source))
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_")
        ]


def read_folder(folder: Path) -> dict[str, Entry]:
    """Return a folder's entries by name, from one `[tool.collection]` table or several `[[tool.collection]]` tables.

    Raises:
        InputError: If the table is missing, or has a wrong value or an unknown key.
    """
    file = folder / "pyproject.toml"
    try:
        settings = tomllib.loads(file.read_text("utf-8"))
        tables = settings.get("tool", {}).get("collection", {})
        defaults = {
            "name": folder.name,
            "dependencies": settings.get("project", {}).get("dependencies", []),
            "tests": sorted(test.name for test in folder.glob("test_*.py")),
        }
        if not isinstance(tables, list):
            tables = [tables]
        entries = [msgspec.convert(defaults | table | {"folder": folder}, Entry) for table in tables]
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        raise InputError(file=str(file), field="tool.collection", rule=str(error)) from None
    return _index_by_name(entries)


def read_entries(collection: Path = COLLECTION) -> dict[str, Entry]:
    """Return the entries of all folders by name. An invalid or duplicate entry raises `InputError`."""
    files = sorted(collection.glob("*/pyproject.toml"))
    return _index_by_name([entry for file in files for entry in read_folder(file.parent).values()])


def _index_by_name(entries: list[Entry]) -> dict[str, Entry]:
    entries_by_name: dict[str, Entry] = {}
    for entry in entries:
        if entry.name in entries_by_name:
            raise InputError(
                file=str(entry.folder / "pyproject.toml"),
                field="tool.collection.name",
                rule=f"another entry has the name {entry.name}",
            )
        entries_by_name[entry.name] = entry
    return entries_by_name
