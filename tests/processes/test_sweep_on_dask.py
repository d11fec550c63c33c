"""`simharness sweep --dask` with programs."""

import subprocess
from pathlib import Path

import pytest

from tests.cli.support import Terminal, command, environment
from tests.sweep.test_dask_cluster import Cluster, cluster  # noqa: F401  # a fixture

pytestmark = [pytest.mark.slow, pytest.mark.nightly, pytest.mark.filterwarnings("ignore")]

_PROGRAM = """
import socket, time

def main():
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind(("", 9))
        while socket.gethostname() == "a":
            udp.sendto(*udp.recvfrom(9))
        udp.settimeout(1)
        while True:
            time.sleep(0.2)
            udp.sendto(b"ping", ("a", 9))
            udp.recv(9)
"""
_PROPERTY = """
import simharness as sim

class Asking(sim.SimulationMachine):
    scenarios = sim.meshes("program", peers=2, config={"entry": "asking:main"})
    faults = sim.faults(sim.fault.PeerPause)
    assertions = (sim.EventCount(event_kind="ProgramFailed", max=0),)
    max_duration_ms = 4_000

TestAsking = Asking.TestCase
"""


def test_unmodified_programs_give_the_same_rows(simharness: Terminal, cluster: Cluster) -> None:  # noqa: F811
    """The program and its property lie in the directory of the command. A pause lets a request time out."""
    simharness.directory.joinpath("asking.py").write_text(_PROGRAM, "utf-8")
    simharness.directory.joinpath("test_asking.py").write_text(_PROPERTY, "utf-8")
    for name, workers in {"local": ("--jobs", "1"), "cluster": ("--dask", cluster[0])}.items():
        said = simharness("sweep", "test_asking.py::TestAsking", "--seeds", "0..12", "--out", name, "--json", *workers)
        assert (said.code, sorted(said.json["outcomes"])) == (1, ["Fail", "Pass"])
    assert simharness.directory.joinpath("cluster").read_bytes() == simharness.directory.joinpath("local").read_bytes()
    assert simharness(*said.json["first_failing"]["replay"].split()[1:]).code == 1


@pytest.mark.parametrize("where", [(), ("--dask",)])
def test_workers_leave_no_files_of_programs(tmp_path: Path, where: tuple[str, ...]) -> None:
    """The pipes of the command close only when the last of its processes has ended."""
    tmp_path.joinpath("asking.py").write_text(_PROGRAM, "utf-8")
    tmp_path.joinpath("test_asking.py").write_text(_PROPERTY, "utf-8")
    words = command("sweep", "test_asking.py::TestAsking", "--seeds", "0..6", "--jobs", "2", *where)
    done = subprocess.run(
        words, cwd=tmp_path, env=environment() | {"TMPDIR": str(tmp_path)}, capture_output=True, check=False
    )
    assert (b"6 seeds" in done.stdout, list(tmp_path.glob("simharness-*"))) == (True, [])
