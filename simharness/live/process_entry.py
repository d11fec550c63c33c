"""The entry point of every child process of a live run. It reads its configuration, builds its peer or relay, and runs it."""

import asyncio
import os
import selectors
import shutil
import signal
import socket
import sys
from ipaddress import ip_address

from simharness.live.channel import Go, Ready, Setup, packed, read, write
from simharness.live.node_process import Vertex, failure
from simharness.live.peer import PeerProcess, declared
from simharness.live.relay import RelayProcess
from simharness.model.code_reference import load_reference
from simharness.registry import Kinds

_IN_FD = 0


def main() -> None:
    """Take part in one run. The process ends when the coordinator closes its end of the pipe."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the coordinator handles Ctrl-C and ends the run
    out_fd = os.dup(1)
    os.dup2(2, 1)  # printed text must not mix with the reports
    disks = None
    try:
        setup = read(sys.stdin.buffer, Setup)
        disks = setup.disks
        assert ip_address(setup.address).is_loopback, setup.address
        write(out_fd, packed(Ready()))
        go = read(sys.stdin.buffer, Go)
        try:
            _play(setup, go, out_fd)
        except BrokenPipeError:
            raise
        except Exception as error:  # noqa: BLE001  # whatever it is, the coordinator has to know
            write(out_fd, packed(failure(error, "", 0)))
    except (EOFError, BrokenPipeError):  # the coordinator has ended, maybe by SIGKILL
        if disks is not None:
            shutil.rmtree(disks, ignore_errors=True)
    sys.stdout.flush()
    os._exit(0)  # exit now, even if workers, timers or sockets are still open


def _play(setup: Setup, go: Go, out_fd: int) -> None:
    # The default selector waits in whole milliseconds. This one waits in microseconds, and it is fast enough for a few open files.
    loop = asyncio.SelectorEventLoop(selectors.SelectSelector())
    bound = socket.socket(fileno=setup.socket_fd)
    bound.settimeout(0)
    loop.add_reader(_IN_FD, _on_order, setup.disks)
    loop.run_until_complete(_build(setup, go, out_fd).play(bound))


def _build(setup: Setup, go: Go, out_fd: int) -> Vertex:
    if any(relay.id == setup.subject for relay in setup.scenario.relays):
        return RelayProcess(setup, go, out_fd)
    kind = Kinds().get(declared(setup).kind)
    assert kind is not None, "the coordinator has checked the kinds"
    assert kind.live_process is not None, "the coordinator has checked that it runs live"
    peer: type[PeerProcess] = load_reference(kind.live_process)
    return peer(setup, go, out_fd, kind)


def _on_order(disks: str) -> None:
    """End immediately. The coordinator sends nothing after `Go`, so a readable pipe means that it has ended, maybe by SIGKILL."""
    shutil.rmtree(disks, ignore_errors=True)
    os._exit(0)


if __name__ == "__main__":
    main()
