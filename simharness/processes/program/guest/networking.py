"""Connect a program to the simulated network by replacing sockets, `select`, descriptors and TLS."""

from simharness.processes.net.stack import Stack
from simharness.processes.program.guest.blocking import wake
from simharness.processes.program.guest.kernel import KERNEL


def install(stack: Stack) -> None:
    """Use `stack` as the network of this process.

    The fork server calls this first, with a placeholder stack, to install the replacements. That must
    happen before anything imports `socket`. Each forked program then calls it with its own stack.
    """
    KERNEL.stack = stack
    stack.on_change = wake
    if KERNEL.is_installed:
        return
    KERNEL.is_installed = True
    from simharness.processes.program.guest import (  # noqa: PLC0415  # they see the simulated clock and files
        descriptors,
        selects,
        sockets,
    )

    sockets.install()
    selects.install()
    descriptors.install()
    from simharness.processes.program.guest import tls  # noqa: PLC0415  # it imports `socket`

    tls.install()
