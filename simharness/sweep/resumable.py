"""Runs the items of a sweep on several processes. A row file holds the results, so that a stopped sweep can resume."""

from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Any, Final, TypeVar

from simharness.sweep import dask_cluster
from simharness.sweep.process_pool import ordered
from simharness.sweep.row_file import Row, RowFile

_Item = TypeVar("_Item")
_FEW: Final = 4
"""So many seeds are finished before another process has started."""


def rows(
    items: Iterable[_Item],
    run: Callable[[_Item], Row],
    jobs: int,
    *,
    file: RowFile | None,
    fields: Callable[[_Item], Row],
    start: Callable[[], Any] = int,
    dask: str | None = None,
) -> Iterator[Row]:
    """Yield the row of each item, in order. Take the first ones from the file, and add the others to it.

    Args:
        items: What to run.
        run: Returns the row of an item, in any process.
        jobs: The number of processes.
        file: The results of an earlier sweep, if there is a file.
        fields: Returns the fields that identify the row of an item.
        start: Called first in each process.
        dask: Run on the Dask cluster at this address; on one of `jobs` local processes if it is empty.

    Raises:
        InputError: If the file belongs to another sweep, or other code wrote it. Its last row and its first failing one are
            also computed again, because options and environment variables are no code.
    """
    left = iter(items)
    if file is not None:
        yield from _held(left, run, file, fields)
    if dask is not None:
        found = dask_cluster.ordered(run, left, dask, jobs)
    else:
        found = map(run, left) if jobs == 1 else ordered(run, left, jobs, start=start)
    for row in found:
        if file is not None:
            file.append(row)
        yield row


def rows_of_seeds(
    first: int,
    last: int,
    run: Callable[[int], Row],
    jobs: int,
    *,
    shared: Row,
    file: RowFile | None = None,
    start: Callable[[], Any] = int,
    dask: str | None = None,
) -> Generator[Row]:
    """Yield the rows of the seeds `first` to `last` (excluded), as `rows` does. `shared` are fields that all of them have."""
    jobs = 1 if last - first <= _FEW and dask is None else jobs
    yield from rows(
        range(first, last), run, jobs, file=file, fields=lambda seed: shared | {"seed": seed}, start=start, dask=dask
    )


def _held(
    left: Iterator[_Item], run: Callable[[_Item], Row], file: RowFile, fields: Callable[[_Item], Row]
) -> Iterator[Row]:
    """Yield the rows that the file holds, and remove their items from `left`."""
    last, has_failed = None, False
    for place, row in enumerate(file.read()):
        item = next(left, None)
        if item is None:
            break
        wanted = fields(item)
        if {name: row.get(name) for name in wanted} != wanted:
            words = [f"{name} {value}" for name, value in wanted.items()]
            raise file.foreign(place, f"it does not hold {', '.join(words)}")
        file.refuse_if_of_other_code()
        last = place, item, row
        if not has_failed and row.get("outcome") in ("Fail", "Abort"):  # a fix often changes only the failing runs
            has_failed = True
            _repeat(run, file, *last)
        yield row
    if last is not None:
        _repeat(run, file, *last)


def _repeat(run: Callable[[_Item], Row], file: RowFile, place: int, item: _Item, row: Row) -> None:
    if run(item) != row:
        raise file.foreign(place, "running its seed again gives another row: the code or the options have changed")
