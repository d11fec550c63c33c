"""Lets a process switch its own stalls off. Only the peer of a test does, outside its blocks of faults."""

from typing import Final


class StallGate:
    """A fault has a fixed duration, but only the test function knows when its block ends. So it decides by itself."""

    is_open = True
    reports_lines = False
    """Whether the test records the lines at which its peer could have stalled."""


STALL_GATE: Final = StallGate()
