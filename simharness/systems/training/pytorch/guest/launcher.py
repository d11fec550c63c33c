"""The command of a simulated machine: wait for the scheduler's order, and run `torchrun`. See `cluster_protocol.py`."""

import json
import os
import pkgutil
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

import msgspec
from torch.distributed import run as torchrun

from simharness.systems.training.pytorch import cluster_protocol as protocol
from simharness.systems.training.pytorch import model_files
from simharness.systems.training.pytorch.job import restart_arguments

_PORT: Final = 29400
_MAX_RESTARTS: Final = 10
"""After this many, an elastic `torchrun` fails, and the scheduler launches all machines again."""
_GRACE_SECONDS: Final = 3


def main() -> None:
    """Run one launch. The machine's restart policy then starts the next launcher."""
    _, launch_json, *worker_arguments = sys.argv
    launch = msgspec.json.decode(launch_json, type=protocol.Launch)
    order = Path(protocol.ORDERS, os.environ["PEER"])
    token = protocol.new_token()

    def is_ordered() -> bool:
        return order.exists() and order.read_text(encoding="ascii") == token

    protocol.emit(protocol.LAUNCHER_WAITS, token=token)
    while not is_ordered():
        time.sleep(protocol.POLL_SECONDS)

    launcher = os.getpid()
    watcher = os.fork()  # a thread could not run while `torchrun` waits for its store
    if watcher == 0:
        _watch(launcher, is_ordered)
    try:
        _run_torchrun(launch, worker_arguments)
        files = model_files.survey(Path(launch.checkpoints))
        protocol.emit(protocol.LAUNCHER_FINISHED, token=token, files=json.dumps(files))
    finally:
        os.kill(watcher, signal.SIGKILL)  # a machine restarts only after its last process has ended


def _watch(launcher: int, is_ordered: Callable[[], bool]) -> NoReturn:
    """Stop the launcher once its order is withdrawn."""
    while is_ordered() and os.getppid() == launcher:
        time.sleep(protocol.POLL_SECONDS)
    with suppress(ProcessLookupError):
        os.kill(launcher, signal.SIGTERM)
        time.sleep(_GRACE_SECONDS)
        os.kill(launcher, signal.SIGKILL)
    os._exit(0)


def _run_torchrun(launch: protocol.Launch, worker_arguments: list[str]) -> None:
    resume = launch.resume if launch.resume_function is None else pkgutil.resolve_name(launch.resume_function)
    command = launch.command.with_arguments(restart_arguments(resume, Path(launch.checkpoints).absolute()))
    for_workers = msgspec.structs.replace(launch, command=command)
    os.environ[protocol.LAUNCH_VARIABLE] = msgspec.json.encode(for_workers).decode()

    first = launch.machines[0]
    options = [f"--nnodes={len(launch.machines)}", f"--nproc-per-node={launch.ranks_per_machine}"]
    options.append("--monitor-interval=1")
    if launch.is_elastic:
        options += ["--rdzv-backend=c10d", f"--rdzv-endpoint={first}:{_PORT}", "--rdzv-id=job"]
        options.append(f"--max-restarts={_MAX_RESTARTS}")
    else:
        node_rank = launch.machines.index(os.environ["PEER"])
        options += [f"--node-rank={node_rank}", f"--master-addr={first}", f"--master-port={_PORT}"]
    torchrun.main([*options, *worker_arguments])
