"""`simharness supervisor sweep`."""

import pytest

from tests.cli.support import Terminal

SWEEP = ("supervisor", "sweep", "--guided")


def test_a_file_of_other_defects_is_refused(simharness: Terminal) -> None:
    words = (*SWEEP, "--seeds", "0..2", "--out", "rows", "--json")
    assert simharness(*words).json == {"runs": 2, "invariant": None}
    assert simharness(*words, "--defect", "LOCAL_CHOICE").code == 2


@pytest.mark.slow
def test_a_failing_variant_is_minimised_and_replays(simharness: Terminal) -> None:
    """The result is the same on two processes, and from the row file. The plain example of that seed passes."""
    bug = ("--defect", "OPEN_DURING_REQUEUE", "--json")
    found = simharness(*SWEEP, "--seeds", "0..1000", "--jobs", "2", "--out", "rows", *bug)
    assert found.code == 1
    assert simharness(*SWEEP, "--seeds", "0..1000", "--jobs", "1", "--out", "rows", *bug).json == found.json
    assert simharness(*found.json["replay"].split()[1:], "--json").json["violated"] == found.json["invariant"]
    assert simharness("supervisor", "sweep", "--seed", str(found.json["runs"] - 1), *bug).code == 0
