"""Merges the result files of a sweep that was split into shards, for `simharness sweep --merge`.

Shard `i` of `n` runs the seeds with `seed % n == i`, and saves a row (result) for each run in seed
order. With two shards, one file holds seeds 0, 2, 4 and the other 1, 3, 5. Merging runs no seeds:
it takes each row from the next line of the shard that owns the seed.
"""

from collections.abc import Generator, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from simharness.support.errors import InputError
from simharness.sweep.row_file import read_rows
from simharness.sweep.target import SweepRow
from simharness.sweep.task import Task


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
