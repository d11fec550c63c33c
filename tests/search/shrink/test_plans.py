"""A plan shrinks in few runs: to fewer steps, then to fewer targets, then to shorter faults."""

from collections.abc import Iterable

import pytest
from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness.search.drawn_origin import DrawnOrigin
from simharness.search.draws.numbers import logarithmic
from simharness.search.faults.milder_faults import narrower_faults
from simharness.search.shrink.origin import Candidate
from simharness.search.shrink.passes import bisection_points, with_mutations
from simharness.search.shrink.plan_steps import steps_of
from simharness.search.shrink.resampling import with_last_steps_at_random_times
from simharness.search.shrink.shrinker import Progress, Shrinker
from simharness.simulator.checks.named_check import with_parameters
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.checks import CheckResult, Trace, check
from simharness.simulator.scenario.faults.network import Heal, Partition, RelayBuffer
from simharness.simulator.scenario.faults.peers import (
    PeerKill,
    PeerPause,
    PeerResurrect,
    ProcessExit,
    ProcessSignal,
    Restart,
)
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import After, Triggered
from simharness.support.units import NS_PER_MS as MS
from simharness.support.units import NS_PER_S as S
from tests.benchmarks.meshes import echo_text, loaded

BASE = loaded(echo_text(3, 10 * S, records=True, tick_ns=5 * S))
A, B, C = PEERS = tuple(peer.id for peer in BASE.peers)
FAULTS = sim.faults(
    *(Partition, Heal, PeerPause, PeerKill, ProcessSignal, PeerResurrect, Restart, RelayBuffer),
    duration_ms=logarithmic(50, 70_000),
)


def pauses(at_ms: int, *peers: str, ms: int = 100) -> list[Mutation]:
    return [PeerPause(at_ns=at_ms * MS, peer=peer, duration_ns=ms * MS) for peer in peers]


def isolation(at_ms: int, peer: str, ms: int) -> list[Mutation]:
    others = tuple(other for other in PEERS if other != peer)
    return [Partition(at_ns=at_ms * MS, peers_a=(peer,), peers_b=others), Heal(at_ns=(at_ms + ms) * MS)]


def after_first_echo(mutations: Iterable[Mutation]) -> list[Triggered]:
    return [
        Triggered(after=After(event="EchoReceived", delay_ns=mutation.at_ns), mutation=replace(mutation, at_ns=0))
        for mutation in mutations
    ]


def origin_of(base: Scenario = BASE, **fields) -> DrawnOrigin:
    return DrawnOrigin(
        scenarios=st.just(base), declared=base.assertions, choices=(), base=base, faults=FAULTS, is_whole=True, **fields
    )


@check
def leader_is_never_stale(trace: Trace, *, period_ms: int = 1, pause_count: int = 1) -> CheckResult:
    """Model a bug: the leader is paused for 300 ms, and cut off from C for 700 ms, from a multiple of `period_ms`.

    A leads until it restarts, and then B does. `pause_count` peers must be paused together.
    """
    faults = trace.scenario.mutations
    heals_ns = [fault.at_ns for fault in faults if isinstance(fault, Heal)]
    for cut in [fault for fault in faults if isinstance(fault, Partition)]:
        has_restarted = any(isinstance(fault, Restart) and fault.at_ns < cut.at_ns for fault in faults)
        leader = B if has_restarted else A
        is_cut = leader in cut.peers_a and C in cut.peers_b and cut.at_ns // MS % period_ms == 0
        is_long = min(at_ns for at_ns in heals_ns if at_ns > cut.at_ns) - cut.at_ns >= 700 * MS
        long_pauses = [fault for fault in faults if isinstance(fault, PeerPause) and fault.duration_ns >= 300 * MS]
        paused = [fault.peer for fault in long_pauses if fault.at_ns == cut.at_ns]
        if is_cut and is_long and leader in paused and len(paused) >= pause_count:
            return CheckResult(1, trace.events[:1])
    return CheckResult(1, [])


def shrink(plan: list[Mutation], **parameters: int) -> list[Progress]:
    """Return the state of the shrink after each run."""
    base = replace(BASE, assertions=(with_parameters(leader_is_never_stale, **parameters),))
    history: list[Progress] = []
    scenario = with_mutations(base, sorted(plan, key=lambda mutation: mutation.at_ns))
    shrinker = Shrinker(scenario, KINDS, origin=origin_of(base), progress=history.append)
    shrunk = shrinker.run()
    assert shrunk.complete
    return [*history, Progress(shrunk.runs, shrunk.scenario, 100)]


def plan_that_replaces_the_leader(start_ms: int) -> list[Mutation]:
    return [
        Restart(at_ns=start_ms * MS, peers=(A,), down_ns=100 * MS),
        *pauses(1_000, *PEERS),
        *isolation(1_500, C, 100),
        *isolation(2_000, B, 4_000),
        *pauses(2_000, B, C, ms=3_000),
        *pauses(7_000, *PEERS),
        *isolation(8_000, A, 100),
        *pauses(9_000, A, B),
    ]


def test_the_last_step_takes_the_place_of_the_first() -> None:
    """B is the leader only because of the first step, so removing steps alone cannot get rid of the restart."""
    history = shrink(plan_that_replaces_the_leader(500))
    cut = Partition(at_ns=500 * MS, peers_a=(A,), peers_b=(C,))
    assert history[-1].best.mutations == (cut, *pauses(500, A, ms=300), Heal(at_ns=1_200 * MS))
    assert min(state.runs for state in history if len(state.best.mutations) == 3) <= 14


