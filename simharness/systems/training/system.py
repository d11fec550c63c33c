"""Register the training system as a plugin.

The entries are import paths, so that a module is loaded only when it is needed.
"""

from typing import Final

from simharness.extension import Option, Plugin, Subcommand
from simharness.simulator.plugins.registry import LIBRARY

SYSTEM: Final = Plugin(
    kinds={
        "train_hub": "simharness.systems.training.kind:KIND_HUB",
        "train_worker": "simharness.systems.training.kind:KIND_WORKER",
    },
    assertions={
        "train_update_matches_reference": "simharness.systems.training.assertions:TrainUpdateMatchesReference",
        "train_replicas_identical": "simharness.systems.training.assertions:TrainReplicasIdentical",
        "train_sample_accounting": "simharness.systems.training.assertions:TrainSampleAccounting",
        "train_step_order": "simharness.systems.training.assertions:TrainStepOrder",
        "train_weights": "simharness.systems.training.assertions:TrainWeights",
        "train_provenance": "simharness.systems.training.assertions:TrainProvenance",
        "train_progress": "simharness.systems.training.assertions:TrainProgress",
    },
    properties={
        "ring_under_faults": f"{LIBRARY}/training/test_jobs.py:RingUnderFaults",
        "server_under_faults": f"{LIBRARY}/training/test_jobs.py:ServerUnderFaults",
        "ring_with_faulty_minority": f"{LIBRARY}/training/test_progress.py:RingWithFaultyMinority",
        "server_with_faulty_minority": f"{LIBRARY}/training/test_progress.py:ServerWithFaultyMinority",
        "ring_stops": f"{LIBRARY}/training/test_progress.py:RingStops",
        "server_stops": f"{LIBRARY}/training/test_progress.py:ServerStops",
    },
    targets={"training": "simharness.systems.training.sweep:Jobs"},
    bugs="simharness.systems.training.planted_bugs:BUGS",
    options={
        "bug": Option(
            {"train_hub": "bugs", "train_worker": "bugs"},
            "simharness.systems.training.config:TrainingBug",
            is_list=True,
        )
    },
    commands={
        "training": Subcommand(
            "simharness.systems.training.commands.training",
            "data-parallel training: scenarios and reports",
            "0 Pass, 1 Fail or out of tolerance, 2 bad input, 3 Inconclusive, 4 run aborted",
        )
    },
)
