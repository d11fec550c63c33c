"""Runs the seeds of `simharness sweep`, and yields their results in seed order.

A `Task` names the target (see `target.py`), which turns each seed and case into a result row. `rows`
first reads the rows that an earlier sweep has saved, and then computes the rest: in this process, in a
process pool, or on a Dask cluster. `merged_rows` combines the files of a sweep that was split into
shards, where shard `i` of `n` has the seeds with `seed % n == i`.

Runs are independent, except in a service test. There, a `Planner` in the main process chooses each
run's faults from the findings of earlier runs, so it must be told every row, in order.
"""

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
"""Up to this many runs stay in the main process, because starting a worker would take longer."""


class RunId(NamedTuple):
    """One run of a sweep."""

    seed: int
    case: Case
    planned: PlannedExample | None = None
    """For a service test: what its planner has chosen."""

    def __str__(self) -> str:
        """Return the seed and the values of the case."""
        return ", ".join([f"seed {self.seed}", *self.case.values()])

    def matches(self, row: SweepRow) -> bool:
        """Return whether a row is the result of this run."""
        if row["seed"] != self.seed or row["case"] != self.case:
            return False
        return self.planned is None or self.planned == planned_example_of(row)


class Task(NamedTuple):
    """The command-line arguments that determine the rows. Each worker gets a copy and builds its own target."""

    name: str
    bugs: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    twice: bool = False

    def load(self) -> SweepTarget:
        """Reload and validate the target. Call this once at the start of a sweep.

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
        """Execute a run and return its row."""
        target = self.target()
        twice = self.twice or run.seed % TWICE_EVERY == 0
        with watching_sources(_source_watch(self)):
            if run.planned and isinstance(target, ServiceTarget):
                return target.planned_row(run.seed, run.planned, twice=twice)
            return target.row(run.seed, run.case, twice=twice)


class _PlannedRuns(Iterator[RunId]):
    """Attaches the planner's next example to each run.

    Unlike a normal iterator, this one can continue after `StopIteration`: it stops while the planner
    waits for an earlier row. Do not wrap it in a generator, which would stop for good.
    """

    def __init__(self, runs: Iterator[RunId], planner: Planner) -> None:
        self._runs = runs
        self._examples = planner.examples()

    def __next__(self) -> RunId:
        if (planned := next(self._examples, None)) is None:
            raise StopIteration
        return next(self._runs)._replace(planned=planned)


@lru_cache(maxsize=1)
def _source_watch(_task: Task) -> SourceWatch:
    """Return the watch for edits of source files. The argument is only the cache key: one watch per sweep."""
    return SourceWatch()


@lru_cache(maxsize=1)
def _target(task: Task) -> SweepTarget:
    """Resolve the task's name as a registered target, a test or property, or a scenario file, in this order."""
    name = task.name
    if (plugin := registry.plugin_with("targets", name)) is not None:
        return _registered_target(task, plugin)
    overrides = Overrides.parse(task.bugs, task.options)
    if SEPARATOR in name or registry.plugin_with("properties", name) is not None:
        test = load_test(name, overrides)
        if hasattr(test.value, "service_test"):
            return ServiceTarget(name, overrides, test)
        return PropertyTarget(name, overrides, test)
    if name.endswith(".py") or not (Path(name).exists() or name.endswith(".toml")):
        names = ", ".join([*registry.names("targets"), *registry.names("properties")])
        rule = (
            f"{name!r} is not a scenario file, a property or a registered target. "
            f"Name your property as in tests/test_x.py::MyProperty; the packaged systems provide {names}"
        )
        raise UsageError("TARGET", rule)
    return FileTarget(name, overrides, load(name, registry.KINDS, reconfigure=overrides.reconfigure).scenario)


def _registered_target(task: Task, plugin: Plugin) -> SweepTarget:
    """Build a target that a plugin has registered. Each bug and option must belong to that plugin."""
    reference = plugin.targets[task.name]
    target_class = load_reference(reference, field=f"target {task.name}")
    if not (isinstance(target_class, type) and issubclass(target_class, SweepTarget)):
        rule = "must be a subclass of simharness.extension.SweepTarget"
        raise InputError(file=reference, field=f"target {task.name}", rule=rule)
    target_options, plugin_options = _split_options(task, plugin, target_class)
    overrides = Overrides.parse(task.bugs, plugin_options)
    for index, group in enumerate(overrides.settings):  # a group for each bug, then for each option
        if not any(setting.option in plugin.options.values() for setting in group):
            field = "--bug" if index < len(overrides.bugs) else "--option"
            raise UsageError(field, f"{group[0].value} does not apply to {task.name}")
    return target_class(task.name, overrides, target_options)


