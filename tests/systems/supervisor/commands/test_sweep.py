"""`simharness supervisor sweep`."""

import pytest

from simharness.sweep.guided_search import ExampleId
from simharness.systems.supervisor.config import NO_DEFECTS
from simharness.systems.supervisor.sweep import Worlds
from tests.cli.support import Terminal

SWEEP = ("supervisor", "sweep", "--guided")


def test_a_file_of_other_defects_is_refused(simharness: Terminal) -> None:
    words = (*SWEEP, "--seeds", "0..2", "--out", "rows", "--json")
    assert simharness(*words).json == {"runs": 2, "invariant": None}
    assert simharness(*words, "--defect", "LOCAL_CHOICE").code == 2


def test_watching_a_run_for_the_guide_does_not_change_it() -> None:
    """Each job begins with an attempt whose result is not known yet. Later the chosen object waits for a node."""
    blind, guided = (Worlds("slurm", NO_DEFECTS).row_of(ExampleId(1, kept)) for kept in (None, {}))
    assert blind.items() <= guided.items()
    assert {"attempt unresolved", "canonical pending"} <= guided["patterns"].keys()
    assert {name.split()[0] for name in guided["sizes"]} == {"steps", "lock", "density", "supervisors"}


@pytest.mark.slow
def test_rows_on_a_cluster_are_those_of_one_process(simharness: Terminal) -> None:
    pytest.importorskip("distributed")
    simharness(*SWEEP, "--seeds", "0..40", "--jobs", "1", "--out", "alone")
    simharness(*SWEEP, "--seeds", "0..40", "--jobs", "2", "--out", "cluster", "--dask")
    alone, cluster = (simharness.directory.joinpath(name).read_bytes() for name in ("alone", "cluster"))
    assert (cluster, cluster.count(b"\n")) == (alone, 40)


@pytest.mark.slow
def test_a_failing_variant_is_minimised_and_replays(simharness: Terminal) -> None:
    """The result is the same on two processes, and from the row file. The plain example of that seed passes."""
    bug = ("--defect", "OPEN_DURING_REQUEUE", "--json")
    found = simharness(*SWEEP, "--seeds", "1000..2000", "--jobs", "2", "--out", "rows", *bug)
    assert found.code == 1
    assert simharness(*SWEEP, "--seeds", "1000..2000", "--jobs", "1", "--out", "rows", *bug).json == found.json
    assert simharness(*found.json["replay"].split()[1:], "--json").json["violated"] == found.json["invariant"]
    assert simharness("supervisor", "sweep", "--seed", str(999 + found.json["runs"]), *bug).code == 0
