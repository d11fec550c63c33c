"""Lets a process switch its own stalls off. Only the peer of a test does, outside its blocks of faults."""

from typing import Final

from simharness.model.service_test import VisitedLine
from simharness.processes.python.frames import SourceLine


class StallGate:
    """A fault has a fixed duration, but only the test function knows when its block ends. So it decides by itself."""

    is_open = True
    visited: dict[str, VisitedLine] | None = None
    """The lines of the points that were passed while it was open. None if they are not counted."""

    def count(self, label: str, line: SourceLine, *, is_concurrent: bool) -> None:
        """Note a point at which the process can stall."""
        if self.visited is None:
            return
        if (seen := self.visited.get(label)) is None:
            seen = self.visited[label] = VisitedLine(line=label, is_own=line.is_own)
        seen.visits += 1
        seen.is_concurrent |= is_concurrent


STALL_GATE: Final = StallGate()
