"""Which example of real processes runs again, as the check of determinism."""

from types import SimpleNamespace

import pytest

from simharness.search.result import DeterminismChecks
from simharness.simulator.scenario.faults.peers import PeerPause

PAUSE = PeerPause(at_ns=0, peer="a", duration_ns=1)


def example(number, records, faults):
    run = SimpleNamespace(records=range(records), scenario=number)
    effects = SimpleNamespace(effective=[PAUSE] * faults)
    fields = {"run": run, "effects": effects, "snapshots": SimpleNamespace(is_reused=number > 0), "recording": None}
    return SimpleNamespace(**fields, _replace=lambda **_: number)


@pytest.mark.parametrize(
    ("sizes", "chosen"),
    [
        ([(10, 0), (5, 0), (40, 1), (20, 1), (90, 1)], 3),  # all cost too much, so the cheapest with a fault
        ([(10, 0), *[(100, 1)] * 20, (60, 1), (30, 1), (100, 1)], 21),  # the largest within a 30th of the search
        ([(10, 0), *[(100, 1)] * 40, (130, 1), (200, 0)], 41),
    ],
)
def test_it_has_faults_and_is_a_small_part_of_the_search(sizes, chosen):
    checks = DeterminismChecks()
    for number, (records, faults) in enumerate(sizes):
        checks.keep_if_largest(example(number, records, faults), is_reference=True)
    assert checks.reference == chosen
