"""Runs the seeds of `simharness sweep`, and yields their results in seed order.

A `Task` says what to run. `task.runs(seeds)` lists the runs, and `task.row(run)` executes one run and
returns its row, a JSON object with the seed and the outcome. A row depends only on its task and
its run, so any process can compute it.

`rows` passes a single iterator of runs through two stages. `resumed_rows` consumes the runs that an
earlier sweep has saved, and `_compute_rows` executes the rest. For example, if a sweep of seeds 0 to
9 finds four rows in its file, it yields those, then runs seeds 4 to 9 and appends their rows.

`merged_rows` runs no seeds. Shard `i` of `n` has saved the rows of the seeds with `seed % n == i`, in order, so
each row is the next line of the shard that owns its seed.
"""

from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from simharness.search.options import ROOT
from simharness.support.dask_cluster import Cluster
from simharness.support.errors import InputError, OperationalError
from simharness.sweep.ordered_map import ordered_map
from simharness.sweep.row_file import RowFile, read_rows
from simharness.sweep.target import SweepRow
from simharness.sweep.task import RunId, Task

_FEW_RUNS: Final = 4
"""Up to this many runs stay in the main process, because starting a worker would take longer."""


class _SavedRow(NamedTuple):
    line: int
    run: RunId
    row: SweepRow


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
    saved_rows = () if file is None else resumed_rows(file, runs, task.row)
    with closing(_compute_rows(task, runs, seeds=seeds, jobs=jobs, file=file, dask=dask)) as new_rows:
        yield from chain(saved_rows, new_rows)


def _compute_rows(
    task: Task, runs: Iterator[RunId], *, seeds: range, jobs: int, file: RowFile | None, dask: str | None
) -> Generator[SweepRow]:
    """Execute the remaining runs in order, and save each row before yielding it."""
    seed_count = len(seeds[: _FEW_RUNS + 1])  # `len(seeds)` overflows for a huge range
    with ExitStack() as stack:
        new_rows: Iterator[SweepRow]
        if dask is not None:
            outputs = Path(ROOT) if file is None else file.path
            cluster = stack.enter_context(closing(Cluster("--dask", dask, outputs, local_threads=jobs)))
            new_rows = stack.enter_context(closing(ordered_map(task.row, runs, cluster)))
            if dask:
                new_rows = _compared_with_this_machine(new_rows, task.row)
        elif jobs == 1 or seed_count * len(task.target().cases) <= _FEW_RUNS:
            new_rows = map(task.row, runs)
        else:
            new_rows = stack.enter_context(closing(ordered_map(task.row, runs, jobs)))
        for row in new_rows:
            if file is not None:
                file.append(row)
            yield row


def _compared_with_this_machine(
    cluster_rows: Iterator[SweepRow], compute: Callable[[RunId], SweepRow]
) -> Iterator[SweepRow]:
    """Yield the rows of a cluster, and recompute the first row of each outcome as a spot check.

    The workers get none of our environment variables, which may hold secrets. But a property may read one.
    """
    checked_outcomes = set()
    for row in cluster_rows:
        if row["outcome"] not in checked_outcomes:
            checked_outcomes.add(row["outcome"])
            run = RunId(row["seed"], row["case"])
            if compute(run) != row:
                raise OperationalError(
                    f"--dask: {run} gives a different result on this machine. Start the workers with the same files, "
                    "and with any environment variables that the test reads. A sweep without --dask detects nondeterminism"
                )
        yield row


def resumed_rows(file: RowFile, runs: Iterator[RunId], compute: Callable[[RunId], SweepRow]) -> Iterator[SweepRow]:
    """Yield the rows that are saved in a file, and consume the matching runs from `runs`.

    The file's header cannot detect changes to data files or environment variables. So we recompute two
    rows as a spot check: the last row, and the first failing row, since a fix often changes only failures.
    """
    last: _SavedRow | None = None
    has_rechecked_failure = False
    # The file must be the first argument, or `zip` would consume one run too many at the end of the file.
    for (line, row), run in zip(file.read(), runs, strict=False):
        if not run.matches(row):
            raise file.mismatch_error(line, f"it does not hold {run}")
        last = _SavedRow(line, run, row)
        if not has_rechecked_failure and row["outcome"] in ("Fail", "Abort"):
            has_rechecked_failure = True
            _recheck(last, file, compute)
        yield row
    if last is not None:
        _recheck(last, file, compute)


def _recheck(saved: _SavedRow, file: RowFile, compute: Callable[[RunId], SweepRow]) -> None:
    if compute(saved.run) != saved.row:
        reason = "rerunning its seed gives a different row: the code or its inputs have changed"
        raise file.mismatch_error(saved.line, reason)


class _Shard(NamedTuple):
    path: Path
    rows: Iterator[SweepRow]
    """The rows that have not been merged yet."""


def merged_rows(task: Task, seeds: range, paths: Sequence[Path]) -> Generator[SweepRow]:
    """Yield the rows of some seeds, in order, from the files of all shards.

    Raises:
        InputError: If the files are not all shards of this sweep, each complete and written by the same sources.
    """
    shards = _open_shards(task, paths)
    count = len(shards)
    for run in task.runs(seeds):
        shard = shards[run.seed % count]
        row = next(shard.rows, None)
        if row is None or not run.matches(row):
            rule = f"the row of {run} is missing: the shard is not finished, or it has other seeds"
            raise InputError(file=str(shard.path), field="--merge", rule=rule)
        yield row


def _open_shards(task: Task, paths: Sequence[Path]) -> dict[int, _Shard]:
    """Validate the headers, and return the shards by index. Each index below `len(paths)` is present."""
    shards: dict[int, _Shard] = {}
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
            shards[index] = _Shard(path, (row for _line, row in shard_rows))
            continue
        raise InputError(file=str(path), field="--merge", rule=rule)
    return shards
