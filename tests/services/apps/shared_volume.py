"""One machine saves checkpoints to a volume, and another machine and the test read them."""

import sqlite3
from contextlib import closing, suppress
from pathlib import Path

import simharness as sim
from simharness.consistency.guest.sqlite_state import sqlite_readers

SYSTEM = sim.system(
    writer=sim.service(commands={"save": "echo 42 > saved/last"}, volumes=["saved"]),
    reader=sim.service(commands={"load": "cat saved/last"}, volumes=["saved"]),
    test={"volumes": ["saved"]},
    directory=".",
)


@sim.test(SYSTEM)
def reads_the_checkpoint(world):
    assert list(Path("saved").iterdir()) == []
    with world.faults(sim.fault.ProcessExit, linger_seconds=0), suppress(OSError):
        world.run("save", check=False)
    world.run("save")
    assert world.run("load").stdout == Path("saved/last").read_text() == "42\n"


@sim.test(SYSTEM)
def expects_a_whole_checkpoint(world):
    with world.faults(sim.fault.ProcessExit, linger_seconds=0), suppress(OSError):
        world.run("save", check=False)
    assert [path.read_text() for path in Path("saved").iterdir()] in ([], ["42\n"])


@sim.test(SYSTEM)
def sees_rows_on_the_volume(world):  # noqa: ARG001
    reader = sqlite_readers(SYSTEM)["reader"]
    with closing(sqlite3.connect("saved/steps.db")) as db, db:
        db.execute("CREATE TABLE steps (step)")
        db.execute("INSERT INTO steps VALUES (1)")
    assert reader.changes()
