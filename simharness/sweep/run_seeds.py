"""Runs the seeds of a sweep on several processes and returns their rows in the order of seeds."""

from collections.abc import Generator
from functools import lru_cache, partial
from pathlib import Path
from typing import Final, NamedTuple

from simharness import registry
from simharness.model.errors import UsageError
from simharness.model.safe_repr import printable
from simharness.overrides import Overrides
from simharness.properties import session_options
from simharness.properties.machine import property_named
from simharness.properties.seeded_examples import SEPARATOR, DrawnExample, examples_of, examples_of_machine
from simharness.properties.session_options import Options
from simharness.registry import KINDS
from simharness.scenario.loader import load
from simharness.sweep import resumable
from simharness.sweep.pytest_setup import import_conftests
from simharness.sweep.row_file import RowFile
from simharness.sweep.seed_run import FileSource, Row, Source, row_of

_EXAMPLES_TO_SEARCH: Final = 20
"""A bug or an option is refused if it applies to no peer of so many examples."""


class Task(NamedTuple):
    """The task of each process: the target from the command line, and the bugs and options."""

    target: str
    bugs: tuple[str, ...] = ()
    options: tuple[str, ...] = ()

    @property
    def overrides(self) -> Overrides:
        """The bugs and options, looked up."""
        return Overrides.parse(self.bugs, self.options)

    @property
    def is_registered(self) -> bool:
        """Whether the target is the name of a system's property."""
        return registry.system_with("properties", self.target) is not None

    @property
    def name(self) -> str:
        """The name of the target in rows."""
        return printable(self.target)

    def check(self) -> None:
        """Read the target.

        Raises:
            RefusedError: If it is neither a space nor a valid scenario file, or if an option has no effect.
        """
        _source.cache_clear()  # the file may have changed since an earlier sweep in this process
        source = self.source()
        self.overrides.refuse_if_unused(source.example(seed).scenario for seed in range(_EXAMPLES_TO_SEARCH))

    def source(self) -> Source:
        """Return the source of the scenarios. Each process reads it once."""
        return _source(self)

    def example_of(self, row: Row) -> DrawnExample:
        """Draw the example of a row again."""
        return self.source().example(row["seed"])


@lru_cache(maxsize=1)
def _source(task: Task) -> Source:
    session_options.start(session_options.Session(Options(overrides=task.overrides)))
    if task.is_registered:
        return examples_of_machine(task.target, property_named(task.target))
    if SEPARATOR in task.target:
        import_conftests(task.target)
        return examples_of(task.target)
    if task.target.endswith(".py") or not (Path(task.target).exists() or task.target.endswith(".toml")):
        rule = (
            f"{task.target!r} is neither a scenario file, a space nor a property. "
            f"Name yours as in tests/test_x.py::TestX; the library has {', '.join(registry.names('properties'))}"
        )
        raise UsageError("SPACE", rule)
    loaded = load(task.target, KINDS, reconfigure=task.overrides.reconfigure)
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