def _split_options(
    task: Task, plugin: Plugin, target_class: type[SweepTarget]
) -> tuple[dict[str, list[str]], list[str]]:
    """Return the values of the target's own `TARGET.NAME=VALUE` options by name, and the other options unparsed."""
    allowed_values = {**target_class.case_options, **target_class.options}
    target_options: dict[str, list[str]] = {}
    other_options = []
    for text in task.options:
        key, _, value = text.partition("=")
        owner, _, option = key.partition(".")
        if owner != task.name or option in plugin.options:
            other_options.append(text)
            continue
        choose(option, allowed_values, what=f"option of {owner}", field="--option")  # raises for an unknown name
        values = target_options.setdefault(option, [])
        values.append(choose(value, allowed_values[option], what=key, field="--option"))
        if option in target_class.options and len(set(values)) > 1:
            raise UsageError("--option", f"{key} takes one value")
    return target_options, other_options


def rows(
    task: Task, seeds: range, jobs: int, file: RowFile | None = None, dask: str | None = None
) -> Generator[SweepRow]:
    """Yield the rows of some seeds, in order.

    Args:
        task: What to run.
        seeds: The seeds.
        jobs: The number of processes.
        file: A file to resume from. New rows are appended to it.
        dask: The address of a Dask scheduler, "" for a local Dask cluster, or None to do without Dask.

    Raises:
        InputError: If the file belongs to another sweep, or other code wrote it.
    """
    runs = task.runs(seeds)
    planner = _start_planner(task, seeds)
    if planner:
        runs = _PlannedRuns(runs, planner)
    with closing(_resume_then_compute(task, seeds, runs, jobs, file, dask)) as source:
        for row in source:
            if planner:
                planner.tell(findings_of(row))
            yield row


def _start_planner(task: Task, seeds: range) -> Planner | None:
    """Return a new planner if the target is a service test.

    A single seed gets random faults instead, because a planner's first example has no faults.
    """
    target = task.target()
    if isinstance(target, ServiceTarget) and _count_up_to(seeds, 2) > 1:
        return target.begin_search(seeds[0])
    return None


def _count_up_to(seeds: range, limit: int) -> int:
    return len(seeds[:limit])  # `len(seeds)` overflows for a huge range


def _resume_then_compute(
    task: Task, seeds: range, runs: Iterator[RunId], jobs: int, file: RowFile | None, dask: str | None
) -> Generator[SweepRow]:
    if file is not None:
        yield from resumed_rows(file, runs, task.row)
    if dask is not None:
        new_rows = dask_cluster.parallel_map(task.row, runs, dask, jobs)
    elif jobs == 1 or _count_up_to(seeds, _FEW_RUNS + 1) * len(task.target().cases) <= _FEW_RUNS:
        new_rows = map(task.row, runs)
    else:
        new_rows = parallel_map(task.row, runs, jobs, start=task.target)
    for row in new_rows:
        if file is not None:
            file.append(row)
        yield row


def resumed_rows(file: RowFile, runs: Iterator[RunId], compute: Callable[[RunId], SweepRow]) -> Iterator[SweepRow]:
    """Yield the rows that are saved in a file, and consume the matching runs from `runs`.

    The file's header cannot detect changes to data files or environment variables. So we recompute two
    rows as a spot check: the last row, and the first failing row, since a fix often changes only failures.
    """

    def recheck(line: int, run: RunId, row: SweepRow) -> None:
        if compute(run) != row:
            raise file.mismatch_error(
                line, "rerunning its seed gives a different row: the code or its inputs have changed"
            )

    last = None
    has_rechecked_failure = False
    # The file must be the first argument, or `zip` would consume one run too many at the end of the file.
    for (line, row), run in zip(file.read(), runs, strict=False):
        if not run.matches(row):
            raise file.mismatch_error(line, f"it does not hold {run}")
        if not has_rechecked_failure and row["outcome"] in ("Fail", "Abort"):
            has_rechecked_failure = True
            recheck(line, run, row)
        last = line, run, row
        yield row
    if last is not None:
        recheck(*last)


def merged_rows(task: Task, seeds: range, paths: Sequence[Path]) -> Generator[SweepRow]:
    """Yield the rows of some seeds, in order, from the files of all shards.

    Raises:
        InputError: If the files are not all shards of this sweep, each complete and written by the same sources.
    """
    shards = _open_shards(task, paths)
    count = len(shards)
    # Each shard had its own planner. Replaying the rows into new planners restores the fault coverage.
    planners = {seed % count: _start_planner(task, range(seed, seeds.stop, count)) for seed in seeds[:count]}
    for run in task.runs(seeds):
        index = run.seed % count
        path, shard_rows = shards[index]
        _line, row = next(shard_rows, (0, None))
        if row is None or not run.matches(row):
            rule = f"the row of {run} is missing: the shard is not finished, or it has other seeds"
            raise InputError(file=str(path), field="--merge", rule=rule)
        if planner := planners[index]:
            planner.tell(findings_of(row))
        yield row


def _open_shards(task: Task, paths: Sequence[Path]) -> dict[int, tuple[Path, Iterator[tuple[int, SweepRow]]]]:
    """Validate the headers, and return the path and the numbered rows of each shard by its index."""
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
    return shards
