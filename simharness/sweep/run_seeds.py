"""Runs the seeds of a sweep on several processes, and returns their rows in the order of seeds."""

from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from simharness.services.faults.planned_example import PlannedExample
from simharness.services.faults.planner import Planner
from simharness.simulator.plugins import registry
from simharness.simulator.plugins.overrides import Overrides
from simharness.simulator.plugins.plugin import Plugin
from simharness.simulator.scenario_files.loader import load
from simharness.stateful.seeded_examples import SEPARATOR
from simharness.support.code_reference import load_reference
from simharness.support.errors import InputError, UsageError, choose
from simharness.support.run_context.source_watch import SourceWatch, watching_sources
from simharness.support.safe_repr import printable
from simharness.sweep import dask_cluster
from simharness.sweep.process_pool import parallel_map
from simharness.sweep.row_file import RowFile, RowFileHeader, read_rows
from simharness.sweep.scenario_targets import FileTarget, PropertyTarget, load_test
from simharness.sweep.service_target import ServiceTarget, findings_of, planned_example_of
from simharness.sweep.target import Case, SweepRow, SweepTarget

TWICE_EVERY: Final = 20
"""One seed in twenty runs twice, and both runs must have the same digest."""
_FEW_RUNS: Final = 4
"""So many runs are finished before another process has started."""


class RunId(NamedTuple):
    """One run of a sweep."""

    seed: int
    case: Case
    planned: PlannedExample | None = None
    """For a service test: what its planner has chosen."""

    def __str__(self) -> str:
        """Return the seed and the values of the case."""
        return ", ".join([f"seed {self.seed}", *self.case.values()])

    def has(self, row: SweepRow) -> bool:
        """Tell whether a row is that of this run."""
        return (row["seed"], row["case"]) == self[:2] and self.planned in (None, planned_example_of(row))


class Task(NamedTuple):
    """The words of the command line on which the rows depend. Each process builds the target from them."""

    name: str
    bugs: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    twice: bool = False

    def load(self) -> SweepTarget:
        """Read the target anew, and check it.

        Raises:
            RefusedError: If it is not a valid target, or if a bug or an option has no effect on it.
        """
        _target.cache_clear()  # a file may have changed since an earlier sweep in this process
        _source_watch.cache_clear()
        self.target().check()
        return self.target()

    def target(self) -> SweepTarget:
        """Return the target. Each process reads it once."""
        return _target(self)

    def header(self, shard: tuple[int, int] = (0, 1)) -> RowFileHeader:
        """Return the first line of the row file."""
        bugs = self.target().overrides.bugs
        return RowFileHeader(sweep=printable(self.name), bugs=bugs, options=self.options, twice=self.twice, shard=shard)

    def runs(self, seeds: range) -> Iterator[RunId]:
        """Yield the runs of some seeds, in the order of their rows."""
        cases = self.target().cases
        return (RunId(seed, case) for seed in seeds for case in cases)

    def row(self, run: RunId) -> SweepRow:
        """Return the row of a run."""
        target, twice = self.target(), self.twice or run.seed % TWICE_EVERY == 0
        with watching_sources(_source_watch(self)):
            if run.planned and isinstance(target, ServiceTarget):
                return target.planned_row(run.seed, run.planned, twice=twice)
            return target.row(run.seed, run.case, twice=twice)


class _PlannedRuns(Iterator[RunId]):
    """Gives each run its example. It has no next run while that needs an earlier row, and resumes once the row is entered."""

    def __init__(self, runs: Iterator[RunId], planner: Planner) -> None:
        self._runs, self._examples = runs, planner.examples()

    def __next__(self) -> RunId:
        if (planned := next(self._examples, None)) is None:
            raise StopIteration
        return next(self._runs)._replace(planned=planned)


@lru_cache(maxsize=1)
def _source_watch(_task: Task) -> SourceWatch:
    return SourceWatch()


@lru_cache(maxsize=1)
def _target(task: Task) -> SweepTarget:
    name = task.name
    if (plugin := registry.plugin_with("targets", name)) is not None:
        return _registered_target(task, plugin)
    overrides = Overrides.parse(task.bugs, task.options)
    if SEPARATOR in name or registry.plugin_with("properties", name) is not None:
        test = load_test(name, overrides)
        return (ServiceTarget if hasattr(test.value, "service_test") else PropertyTarget)(name, overrides, test)
    if name.endswith(".py") or not (Path(name).exists() or name.endswith(".toml")):
        names = ", ".join([*registry.names("targets"), *registry.names("properties")])
        rule = (
            f"{name!r} is not a scenario file, a property or a registered target. "
            f"Name your property as in tests/test_x.py::MyProperty; the packaged systems provide {names}"
        )
        raise UsageError("TARGET", rule)
    return FileTarget(name, overrides, load(name, registry.KINDS, reconfigure=overrides.reconfigure).scenario)


