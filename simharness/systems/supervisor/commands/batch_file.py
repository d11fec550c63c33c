"""The file of a batch: a header, then one line a block. Stopped batches continue from it, and shards are merged from it."""

from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec

from simharness.model.errors import InputError
from simharness.sweep.row_file import read_rows
from simharness.systems.supervisor.world.batch import Tally, Task, from_plain, total

_PACKAGE: Final = Path(__file__).resolve().parents[3]
_SOURCES: Final = ("systems/supervisor", "disk")
"""The folders on which the result of a batch depends."""


class TallyRow(Tally, frozen=True, kw_only=True):
    """The tally of a block in a file."""

    digest: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{32}$")]  # type: ignore[assignment]  # too large for a number in JSON


def header_of(task: Task) -> dict[str, Any]:
    """Return the first line of the file of a batch."""
    return {"task": msgspec.to_builtins(task), "sources": _source_digest()}


def _source_digest() -> str:
    """Return the SHA-256 over names and contents of every module that a result depends on."""
    whole = sha256()
    for path in [path for folder in _SOURCES for path in sorted(_PACKAGE.joinpath(folder).rglob("*.py"))]:
        data = path.read_bytes()
        whole.update(f"{path.relative_to(_PACKAGE).as_posix()} {len(data)}\n".encode() + data)
    return whole.hexdigest()


def _read(path: Path) -> tuple[dict[str, Any], list[Tally]]:
    """Read a whole file.

    Raises:
        InputError: If it is no file of a batch, or a line is not as it was written.
    """
    try:
        header, *tallies = [row for _, row in read_rows(path)]
        return {**header, "task": msgspec.convert(header["task"], Task)}, [from_plain(row) for row in tallies]
    except (ValueError, KeyError, msgspec.ValidationError):
        raise InputError(file=str(path), field="(root)", rule="it is no file of a batch") from None


def merged(paths: Sequence[Path]) -> tuple[Task, Tally]:
    """Put the shards of one batch together.

    Raises:
        InputError: If they are not all the shards of one batch, each whole, made by the same sources.
    """
    task: Task | None = None
    sources: object = None
    seen: list[int] = []
    parts: list[Tally] = []
    for path in paths:
        header, rows = _read(path)
        own: Task = header["task"]
        whole = msgspec.structs.replace(own, index=0)
        if task is None:
            task, sources = whole, header.get("sources")
        if (whole, header.get("sources")) != (task, sources):
            raise InputError(file=str(path), field="--merge", rule="it belongs to another batch, or to other sources")
        if own.index in seen:
            raise InputError(file=str(path), field="--merge", rule=f"shard {own.index} is there twice")
        if len(rows) != own.block_count:
            raise InputError(file=str(path), field="--merge", rule="the shard is not finished")
        seen.append(own.index)
        parts.extend(rows)
    assert task is not None, "the command line asks for one file at least"
    if len(seen) != task.shards:
        rule = f"{len(seen)} of {task.shards} shards are given"
        raise InputError(file=str(paths[0]), field="--merge", rule=rule)
    return task, total(parts)
