"""A worker of `torchrun` in the simulator: run the script under the probe, and emit its records as events."""

import os
import time
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from simharness.systems.training.pytorch import cluster_protocol as protocol
from simharness.systems.training.pytorch.guest.lister import Lister
from simharness.systems.training.pytorch.guest.probe import Probe
from simharness.systems.training.pytorch.guest.script import run_script
from simharness.systems.training.pytorch.records import Listing, Moment, Observation, torchrun_variables

_STEP_SECONDS: Final = 0.5
"""Computing takes no virtual time. Without this, the job would be over before most faults strike."""


def main() -> None:
    """Run the command that the launcher has chosen."""
    launch = msgspec.json.decode(os.environ[protocol.LAUNCH_VARIABLE], type=protocol.Launch)
    project = Path.cwd()
    checkpoints = project / launch.checkpoints
    os.chdir(launch.working_directory)
    rank = int(os.environ["RANK"])
    token = protocol.new_token()
    protocol.emit(protocol.RANK_STARTED, rank=rank, token=token)
    if os.environ["WORLD_SIZE"] == "1":  # a job with one rank runs as if without a launcher, as in `properties`
        for name in torchrun_variables(rank=0, ranks=1):
            os.environ.pop(name, None)

    def report(kind: str, record: Observation | Listing) -> None:
        protocol.emit(kind, token=token, record=msgspec.json.encode(record).decode())

    lister = Lister(checkpoints, partial(report, protocol.LISTING))

    def list_files(moment: Moment) -> None:
        if rank == 0 or moment is Moment.EXIT:
            lister.report(moment)

    def before_step() -> None:
        list_files(Moment.BEFORE_STEP)
        time.sleep(_STEP_SECONDS / 2)
        list_files(Moment.DURING_STEP)  # at the end of the step, another rank may already be saving
        time.sleep(_STEP_SECONDS / 2)

    Probe(partial(report, protocol.RECORD), before_step, is_frozen=False).install()
    list_files(Moment.START)
    run_script(launch.command, project)
    list_files(Moment.EXIT)
    protocol.emit(protocol.RANK_FINISHED)
