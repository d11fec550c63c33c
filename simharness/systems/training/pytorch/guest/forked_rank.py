"""Turn a fork of the template into a rank that behaves like a new interpreter, and that the runner controls."""

import atexit
import faulthandler
import gc
import io
import os
import random
import signal
import socket
import sys
import tempfile
import threading
import traceback
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

import msgspec
import numpy as np
import torch

from simharness.processes.guest.main_module import exit_message, exit_status
from simharness.processes.program.guest.sandbox import end_with_parent
from simharness.support.safe_repr import describe_exception
from simharness.systems.training.pytorch.guest.probe import Probe
from simharness.systems.training.pytorch.guest.script import run_script
from simharness.systems.training.pytorch.records import Raised, Record, Waiting
from simharness.systems.training.pytorch.runner.file_calls import suspend_file_calls
from simharness.systems.training.pytorch.runner.requests import STACK_SIGNAL, StartRank, stack_file


def run_rank(request: StartRank, channel_descriptor: int, output: int, store_listener: int) -> NoReturn:
    """Run the script, and exit. The rank reports on its channel, and prints to `output`."""
    end_with_parent()
    os.setpgid(0, 0)
    os.dup2(output, sys.stdout.fileno())
    os.dup2(output, sys.stderr.fileno())
    os.chdir(request.working_directory)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    tempfile.tempdir = None
    stack = os.open(stack_file(os.environ["TMPDIR"], os.getpid()), os.O_WRONLY | os.O_CREAT)
    faulthandler.register(STACK_SIGNAL, stack, all_threads=False)
    # Without new seeds, a script that sets none would seem deterministic.
    torch.seed()
    np.random.seed()  # noqa: NPY002  # scripts use the global generator
    random.seed()
    _keep_store_on_loopback(socket.socket(fileno=store_listener))

    channel = socket.socket(fileno=channel_descriptor)
    listener = suspend_file_calls()
    socket.send_fds(channel, [b"\n"], [] if listener is None else [listener])
    if listener is None:
        os._exit(1)
    os.close(listener)

    def report(record: Record) -> None:
        channel.sendall(msgspec.json.encode(record) + b"\n")

    def wait_for_runner(*, is_at_exit: bool = False) -> None:
        report(Waiting(is_at_exit))
        channel.recv(1)

    Probe(report, wait_for_runner, is_frozen=request.is_frozen).install()
    status = 0
    try:
        run_script(request.command, Path(request.project))
    except SystemExit as exit_request:
        sys.stderr.write(exit_message(exit_request.code))
        status = exit_status(exit_request.code)
    except BaseException as error:  # noqa: BLE001  # as the interpreter does
        report(Raised(describe_exception(error)))
        _print_traceback(error)
        status = 1
    with suppress(BaseException):  # a signal handler may raise; a fork must not return to the template's loop
        _shut_down()
        if status == 0:
            wait_for_runner(is_at_exit=True)
    os._exit(status)


def _print_traceback(error: BaseException) -> None:
    """Print an error without the frames that have started the script."""
    frames = error.__traceback__
    while frames is not None and frames.tb_frame.f_code.co_name != "<module>":
        frames = frames.tb_next
    traceback.print_exception(type(error), error, frames)


def _shut_down() -> None:
    """Do the part of Python's exit that may write files. Freeing all of torch would take longer than the job."""
    threading._shutdown()  # type: ignore[attr-defined]  # private, so it has no stub
    atexit._run_exitfuncs()
    for value in gc.get_objects():  # without those of the template, which are frozen
        if issubclass(type(value), io.IOBase):
            with suppress(ValueError, OSError):  # it is closed or broken, and the others must still be flushed
                value.flush()
    sys.stdout.flush()
    sys.stderr.flush()


def _keep_store_on_loopback(listener: socket.socket) -> None:
    """Give the store of `init_process_group` a socket on the loopback interface. Its own would listen on all interfaces."""
    rendezvous: Any = sys.modules["torch.distributed.rendezvous"]  # a function of the same name hides the module
    create_store = rendezvous.TCPStore
    listeners = {listener.getsockname()[1]: listener}

    def create_on_loopback(
        host_name: str, port: int, world_size: int, is_master: bool, *args: Any, **kwargs: Any
    ) -> Any:
        if is_master:
            if port not in listeners:  # the script has chosen its own port
                listeners[port] = socket.create_server(("127.0.0.1", port))
            kwargs["master_listen_fd"] = os.dup(listeners[port].fileno())
        return create_store(host_name, port, world_size, is_master, *args, **kwargs)

    rendezvous.TCPStore = create_on_loopback
