"""A property repeats a fault after many events. Shrinking removes such faults in a few runs."""

from msgspec.structs import replace

from simharness.search.shrink.passes import without_series, without_spare_ends, without_unused
from simharness.simulator.run import engine_for
from simharness.simulator.scenario.faults.network import Heal, Partition
from simharness.simulator.scenario.faults.peers import PeerPause
from simharness.simulator.scenario.triggers import OTHERS, RECORDER, After, Triggered
from tests.benchmarks.meshes import KINDS, Dropped, echo_text, loaded

SECOND = 10**9


def after(nth: int, mutation, delay_ns: int = 0) -> Triggered:
    return Triggered(after=After(event="EchoReceived", nth=nth, delay_ns=delay_ns), mutation=mutation)


CUT = Partition(at_ns=0, peers_a=(RECORDER,), peers_b=(OTHERS,))
PAUSES = tuple(after(nth, PeerPause(at_ns=0, peer=RECORDER, duration_ns=1)) for nth in (1, 2, 9_999))
CUTS = tuple(one for nth in (5, 9_999) for one in (after(nth, CUT), after(nth, Heal(at_ns=0), 2 * SECOND)))
SCENARIO = replace(loaded(echo_text(2, SECOND, records=True)), triggered=PAUSES + CUTS)


def test_faults_that_never_came_go_at_once() -> None:
    """The end of a fault that came stays, although the run ends before it."""
    engine = engine_for(SCENARIO, KINDS, Dropped())
    engine.run()
    (smaller,) = without_unused(SCENARIO, engine.applied_triggers())
    assert smaller.triggered == PAUSES[:2] + CUTS[:2]
    assert list(without_unused(smaller, engine.applied_triggers())) == []


def test_a_series_goes_or_keeps_its_first_fault() -> None:
    """Each cut keeps its end."""
    candidates = {one.triggered for one in without_series(SCENARIO)}
    assert candidates == {PAUSES, CUTS, PAUSES[:1] + CUTS, PAUSES + CUTS[:2]}


def test_one_of_many_possible_ends_stays() -> None:
    """A cut at a fixed time does not keep the ends of all cuts that were removed."""
    heals = tuple(after(nth, Heal(at_ns=0), SECOND) for nth in (1, 2, 2, 3))
    scenario = replace(SCENARIO, mutations=(Partition(at_ns=0, peers_a=("a",), peers_b=("b",)),), triggered=heals)
    assert [smaller.triggered for smaller in without_spare_ends(scenario)] == [heals[:1], heals[1:2], heals[3:]]
    assert list(without_spare_ends(SCENARIO)) == []
