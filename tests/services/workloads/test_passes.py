"""The shrinker's passes for the long examples of a workload."""

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.processes.shared.interactions import Site
from simharness.search.shrink.passes import faults_with_ends
from simharness.services.faults.workload_passes import with_less_work, with_one_action_moved, with_simpler_start
from simharness.services.shared.service_table import WorkloadPace, pace_of, with_pace
from simharness.simulator.plugins.driver_kind import Landmarks
from simharness.simulator.scenario.faults.network import Heal, Partition
from simharness.simulator.scenario.faults.peers import PeerPause
from simharness.simulator.scenario.triggers import After, Triggered
from tests.services.apps import plan_cases as cases
from tests.services.test_runs import scenario_of
from tests.services.test_search import search_of

S = sim.NS_PER_S
MS = sim.NS_PER_MS
BEGAN_NS = 2 * S
LANDMARKS = Landmarks(BEGAN_NS, leaders=((BEGAN_NS, "db-1"), (12 * S, "db-3")))


def at(ms, mutation):
    return Triggered(after=After(event="FaultsBegan", delay_ns=ms * MS), mutation=mutation)


def after(event, nth, ms, mutation):
    site = Site(service="db", type="reply", other="test", summary=event)
    return Triggered(after=After(event="ProgramInteraction", site=site, nth=nth, delay_ns=ms * MS), mutation=mutation)


def long_plan(pace=WorkloadPace(work_ns=30 * S)):  # noqa: B008  # it is frozen
    slow_disk = sim.fault.SlowDisk(at_ns=0, peer="db-2", delay_ns=50 * MS, duration_ns=30 * S)
    pauses = [at(second * 1_000, PeerPause(at_ns=0, peer="db-1", duration_ns=S)) for second in (3, 6, 9)]
    cut = at(20_130, Partition(at_ns=0, peers_a=("db-3",), peers_b=("db-1", "db-2")))
    last = at(21_020, PeerPause(at_ns=0, peer="db-2", duration_ns=S))
    entries = (at(0, slow_disk), *pauses, cut, at(23_130, Heal(at_ns=0)), last)
    aimed = {entry: replace(entry.mutation, at_ns=BEGAN_NS + entry.after.delay_ns) for entry in entries}
    return replace(with_pace(scenario_of(cases.fails_over_quickly), pace), triggered=entries), aimed


def test_the_work_and_its_background_end_soon_after_the_last_fault():
    shorter = with_less_work(*long_plan(), LANDMARKS)
    assert pace_of(shorter).work_ns == 22 * S
    assert shorter.triggered[0].mutation.duration_ns == 24 * S


def test_the_last_faults_move_by_whole_rounds_and_hit_the_first_leader():
    scenario, aimed = long_plan()
    quiet, moved, *_ = with_simpler_start(scenario, aimed, LANDMARKS)
    assert quiet.triggered == scenario.triggered[1:]
    assert [
        (entry.after.delay_ns // MS, entry.mutation.kind, entry.mutation.peers_hit()) for entry in moved.triggered
    ] == [
        (0, "slow_disk", ("db-2",)),
        (1_130, "partition", ("db-1", "db-3", "db-2")),
        (4_130, "heal", ()),
        (2_020, "peer_pause", ("db-2",)),
    ]
    assert pace_of(moved).work_ns == 3 * S


def test_an_action_moves_to_early_rounds_with_the_crash_that_follows_it():
    scenario, aimed = long_plan(WorkloadPace(work_ns=30 * S, round_ns=S))
    action = after("PUT", 52, 100, sim.fault.OperatorAction(at_ns=0, peer="db-3", name="compact"))
    crash = after("COMPACT", 9, 30, sim.fault.ProcessExit(at_ns=0, peer="db-3"))
    start = after("COMPACT", 9, 530, sim.fault.PeerResurrect(at_ns=0, peer="db-3"))
    aimed |= {entry: replace(entry.mutation, at_ns=ms * MS) for entry, ms in ((action, 28_100), (crash, 28_150))}
    scenario = replace(scenario, triggered=(*scenario.triggered, action, crash, start))
    candidates = list(with_one_action_moved(scenario, aimed, LANDMARKS))
    assert {moved.triggered[0].mutation.kind for moved in candidates} == {"slow_disk"}
    candidates = [replace(moved, triggered=moved.triggered[1:]) for moved in candidates]
    assert {moved.triggered[0].after.nth for moved in candidates} == {2, 4, 6, 12}  # two in each round
    assert len({moved.test.seed for moved in candidates}) == len(candidates) > 12
    for moved in candidates:
        nth = moved.triggered[0].after.nth
        assert [(entry.after.site, entry.after.nth) for entry in moved.triggered] == [(action.after.site, nth)] * 3
        assert {entry.mutation.peer for entry in moved.triggered} == {"db-1"}
    delays = [tuple(entry.after.delay_ns // MS for entry in moved.triggered) for moved in candidates]
    assert list(dict.fromkeys(delays)) == [(100, 150, 650), (100, 175, 675), (100, 200, 700)]
    assert pace_of(candidates[0]).work_ns == 2 * S


@pytest.mark.parametrize("end_event", ["COMPACT", "GET"])
def test_each_moved_fault_keeps_its_end(end_event):
    scenario, aimed = long_plan()
    action = after("PUT", 52, 100, sim.fault.OperatorAction(at_ns=0, peer="db-3", name="compact"))
    crash = after("COMPACT", 9, 30, sim.fault.ProcessExit(at_ns=0, peer="db-3"))
    start = after(end_event, 9, 530, sim.fault.PeerResurrect(at_ns=0, peer="db-3"))
    aimed |= {entry: replace(entry.mutation, at_ns=ms * MS) for entry, ms in ((action, 28_100), (crash, 28_150))}
    scenario = replace(scenario, triggered=(*scenario.triggered, action, crash, start))
    kinds = set()
    for moved in with_simpler_start(scenario, aimed, LANDMARKS):
        for first, *ends in faults_with_ends(moved):
            fault = moved.triggered[first].mutation
            kinds.add(fault.kind)
            assert bool(ends) == isinstance(fault, Partition | sim.fault.ProcessExit)
    assert kinds >= {"partition", "process_exit"}


def test_an_old_start_goes_first():
    scenario, aimed = long_plan(WorkloadPace(work_ns=30 * S, age_ns=130 * S))
    young = next(with_simpler_start(scenario, aimed, LANDMARKS))
    assert (pace_of(young).age_ns, young.triggered) == (0, scenario.triggered)


@pytest.mark.slow
def test_a_search_shrinks_a_dense_plan():
    _, failure = search_of(cases.forgets)
    assert [entry.mutation.kind for entry in failure.scenario.triggered] == ["restart"]
    assert pace_of(failure.scenario).work_ns <= 3 * S
