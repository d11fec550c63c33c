"""What the examples of a property look like: independent of each other, with faults that leave the system time to work."""

from unittest.mock import patch

import pytest
from hypothesis import currently_in_test_context, find

from simharness import SimulationMachine, fault, faults, meshes
from simharness.search import session_options
from simharness.search.judge import Judge
from simharness.search.options import Options
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.scenario.faults.network import Heal, Partition
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario_files.emit import emit
from simharness.support.units import NS_PER_MS
from tests.stateful.running import explore
from tests.stateful.toy import StreamKind


class Streams(SimulationMachine):
    """Nothing can fail."""

    scenarios = meshes(StreamKind(), peers=3)
    faults = faults(fault.Partition, fault.Heal, fault.PeerKill, fault.PeerResurrect)
    assertions = (EventCount(event_kind="Got", max=10**9),)
    max_duration_ms = 4_000
    max_examples = 30


def examples() -> list[object]:
    """Return the scenarios of all examples."""
    found: list[object] = []
    judge = Judge.judge

    def record(self, example, origin, **options):
        assert not currently_in_test_context(), "the judge shrinks, so it must run after the example"
        found.append(example.run.scenario)
        return judge(self, example, origin, **options)

    with patch.object(Judge, "judge", record):
        _, error = explore(Streams)
    assert error is None
    return found


@pytest.mark.slow
def test_only_the_first_example_is_empty() -> None:
    """The first example lasts the whole time and has no faults. The others have faults, and none repeats another one."""
    first, *others = examples()
    assert len(others) == Streams.max_examples - 1
    assert (first.duration_ns, first.mutations, first.triggered) == (4_000 * NS_PER_MS, (), ())
    assert sum(not (each.mutations or each.triggered) for each in others) <= len(others) // 10
    assert len({emit(each) for each in others}) == len(others)


def test_a_lasting_fault_ends_by_itself() -> None:
    """A partition is healed and a killed peer started again after the drawn time, unless that happened before."""
    with session_options.using(Options()):
        machine = Streams()

        machine._start(find(meshes(StreamKind(), peers=3), lambda _: True), ())
        machine.partition(fault=Partition(at_ns=0, peers_a=("a",), peers_b=("b", "c")), lasts_ms=300)
        machine.peer_kill(fault=PeerKill(at_ns=0, peer="b"), lasts_ms=200)
        machine.advance(ms=1_000)
        ends = [(type(one), one.at_ns // NS_PER_MS) for one in machine.run.mutations[2:]]
        assert ends == [(PeerResurrect, 200), (Heal, 300)]
        assert not machine.run.fault_state.in_force
        machine.run.close()
