"""A worker of `torchrun` in the simulator: run the script under the probe, and emit its records as events."""

import os
import time
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from simharness.systems.training.pytorch import cluster_protocol as protocol
from simharness.systems.training.pytorch.guest.probe import Probe
from simharness.systems.training.pytorch.guest.script import run_script
from simharness.systems.training.pytorch.records import LoaderPass, Step, torchrun_variables

_STEP_SECONDS: Final = 0.5
"""Computing takes no virtual time. Without this, the job would be over before most faults strike."""


def main() -> None:
    """Run the command that the launcher has chosen."""
    launch = msgspec.json.decode(os.environ[protocol.LAUNCH_VARIABLE], type=protocol.Launch)
    project = Path.cwd()
    os.chdir(launch.working_directory)
    token = protocol.new_token()
    protocol.emit(protocol.RANK_STARTED, rank=int(os.environ["RANK"]), token=token)
    if os.environ["WORLD_SIZE"] == "1":
        for name in torchrun_variables(rank=0, ranks=1):
            os.environ.pop(name, None)

    def report(record: LoaderPass | Step) -> None:
        protocol.emit(protocol.RECORD, token=token, record=msgspec.json.encode(record).decode())

    Probe(report, partial(time.sleep, _STEP_SECONDS), is_frozen=False).install()
    try:
        run_script(launch.command, project)
    except SystemExit as exit_request:
        if exit_request.code:
            raise
    protocol.emit(protocol.RANK_FINISHED)


if __name__ == "__main__":
    main()
