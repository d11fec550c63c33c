"""The entry point of every child process of a live run.

The coordinator (`coordinator.py`) starts `main` in a new interpreter, and talks to it over standard
input and output (`channel.py`). If the coordinator dies, the children exit and remove the run's
temporary disk directory on its behalf.
"""

import asyncio
import os
import selectors
import shutil
import signal
import socket
import sys
from collections.abc import Callable
from functools import partial
from ipaddress import ip_address

from simharness.live.channel import ReadyReport, SetupCommand, StartCommand, encode_message, read_command, write_all
from simharness.live.node_process import NodeProcess, failure_report
from simharness.live.peer import PeerProcess, peer_declaration
from simharness.live.relay import RelayProcess
from simharness.simulator.plugins.registry import Kinds
from simharness.support.code_reference import load_reference
from simharness.support.stale_bytecode import ignore_stale_bytecode

_IN_FD = 0


def main() -> None:
    """Take part in one run. The process ends when the coordinator closes its end of the pipe."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the coordinator handles Ctrl-C and ends the run
    ignore_stale_bytecode()
    out_fd = os.dup(1)
    os.dup2(2, 1)  # printed text must not mix with the reports
    disks = None
    try:
        setup = read_command(sys.stdin.buffer, SetupCommand)
        disks = setup.disks
        assert ip_address(setup.address).is_loopback, setup.address
        build = _import_node_class(setup)  # now, because an import after the start would delay the first tick
        write_all(out_fd, encode_message(ReadyReport()))
        start_command = read_command(sys.stdin.buffer, StartCommand)
        try:
            _run_node(build(setup, start_command, out_fd), setup)
        except BrokenPipeError:
            raise  # the coordinator is gone, so the error cannot be reported
        except Exception as error:  # noqa: BLE001  # the coordinator reports every error
            write_all(out_fd, encode_message(failure_report(error, "", 0)))
    except (EOFError, BrokenPipeError):  # the coordinator has ended, maybe by SIGKILL
        if disks is not None:
            shutil.rmtree(disks, ignore_errors=True)
    sys.stdout.flush()
    os._exit(0)  # exit now, even if workers, timers or sockets are still open


def _run_node(node: NodeProcess, setup: SetupCommand) -> None:
    # The default selector waits in whole milliseconds. This one waits in microseconds, and it is fast enough for a few open files.
    loop = asyncio.SelectorEventLoop(selectors.SelectSelector())
    bound = socket.socket(fileno=setup.socket_fd)
    bound.settimeout(0)
    loop.add_reader(_IN_FD, _on_end_of_input, setup.disks)
    loop.run_until_complete(node.run(bound))


def _import_node_class(setup: SetupCommand) -> Callable[[SetupCommand, StartCommand, int], NodeProcess]:
    if any(relay.id == setup.subject for relay in setup.scenario.relays):
        return RelayProcess
    kind = Kinds().get(peer_declaration(setup).kind)
    assert kind is not None, "the coordinator has checked the kinds"
    assert kind.live_process is not None, "the coordinator has checked that it runs live"
    peer: type[PeerProcess] = load_reference(kind.live_process) if kind.live_process else PeerProcess
    return partial(peer, kind=kind)


def _on_end_of_input(disks: str) -> None:
    """End immediately. The coordinator sends nothing after `StartCommand`, so a readable pipe means that it has ended."""
    shutil.rmtree(disks, ignore_errors=True)
    os._exit(0)
