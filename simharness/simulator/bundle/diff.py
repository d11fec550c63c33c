"""Find the first line at which two runs, or their bundles on disk, differ.

Two runs of one scenario must be identical byte for byte. When they are not, the first differing event
is the best clue to the cause.
"""

import os
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice, zip_longest
from typing import NamedTuple

from simharness.simulator.bundle.digest import comparable_verdicts
from simharness.simulator.bundle.manifest import EVENTS, VERDICTS
from simharness.simulator.bundle.reader import Bundle


class Divergence(NamedTuple):
    """The first difference between two files. A file that ended before it has no lines on its side."""

    position: str
    """`<file>:<0-based line>`."""
    before: tuple[str, ...]
    """The last lines that both files share."""
    left: tuple[str, ...]
    right: tuple[str, ...]
    """The differing line of each side and what follows it."""

    def __str__(self) -> str:
        """Return the position, and the differing line of each of two runs."""
        first = self.left[0] if self.left else "(no such line)"
        second = self.right[0] if self.right else "(no such line)"
        return f"{self.position}\n  first run:  {first}\n  second run: {second}"


def first_divergence(
    left: Iterable[bytes], right: Iterable[bytes], file: str = EVENTS, context: int = 0
) -> Divergence | None:
    """Return the first difference between two versions of a file, with `context` lines around it; None if they are equal."""
    left = iter(left)
    right = iter(right)
    before: deque[bytes] = deque(maxlen=context)
    for number, (left_line, right_line) in enumerate(zip_longest(left, right)):
        if left_line != right_line:
            return Divergence(
                position=f"{file}:{number}",
                before=_decode_lines(before),
                left=_decode_lines(_line_with_context(left_line, left, context)),
                right=_decode_lines(_line_with_context(right_line, right, context)),
            )
        before.append(left_line)
    return None


def bundle_divergence(left: Bundle, right: Bundle, context: int = 3) -> Divergence | None:
    """Return the first difference between two bundles; None if the files that their digests cover are equal.

    Events are compared first, then snapshots in path order, then verdicts.

    Raises:
        InputError: If a bundle cannot be read.
    """
    divergence = first_divergence(left.lines(), right.lines(), EVENTS, context)
    snapshots = sorted(dict.fromkeys((*left.snapshot_paths(), *right.snapshot_paths())))
    for file in (*snapshots, VERDICTS):
        if divergence is not None:
            break
        divergence = first_divergence(_file_lines(left, file), _file_lines(right, file), file, context)
    return divergence


def _line_with_context(line: bytes | None, following: Iterator[bytes], context: int) -> list[bytes]:
    return [] if line is None else [line, *islice(following, context)]


def _file_lines(bundle: Bundle, path: str) -> Iterator[bytes]:
    data = bundle.read(path) if os.path.lexists(bundle.root.joinpath(path)) else b""
    if path == VERDICTS:
        data = comparable_verdicts(data)
    return iter(data.splitlines(keepends=True))


def _decode_lines(lines: Iterable[bytes]) -> tuple[str, ...]:
    return tuple(line.decode(errors="replace").removesuffix("\n") for line in lines)
