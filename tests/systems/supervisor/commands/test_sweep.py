"""`simharness supervisor sweep`."""

import pytest

from simharness.systems.supervisor.config import NO_BUGS
from simharness.systems.supervisor.sweep import Worlds
from tests.cli.support import Terminal

SWEEP = ("supervisor", "sweep")


def test_a_file_of_other_bugs_is_refused(simharness: Terminal) -> None:
    words = (*SWEEP, "--seeds", "0..2", "--out", "rows", "--json")
    assert simharness(*words).json == {"runs": 2, "invariant": None}
    assert simharness(*words, "--bug", "LOCAL_CHOICE").code == 2


def test_each_second_world_is_large() -> None:
    profiles = [Worlds("slurm", NO_BUGS).run(seed).profile for seed in (0, 1, 3)]
    sizes = [(profile.steps, profile.supervisors, profile.lock) for profile in profiles]
    assert sizes[0] != sizes[1] == sizes[2] == (1_200, 3, "everyone")


@pytest.mark.slow
def test_rows_on_a_cluster_are_those_of_one_process(simharness: Terminal) -> None:
    pytest.importorskip("distributed")
    simharness(*SWEEP, "--seeds", "0..40", "--jobs", "1", "--out", "alone")
    simharness(*SWEEP, "--seeds", "0..40", "--jobs", "2", "--out", "cluster", "--dask")
    alone, cluster = (simharness.directory.joinpath(name).read_bytes() for name in ("alone", "cluster"))
    assert (cluster, cluster.count(b"\n")) == (alone, 40)


@pytest.mark.slow
def test_a_failing_seed_is_minimised_and_replays(simharness: Terminal) -> None:
    """The result is the same on two processes, and from the row file."""
    bug = ("--bug", "OPEN_DURING_REQUEUE", "--json")
    found = simharness(*SWEEP, "--seeds", "1000..2000", "--jobs", "2", "--out", "rows", *bug)
    assert found.code == 1
    assert simharness(*SWEEP, "--seeds", "1000..2000", "--jobs", "1", "--out", "rows", *bug).json == found.json
    assert simharness(*found.json["replay"].split()[1:], "--json").json["violated"] == found.json["invariant"]
    assert simharness("supervisor", "sweep", "--seed", str(999 + found.json["runs"]), *bug).code == 1
