"""Kernel-internal errors that restart a call. Only tracers see them, so no header defines them."""

from typing import Final

ERESTARTSYS: Final = 512
"""Restart, unless a signal handler without SA_RESTART runs. Then fail with EINTR."""
ERESTARTNOINTR: Final = 513
"""Always restart."""
ERESTARTNOHAND: Final = 514
"""Restart, unless a signal handler runs."""
ERESTART_RESTARTBLOCK: Final = 516
"""Like ERESTARTNOHAND, but continue with `restart_syscall`."""
