"""The errors that make the kernel restart a call. A tracer sees them, but no guest does, so no installed header has them."""

from typing import Final

ERESTARTSYS: Final = 512
"""Restart, unless a signal handler without SA_RESTART runs. Then fail with EINTR."""
ERESTARTNOINTR: Final = 513
"""Always restart."""
ERESTARTNOHAND: Final = 514
"""Restart, unless a signal handler runs."""
ERESTART_RESTARTBLOCK: Final = 516
"""Like ERESTARTNOHAND, but continue with `restart_syscall`."""
