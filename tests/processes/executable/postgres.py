"""PostgreSQL under power cuts, and outside the simulation."""

import os
import random
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from properties.real.libraries.postgresql import postgres
from simharness.processes.executable.command import find_program
from simharness.simulator.scenario.faults.disks import DiskCrash
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import Mutation  # noqa: TC001  # its module is loaded anyway
from tests.processes.executable.support import run
from tests.processes.running import Ran, S

_MS = S // 1000
_NOBODY = 65_534


def installed(name: str) -> str:
    """Return the path of a program."""
    path = find_program(name, {"files": {}, "env": {}})
    assert path is not None
    return path


@contextmanager
def real_directory() -> Iterator[str]:
    """Make a directory in which `run_real` can write."""
    directory = tempfile.mkdtemp(dir="/tmp")  # another user cannot enter pytest's
    try:
        Path(directory).chmod(0o777)
        yield directory
    finally:
        shutil.rmtree(directory)


def run_real(directory: str, *command: str) -> str:
    """Run a command outside the simulation, and return its output. PostgreSQL refuses to run as root."""
    done = subprocess.run(
        [installed(command[0]), *command[1:]],
        cwd=directory,
        env={"PATH": os.defpath, "PGHOST": directory, "PGUSER": "postgres", "LANG": "C.UTF-8"},
        user=None if os.geteuid() else _NOBODY,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def run_with_power_cuts(count: int, seed: int, *settings: str) -> Ran:
    """Take orders, and cut the power once a second: in turn by a kill, and twice just before a write or sync of the server."""
    rng = random.Random(seed)  # noqa: S311  # it is seeded
    cuts: list[Mutation] = []
    for number in range(count):
        at_ns = number * S + rng.randrange(300, 400) * _MS
        if number % 3:
            kept_ppm = rng.choice([0, rng.randrange(1_000_000)])
            cuts.append(
                DiskCrash(at_ns=at_ns, peer="db", nth=rng.randint(1, 40), duration_ns=600 * _MS, kept_ppm=kept_ppm)
            )
        else:
            cuts += [PeerKill(at_ns=at_ns + 300 * _MS, peer="db"), PeerResurrect(at_ns=at_ns + 600 * _MS, peer="db")]
    peers = {
        "db": postgres(*settings, power_loss=True),
        "a": {"entry": "properties.real.libraries.public.postgres_commits:main"},
    }
    return run(peers, seconds=count + 3, mutations=tuple(cuts), seed=seed)
