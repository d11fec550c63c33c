"""The exit codes of the command line."""

from typing import Final

PASSED: Final = 0
FAILED: Final = 1
BAD_INPUT: Final = 2
"""Also for a failure of the environment: in both cases there is no verdict."""
INCONCLUSIVE: Final = 3
"""Nothing failed, but the run does not justify a Pass."""
ABORTED: Final = 4
"""The engine stopped the run, for example because a host raised an exception."""
INTERRUPTED: Final = 130
"""128 + SIGINT, as in shells."""

# The `--help` text for commands that judge a run, and for commands that only write a file.
JUDGED: Final = "0 Pass, 1 Fail, 2 bad input, 3 Inconclusive"
WRITTEN: Final = "0 written, 2 bad input"
