"""Service tests of the scripts in this directory."""

import simharness as sim
from simharness.systems.training import pytorch


def resume_arguments(checkpoints):
    return ["--resume", *sorted(checkpoints.iterdir())]


def cluster(command, machines, checkpoints=".", ranks=2, **settings):
    return pytorch.Cluster(pytorch.Job(command, ranks=ranks, checkpoints=checkpoints, **settings), machines=machines)


TWO_MACHINES = cluster("variants.py needs_resume starts_warm exports_on_each_rank", 2, "saved", resume=resume_arguments)
ONE_MACHINE = cluster("train.py", 1)
ONE_RANK = cluster("variants.py", 1, "saved", ranks=1)
NO_FSYNC = cluster("train.py --bug no_fsync", 1)
SCHEDULER_LOST = cluster("train.py --bug scheduler_lost", 2)
FORGETS = cluster("variants.py forgets_torn_checkpoint", 1, "saved", ranks=1)
KEEPS_FIRST = cluster("variants.py keeps_first_checkpoint", 1, "saved", ranks=1)
TRUSTS_EXPORT = cluster("variants.py syncs trusts_export uploads", 1, "saved", ranks=1)
OUTDATED_EXPORT = cluster("variants.py exports_each_epoch evaluates", 1, "saved", ranks=1)
FAILS_AT_THE_END = cluster("variants.py fails_without_message", 1, "saved", ranks=1)
NEVER_RESUMES = cluster("variants.py never_resumes", 1, "saved")


@sim.test(TWO_MACHINES.system)
def two_machines(world):
    TWO_MACHINES.check(world)


@sim.test(ONE_MACHINE.system)
def one_machine(world):
    ONE_MACHINE.check(world)


@sim.test(ONE_RANK.system)
def one_rank(world):
    ONE_RANK.check(world, sim.fault.ProcessExit, sim.fault.ProcessSignal)


@sim.test(NO_FSYNC.system)
def no_fsync(world):
    NO_FSYNC.check(world)


@sim.test(SCHEDULER_LOST.system)
def scheduler_lost(world):
    SCHEDULER_LOST.check(world)


@sim.test(FORGETS.system)
def forgets_torn_checkpoint(world):
    FORGETS.check(world)


@sim.test(KEEPS_FIRST.system)
def keeps_first_checkpoint(world):
    KEEPS_FIRST.check(world)


@sim.test(TRUSTS_EXPORT.system)
def trusts_export(world):
    TRUSTS_EXPORT.check(world)


@sim.test(OUTDATED_EXPORT.system)
def outdated_export(world):
    OUTDATED_EXPORT.check(world, sim.fault.ProcessExit)


@sim.test(NEVER_RESUMES.system)
def never_resumes(world):
    NEVER_RESUMES.check(world)


@sim.test(FAILS_AT_THE_END.system)
def fails_at_the_end(world):
    FAILS_AT_THE_END.check(world, sim.fault.ProcessExit)
