"""Limits after which an endless or growing run is aborted (ruling E26), and the size of bundles."""

from typing import Final, NamedTuple


class Limits(NamedTuple):
    """The limits of one run; None means no limit."""

    dispatches: int | None
    """Dispatches in the whole run."""
    pending: int | None
    """Entries in the queue at one time."""


MAX_MESSAGES: Final = 20_000
"""The most messages that a bundle holds, if its command has no other limit."""
BUDGET_RULES: Final = ("dispatch-budget", "pending-budget")
"""The rules of the aborts at these limits."""
RUNAWAY: Final = Limits(100_000_000, 1_000_000)
UNLIMITED: Final = Limits(None, None)
