"""The entries of the collection. Each folder here is a project, and `[tool.collection]` in its `pyproject.toml` describes it."""

import ast
import tomllib
from pathlib import Path
from typing import Final, Literal

import msgspec

from simharness.support.errors import InputError

COLLECTION: Final = Path(__file__).resolve().parent
ROOT: Final = COLLECTION.parents[1]

Status = Literal["new", "known", "unconfirmed", "reproduced", "missed", "documented", "false alarm"]
"""What we know of a finding. docs/systems/real_bugs.md explains each value."""

FoundBy = Literal["search alone", "targeted test", "hand-placed fault", "not recorded"]
"""How we first found a bug. The same page explains each value."""


class Finding(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A failure of a test, or a public bug that a test looks for."""

    name: str
    """Its folder in `findings/`, if it has one."""
    summary: str
    status: Status
    found_by: FoundBy | None = None
    """None only if no bug was found: the status is missed, documented or false alarm."""
    debatable: bool = False
    """The behaviour is confirmed, but the maintainers may not consider it a bug."""
    link: str = ""
    """The public report, or the documentation of the limit."""
    fixed_in: tuple[str, ...] = ()
    """Dependencies with which the tests of the entry pass."""
    symptom: str = ""
    """A regular expression for the report of a search. The marker `public_bug` of `libraries/` reads it."""


class BlindAnalysis(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The figures of a consistency check that was written from an application's user documentation alone."""

    framework: str
    worker: str = ""
    """The background worker that runs in the test, such as Celery."""
    failed_attempts: int
    """Runs that failed before the application started in the simulator."""
    trials_run: int
    trials_listed: int
    bugs: int
    """Alarms that a script confirms as a bug. Several alarms can belong to one finding."""
    harmless: int
    """Alarms about real behaviour that is not worth fixing."""
    noise: int
    """Alarms that the simulator or the checker caused."""
    unconfirmed: int
    """Alarms that look like a bug, but that no script confirms."""

    @property
    def alarms(self) -> int:
        """The number of alarms that the search reported."""
        return self.bugs + self.harmless + self.noise + self.unconfirmed


class Entry(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A version of a system, with its tests and their findings."""

    folder: Path
    name: str
    """The name of the folder, unless that has several entries."""
    system: str
    dependencies: tuple[str, ...]
    """Arguments of `pip install`. The default is the dependencies of the project."""
    python: str = ""
    """The interpreter on `PATH` that the system needs, such as `python3.14`. The default is the running one."""
    servers: tuple[str, ...] = ()
    """The presets whose servers must be installed."""
    tests: tuple[str, ...]
    """Arguments of pytest. The default is each `test_*.py` of the folder."""
    faults_tried: int | None = None
    """Single faults, summed over the tests. None if no search is recorded."""
    faults_listed: int | None = None
    processor_seconds: float | None = None
    blind: BlindAnalysis | None = None
    findings: tuple[Finding, ...] = ()

    def file(self, finding: Finding, name: str) -> Path:
        """Return the path of a file of a finding, such as `scenario.toml`. It need not exist."""
        return self.folder / "findings" / finding.name / name

    def files(self, pattern: str) -> list[Path]:
        """Return the files of the findings whose names match a glob pattern."""
        return [file for finding in self.findings for file in sorted(self.file(finding, "").glob(pattern))]

    def test_sources(self) -> list[str]:
        """Return the source of each file in `tests`."""
        files = dict.fromkeys(test.partition("::")[0] for test in self.tests)
        return [self.folder.joinpath(file).read_text("utf-8") for file in files]

    def count_test_lines(self) -> int:
        """Return the non-blank lines of the test files, including imports, comments and helpers."""
        return sum(bool(line.strip()) for source in self.test_sources() for line in source.splitlines())

    def test_functions(self) -> list[ast.FunctionDef | ast.AsyncFunctionDef]:
        """Return the test functions of the files in `tests`. A property is a class, and is not among them."""
        return [
            node
            for source in self.test_sources()
            for node in ast.walk(ast.parse(source))
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_")
        ]


def count_lines(function: ast.FunctionDef | ast.AsyncFunctionDef) -> int:
    """Return the lines from `def` to the end, with the docstring and empty lines."""
    return function.end_lineno - function.lineno + 1


def read_folder(folder: Path) -> dict[str, Entry]:
    """Return the entries of a folder by name. It has one `[tool.collection]`, or several `[[tool.collection]]`.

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
        tables = tables if isinstance(tables, list) else [tables]
        entries = [msgspec.convert(defaults | table | {"folder": folder}, Entry) for table in tables]
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        raise InputError(file=str(file), field="tool.collection", rule=str(error)) from None
    return _by_name(entries)


def read_entries(collection: Path = COLLECTION) -> dict[str, Entry]:
    """Return the entries of all folders by name. It raises what `read_folder` raises."""
    files = sorted(collection.glob("*/pyproject.toml"))
    return _by_name([entry for file in files for entry in read_folder(file.parent).values()])


def _by_name(entries: list[Entry]) -> dict[str, Entry]:
    named: dict[str, Entry] = {}
    for entry in entries:
        if named.setdefault(entry.name, entry) is not entry:
            file, rule = entry.folder / "pyproject.toml", f"another entry has the name {entry.name}"
            raise InputError(file=str(file), field="tool.collection.name", rule=rule)
    return named
