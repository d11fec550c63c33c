"""Runs the seeds of a sweep on several processes and returns their rows in the order of seeds."""

from collections.abc import Generator
from functools import lru_cache, partial
from pathlib import Path
from typing import Final, NamedTuple

from simharness.core.errors import InputError
from simharness.core.safe_repr import printable
from simharness.properties import session_options
from simharness.properties.registry import PROPERTIES, property_named
from simharness.properties.seeded_examples import SEPARATOR, DrawnExample, examples_of, examples_of_machine
from simharness.properties.session_options import KINDS, Options
from simharness.scenario.loader import load
from simharness.scenario.swim_options import SwimOptions
from simharness.sweep import resumable
from simharness.sweep.row_file import RowFile
from simharness.sweep.seed_run import FileSource, Row, Source, row_of

_EXAMPLES_TO_SEARCH: Final = 20
"""The SWIM options are refused if none of so many examples has a SWIM peer."""


class Task(NamedTuple):
    """The task of each process: the target from the command line, and the SWIM options."""

    target: str
    profile: str | None
    defects: tuple[str, ...]

    @property
    def name(self) -> str:
        """The name of the target in rows."""
        return printable(self.target)

    def check(self) -> None:
        """Read the target.

        Raises:
            RefusedError: If it is neither a space nor a valid scenario file, or if an option is unknown or has no effect.
        """
        self.options.check(KINDS)
        _source.cache_clear()  # the file may have changed since an earlier sweep in this process
        source = self.source()
        self.options.refuse_if_unused(source.example(seed).scenario for seed in range(_EXAMPLES_TO_SEARCH))

    def source(self) -> Source:
        """Return the source of the scenarios. Each process reads it once."""
        return _source(self)

    def example_of(self, row: Row) -> DrawnExample:
        """Draw the example of a row again."""
        return self.source().example(row["seed"])

    @property
    def options(self) -> SwimOptions:
        """The SWIM options."""
        return SwimOptions(self.profile, self.defects)


@lru_cache(maxsize=1)
def _source(task: Task) -> Source:
    session_options.start(session_options.Session(Options(swim_profile=task.profile, swim_defects=task.defects)))
    if task.target in PROPERTIES:
        return examples_of_machine(task.target, property_named(task.target))
    if SEPARATOR in task.target:
        return examples_of(task.target)
    if task.target.endswith(".py") or not (Path(task.target).exists() or task.target.endswith(".toml")):
        rule = (
            f"{task.target!r} is neither a scenario file, a space nor a property. "
            f"Name yours as in tests/test_x.py::TestX; the library has {', '.join(PROPERTIES)}"
        )
        raise InputError(file="(command line)", field="SPACE", rule=rule)
    loaded = load(task.target, KINDS, reconfigure=task.options.reconfigure)
    return FileSource(name=task.name, base=loaded.scenario)


def rows(
    task: Task, first: int, last: int, jobs: int, file: RowFile | None = None, dask: str | None = None
) -> Generator[Row]:
    """Yield the rows of the seeds `first` to `last` (excluded), in that order, on `jobs` processes or on a Dask cluster."""
    shared = {"space": task.source().name}
    return resumable.rows_of_seeds(
        first,
        last,
        partial(_row, task),
        jobs,
        shared=shared,
        file=file,
        start=task.source,
        dask=dask,
    )


def _row(task: Task, seed: int) -> Row:
    return row_of(task.source(), seed, KINDS)
