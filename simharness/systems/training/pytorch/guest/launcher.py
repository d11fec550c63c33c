"""The command of a simulated machine: wait for the scheduler's order, and run `torchrun`. See `cluster_protocol.py`."""

import os
import pkgutil
import signal
import sys
import time
from pathlib import Path
from typing import Final

import msgspec
from torch.distributed import run as torchrun

from simharness.systems.training.pytorch import cluster_protocol as protocol
from simharness.systems.training.pytorch.job import restart_arguments

_PORT: Final = 29400
_MAX_RESTARTS: Final = 10
_GRACE_SECONDS: Final = 3


def main() -> None:
    """Run one launch. The machine's restart policy then starts the next launcher."""
    _, launch_json, *worker_arguments = sys.argv
    launch = msgspec.json.decode(launch_json, type=protocol.Launch)
    order = Path(protocol.ORDERS, os.environ["PEER"])
    token = protocol.new_token()

    def wait_until(*, is_ordered: bool) -> None:
        while (order.exists() and order.read_text(encoding="ascii") == token) is not is_ordered:
            time.sleep(protocol.POLL_SECONDS)

    protocol.emit(protocol.LAUNCHER_WAITS, token=token)
    wait_until(is_ordered=True)
    launcher = os.getpid()
    watcher = os.fork()
    if watcher == 0:  # a thread could not run while `torchrun` waits for its store
        wait_until(is_ordered=False)
        os.kill(launcher, signal.SIGTERM)
        time.sleep(_GRACE_SECONDS)
        os.kill(launcher, signal.SIGKILL)
        os._exit(0)

    resume = launch.resume if launch.resume_function is None else pkgutil.resolve_name(launch.resume_function)
    command = launch.command.with_arguments(restart_arguments(resume, Path(launch.checkpoints).absolute()))
    os.environ[protocol.LAUNCH_VARIABLE] = msgspec.json.encode(
        msgspec.structs.replace(launch, command=command)
    ).decode()
    torchrun.main([*_torchrun_options(launch), *worker_arguments])
    protocol.emit(protocol.LAUNCHER_FINISHED, token=token)
    os.kill(watcher, signal.SIGKILL)  # otherwise the machine would take it for a daemon, and stay up


def _torchrun_options(launch: protocol.Launch) -> list[str]:
    first = launch.machines[0]
    options = [
        f"--nnodes={len(launch.machines)}",
        f"--nproc-per-node={launch.ranks_per_machine}",
        "--monitor-interval=1",
    ]
    if launch.is_elastic:
        return [
            *options,
            f"--max-restarts={_MAX_RESTARTS}",
            "--rdzv-backend=c10d",
            f"--rdzv-endpoint={first}:{_PORT}",
            "--rdzv-id=job",
        ]
    node_rank = launch.machines.index(os.environ["PEER"])
    return [*options, f"--node-rank={node_rank}", f"--master-addr={first}", f"--master-port={_PORT}"]


if __name__ == "__main__":
    main()
