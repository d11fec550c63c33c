"""Connects the process to the simulated network."""

from simharness.processes.net.stack import Stack
from simharness.processes.program.guest.blocking import wake
from simharness.processes.program.guest.kernel import KERNEL


def install(stack: Stack) -> None:
    """Use `stack` as the network of this process.

    The first call replaces `_socket`, `select` and similar modules. It must come before any import of `socket`. A template calls it
    with any stack. Each process that is forked from it calls it again with its own stack.
    """
    KERNEL.stack, stack.on_change = stack, wake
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