def test_a_failure_that_needs_the_right_moment_gets_other_times() -> None:
    """The last step does not fail at the time of the first, which is an odd number of milliseconds."""
    history = shrink(plan_that_replaces_the_leader(501), period_ms=2, pause_count=2)
    assert Restart not in map(type, history[-1].best.mutations)


@pytest.mark.parametrize("count", range(1, 20))
def test_restarting_the_bisection_costs_no_more_than_a_binary_search(count: int) -> None:
    for lowest in range(count + 1):
        known, tried = count, set()
        while True:
            points = list(bisection_points(known))
            failing = [point for point in points if point >= lowest]
            tried |= {point for point in points if point < lowest} | set(failing[:1])
            if not failing:
                break
            known = failing[0]
        assert known == lowest
        assert len(tried) <= 1 + (count - 1).bit_length()


def test_steps_are_in_the_order_of_the_run() -> None:
    late, unused, *early = after_first_echo([*pauses(5, A), *pauses(1, A), *pauses(9, A, B)])
    scenario = with_mutations(BASE, [*pauses(20, C), late, unused, *early])
    aimed = [(late, *pauses(30, A)), *zip(early, pauses(10, A, B), strict=True)]
    assert steps_of(scenario, aimed) == (((3,), (4,)), ((0,),), ((1,),), ((2,),))


def test_a_spare_heal_is_no_step() -> None:
    cut, heal = isolation(100, A, 100)
    assert steps_of(with_mutations(BASE, [cut, heal, heal])) == (((0, 1), (2,)),)


def test_the_first_side_of_a_cut_keeps_a_peer_that_faults_may_hit() -> None:
    cut = Partition(at_ns=0, peers_a=(A, B), peers_b=(C,))
    assert list(narrower_faults(cut, replace(FAULTS, peers=(B,)), BASE)) == [replace(cut, peers_a=(B,))]


def test_a_fault_can_lose_one_of_its_links() -> None:
    links = tuple(LinkRef(source=source, target=target) for source, target in ((A, B), (A, C), (B, C)))
    fault = RelayBuffer(at_ns=0, links=links, floor_ns=MS, duration_ns=S)
    assert [len(variant.links) for variant in narrower_faults(fault, FAULTS, BASE)] == [1, 1, 1, 2, 2, 2]


def test_a_triggered_repair_comes_earlier() -> None:
    base = replace(BASE, assertions=(sim.EventCount(event_kind="Mutation", max=0),))
    outage = [PeerKill(at_ns=S, peer=A), PeerResurrect(at_ns=4 * S, peer=A)]
    shrunk = Shrinker(with_mutations(base, after_first_echo(outage)), KINDS, origin=origin_of(base)).run()
    assert [entry.after.delay_ns for entry in shrunk.scenario.triggered] == [S, S + 50 * MS]


def test_only_the_moved_faults_follow_an_earlier_event() -> None:
    scripted = Triggered(after=After(event="EchoReceived", nth=9), mutation=ProcessExit(at_ns=0, peer=A))
    base = with_mutations(BASE, [scripted])
    plan = [*pauses(100, A), replace(scripted, mutation=pauses(0, B)[0])]
    scenario = origin_of(base).start(with_mutations(base, [scripted, *plan]))
    best = Candidate(scenario, origin_of(base))
    triggers = [moved.triggered for moved, _ in with_last_steps_at_random_times(best, steps_of(scenario))]
    assert {first for first, _ in triggers} == {scripted}
    assert len({second.after.nth for _, second in triggers}) > 1


CUT, HEAL = isolation(2_000, B, 4_000)


@pytest.mark.parametrize(
    ("origin", "plan"),
    [
        pytest.param(origin_of(has_own_may=True), [CUT, HEAL], id="own may"),
        pytest.param(origin_of(quiet_from_ns=HEAL.at_ns), [CUT, HEAL], id="quiet phase"),
        pytest.param(origin_of(with_mutations(BASE, [HEAL])), [CUT, HEAL], id="scripted heal"),
        pytest.param(origin_of(), [HEAL, *after_first_echo([CUT])], id="unknown order"),
        pytest.param(origin_of(), [ProcessSignal(at_ns=S, peer=B), PeerResurrect(at_ns=5 * S, peer=B)], id="signal"),
    ],
)
def test_some_repairs_keep_their_time(origin: DrawnOrigin, plan: list[Mutation | Triggered]) -> None:
    scenario = origin.start(with_mutations(BASE, [*pauses(100, A), *plan]))
    for candidate in (*origin.milder(scenario), *origin.with_last_steps_moved(scenario, steps_of(scenario))):
        assert set(plan) <= set(faults_of(candidate))


def test_a_shared_heal_keeps_its_time() -> None:
    """Before the second cut, it would leave that cut in place for ever."""
    scenario = origin_of().start(with_mutations(BASE, [CUT, replace(CUT, at_ns=5 * S), HEAL]))
    assert list(origin_of().milder(scenario)) == []


def test_a_spare_heal_with_its_own_trigger_moves_with_the_last_steps() -> None:
    """A cut that has replaced another one leaves such a heal behind."""
    pause, cut, heal = after_first_echo([*pauses(100, A), *isolation(200, B, 900)])
    spare = replace(heal, after=replace(heal.after, nth=3))
    scenario = origin_of().start(with_mutations(BASE, [pause, cut, heal, spare]))
    moved = list(origin_of().with_last_steps_moved(scenario, steps_of(scenario)))
    assert [entry.after.delay_ns // MS for entry in moved[0].triggered] == [100, 1_000, 1_100]
