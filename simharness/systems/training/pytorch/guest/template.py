"""A process that imports torch, and then forks on request. `runner/templates.py` explains the protocol."""

import gc
import os
import socket
import sys
from contextlib import suppress
from typing import NoReturn

import msgspec
import torch._dynamo  # noqa: F401  # each optimizer imports it late, and it takes as long as torch

from simharness.support.stale_bytecode import ignore_stale_bytecode
from simharness.systems.training.pytorch.guest.forked_rank import run_rank
from simharness.systems.training.pytorch.records import Import
from simharness.systems.training.pytorch.runner.requests import MAX_MESSAGE_BYTES, AddTemplate, StartRank


def serve(channel: socket.socket) -> NoReturn:
    """Answer requests until the runner closes the channel."""
    gc.collect()
    gc.freeze()  # a collection in a fork would copy every page
    channel.send(b"ready")
    while True:
        message, descriptors, _, _ = socket.recv_fds(channel, MAX_MESSAGE_BYTES, maxfds=3)
        if not message:
            os._exit(0)
        request = msgspec.json.decode(message, type=AddTemplate | StartRank)
        with suppress(ChildProcessError):
            os.waitpid(-1, os.WNOHANG)  # the previous rank, whose id the runner no longer uses
        pid = os.fork()
        if pid == 0:
            channel.close()
            os.environ.update(request.env)
            if isinstance(request, StartRank):
                run_rank(request, *descriptors)
            _import_all(request.imports)
            serve(socket.socket(fileno=descriptors[0]))
        for descriptor in descriptors:
            os.close(descriptor)
        if isinstance(request, StartRank):
            os.setpgid(pid, pid)
            channel.send(b"%d" % pid)
            # The rank stays a zombie, so that no other process can get the id of its group.
            ended = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
            assert ended is not None
            channel.send(b"%d" % (ended.si_status if ended.si_code == os.CLD_EXITED else -ended.si_status))


def _import_all(imports: tuple[Import, ...]) -> None:
    with suppress(Exception):  # the script repeats the import, and fails with its own traceback
        for imported in imports:
            __import__(imported.module, fromlist=imported.names)


if __name__ == "__main__":
    sys.dont_write_bytecode = True
    ignore_stale_bytecode()
    serve(socket.socket(fileno=int(sys.argv[1])))
