"""A switch with which the test peer suppresses its own stalls outside its fault blocks.

A `stall` fault suspends threads during a fixed period, but only the test function knows when its
block of faults ends. The test runner therefore sets this switch, and both runtimes check it.
"""

from typing import Final


class StallGate:
    """The stall settings of this process. Services leave them at their defaults."""

    is_open = True
    """Whether an active `stall` fault may suspend this process's threads."""
    reports_lines = False
    """Whether the test records the lines at which its peer could have stalled."""


STALL_GATE: Final = StallGate()