def _registered_target(task: Task, plugin: Plugin) -> SweepTarget:
    """Build a target of a system. It gets its own options; all others must be options of its system."""
    reference = plugin.targets[task.name]
    target_class = load_reference(reference, field=f"target {task.name}")
    if not (isinstance(target_class, type) and issubclass(target_class, SweepTarget)):
        rule = "must be a subclass of simharness.extension.SweepTarget"
        raise InputError(file=reference, field=f"target {task.name}", rule=rule)
    known = {**target_class.case_options, **target_class.options}
    chosen: dict[str, list[str]] = {}
    others = []
    for text in task.options:
        key, _, value = text.partition("=")
        owner, _, option = key.partition(".")
        if owner != task.name or option in plugin.options:
            others.append(text)
            continue
        choose(option, known, what=f"option of {owner}", field="--option")
        chosen.setdefault(option, []).append(choose(value, known[option], what=key, field="--option"))
        if option in target_class.options and len({*chosen[option]}) > 1:
            raise UsageError("--option", f"{key} takes one value")
    overrides = Overrides.parse(task.bugs, others)
    for index, group in enumerate(overrides.settings):
        if not any(setting.option in plugin.options.values() for setting in group):
            field = "--bug" if index < len(overrides.bugs) else "--option"
            raise UsageError(field, f"{group[0].value} does not apply to {task.name}")
    return target_class(task.name, overrides, chosen)


def rows(
    task: Task, seeds: range, jobs: int, file: RowFile | None = None, dask: str | None = None
) -> Generator[SweepRow]:
    """Yield the rows of some seeds, in order. Take the first ones from the file, and add the others to it.

    Args:
        task: What to run.
        seeds: The seeds.
        jobs: The number of processes.
        file: The rows of an earlier sweep, if there is a file.
        dask: Run on the Dask cluster at this address; on one of `jobs` local processes if it is empty.

    Raises:
        InputError: If the file belongs to another sweep, or other code wrote it.
    """
    runs, planner = task.runs(seeds), _planner(task, seeds)
    with closing(_rows(task, seeds, _PlannedRuns(runs, planner) if planner else runs, jobs, file, dask)) as source:
        for row in source:
            if planner:
                planner.tell(findings_of(row))
            yield row


def _planner(task: Task, seeds: range) -> Planner | None:
    """Begin the search of a service test. Its first example has no fault, so a single seed gets random faults instead."""
    target = task.target()
    return target.begin_search(seeds[0]) if isinstance(target, ServiceTarget) and seeds[1:] else None


def _rows(
    task: Task, seeds: range, runs: Iterator[RunId], jobs: int, file: RowFile | None, dask: str | None
) -> Generator[SweepRow]:
    if file is not None:
        yield from resumed_rows(file, runs, task.row)
    if dask is not None:
        new_rows = dask_cluster.parallel_map(task.row, runs, dask, jobs)
    elif jobs == 1 or len(seeds[: _FEW_RUNS + 1]) * len(task.target().cases) <= _FEW_RUNS:
        new_rows = map(task.row, runs)
    else:
        new_rows = parallel_map(task.row, runs, jobs, start=task.target)
    for row in new_rows:
        if file is not None:
            file.append(row)
        yield row


def resumed_rows(file: RowFile, runs: Iterator[RunId], compute: Callable[[RunId], SweepRow]) -> Iterator[SweepRow]:
    """Yield the rows that a file has, and take their runs from `runs`.

    The last row and the first failing one are computed again, because data files and environment variables are not in the
    digest of the code. A fix often changes only the failing runs.
    """

    def repeat(line: int, run: RunId, row: SweepRow) -> None:
        if compute(run) != row:
            raise file.foreign(line, "rerunning its seed gives a different row: the code or its inputs have changed")

    last, has_failed = None, False
    for (line, row), run in zip(
        file.read(), runs, strict=False
    ):  # the file comes first, so that no run is lost at its end
        if not run.has(row):
            raise file.foreign(line, f"it does not hold {run}")
        last = line, run, row
        if not has_failed and row["outcome"] in ("Fail", "Abort"):
            has_failed = True
            repeat(*last)
        yield row
    if last is not None:
        repeat(*last)


def merged_rows(task: Task, seeds: range, paths: Sequence[Path]) -> Generator[SweepRow]:
    """Yield the rows of some seeds, in order, from the files of all shards.

    Raises:
        InputError: If the files are not all shards of this sweep, each complete and written by the same sources.
    """
    shards: dict[int, tuple[Path, Iterator[tuple[int, SweepRow]]]] = {}
    sources = None
    for path in paths:
        header, shard_rows = read_rows(path)
        index, count = header.shard
        sources = sources or header.sources
        if header.without_code() != task.header(header.shard) or header.sources != sources:
            rule = "it belongs to another sweep, or different code wrote it"
        elif count != len(paths):
            rule = f"it is one of {count} shards, but {len(paths)} files are given"
        elif index in shards or index >= count:
            rule = f"shard {index} is given twice, or does not exist"
        else:
            shards[index] = path, shard_rows
            continue
        raise InputError(file=str(path), field="--merge", rule=rule)
    count = len(shards)
    planners = {seed % count: _planner(task, range(seed, seeds.stop, count)) for seed in seeds[:count]}
    for run in task.runs(seeds):
        path, shard_rows = shards[run.seed % len(shards)]
        _, row = next(shard_rows, (0, None))
        if row is None or not run.has(row):
            rule = f"the row of {run} is missing: the shard is not finished, or it has other seeds"
            raise InputError(file=str(path), field="--merge", rule=rule)
        if planner := planners[run.seed % count]:  # for the fault coverage
            planner.tell(findings_of(row))
        yield row
