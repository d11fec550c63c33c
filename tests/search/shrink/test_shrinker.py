"""Shrinking: the same failure, nothing left to take away, the same answer every time. These scenarios are files."""

from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness.search.shrink import passes as smaller
from simharness.search.shrink.origin import Candidate, Origin
from simharness.search.shrink.plan_steps import steps_of, without_steps
from simharness.search.shrink.shrinker import Shrinker, Shrunk
from simharness.search.shrink.signature import FailureSignature, first_failure
from simharness.search.shrink.size import measure
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.checks.named_check import with_parameters
from simharness.simulator.hosts.kind import Kind
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import simulate
from simharness.simulator.scenario.checks import CheckResult, Trace, check
from simharness.simulator.scenario.faults.network import Heal, LossBurst, Partition
from simharness.simulator.scenario.faults.peers import ClockDrift, ClockOffset, PeerKill, PeerPause
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.scenario import LinkDecl, MeshDecl, PeerDecl, Scenario, ShrinkLimits, SnapshotDecl
from simharness.simulator.scenario.triggers import After, Triggered
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.kind_config import resolve_config
from simharness.simulator.scenario_files.loader import load, loads
from simharness.support.errors import EngineAbort, InputError, ScenarioError
from simharness.systems.swim.assertions import PeerDetectedDeadWithin
from tests.simulator.engine.scripted import MS, POLICY
from tests.stateful.running import whole_scenarios

FLAP = Path(__file__).parents[3] / "scenarios" / "reproduction" / "gossip_flap.toml"


def shrink(scenario: Scenario, **more: int) -> Shrunk:
    return Shrinker(scenario, Kinds(), **more).run()  # type: ignore[arg-type]


def noisy() -> Scenario:
    """Five echo peers and eleven mutations, of which one partition makes the only failure: messages lost in flight."""
    peers = tuple(
        PeerDecl(id=i, kind="echo", initial_state="ready", kind_config={"targets": [j for j in "abcde" if j != i]})
        for i in "abcde"
    )
    bursts = tuple(
        LossBurst(at_ns=n * 40 * MS, links=(LinkRef(source="d", target="e"),), prob_ppm=0, duration_ns=7 * MS)
        for n in range(8)
    )
    cut = Partition(at_ns=200 * MS, peers_a=("a", "b"), peers_b=("c", "d"))
    scenario = Scenario(
        name="noisy",
        seed=900,
        duration_ns=800 * MS,
        default_tick_period_ns=20 * MS,
        default_link=replace(POLICY, latency_ns=30 * MS, jitter_stddev_ns=MS, dial_timeout_ns=MS, dial_retries=1),
        peers=peers,
        meshes=(MeshDecl(),),
        links=(LinkDecl(source="a", target="b"),),
        mutations=(*bursts, cut, PeerKill(at_ns=400 * MS, peer="e"), Heal(at_ns=600 * MS)),
        snapshots=tuple(SnapshotDecl(at_ns=n * 100 * MS) for n in range(8)),
        assertions=(
            EventCount(event_kind="EchoReceived", min=1),
            EventCount(event_kind="DropOnDelivery", max=0, peer="a"),
            EventCount(event_kind="DropOnDelivery", max=0, peer="b"),
        ),
    )
    return loads(emit(scenario), Kinds())


@pytest.mark.slow
def test_shrinks_to_what_matters() -> None:
    """Of eleven mutations, eight snapshots and three assertions, one cut is left. Peers, links and the seed stay."""
    shrunk = shrink(replace(noisy(), duration_ns=3_000 * MS))
    assert shrunk.complete
    assert shrunk.runs <= 20  # a run of an expensive system takes seconds
    assert shrunk.failure.signature == FailureSignature("event_count", "b")  # it fails first
    cut, lost = noisy().mutations[8], noisy().assertions[2]
    faults = (cut, Heal(at_ns=600 * MS))  # the run goes on for a second, so the end of the cut stays
    assert shrunk.scenario == replace(
        noisy(), duration_ns=2_000 * MS, mutations=faults, snapshots=(), assertions=(lost,)
    )


@pytest.mark.slow
def test_a_file_may_allow_fewer_peers() -> None:
    """Peers go with everything that names them, down to `min_peers`. The peer of the assertion stays."""
    small = shrink(replace(noisy(), shrink=ShrinkLimits(min_peers=3))).scenario
    assert [peer.id for peer in small.peers] == ["a", "b", "c"]
    assert small.peers[0].kind_config["targets"] == ["b", "c"]
    assert small.mutations == (Partition(at_ns=200 * MS, peers_a=("a", "b"), peers_b=("c",)), Heal(at_ns=600 * MS))
    assert loads(emit(small), Kinds()).shrink == ShrinkLimits(min_peers=3)


def test_only_the_listed_kinds_of_faults_go() -> None:
    """The other faults stay, also if the failure does not need them."""
    small = shrink(replace(noisy(), shrink=ShrinkLimits(faults=("peer_kill",)))).scenario
    assert [type(mutation) for mutation in small.mutations] == [LossBurst] * 8 + [Partition, Heal]


@pytest.mark.parametrize(
    ("line", "rule"),
    [('faults = ["partiton"]', "partition"), ("min_peers = 0", "from 1"), ("peers = 2", "unknown field")],
)
def test_wrong_limits_are_refused(line: str, rule: str) -> None:
    """The error names the field in its table."""
    with pytest.raises(ScenarioError, match=f"(?s)field: shrink.*{rule}"):
        loads(f"{emit(noisy())}\n[shrink]\n{line}\n", Kinds())


def test_a_fault_that_also_ends_another() -> None:
    """The second offset replaces the first. Shrinking ends although no fault can go."""
    mutations = (
        ClockOffset(at_ns=100 * MS, peer="a", offset_ns=100 * MS),
        ClockOffset(at_ns=200 * MS, peer="a", offset_ns=1_000 * MS),
        ClockDrift(at_ns=300 * MS, peer="a", drift_ppm=0),
        ClockOffset(at_ns=300 * MS, peer="a", offset_ns=0),
    )
    shrunk = shrink(replace(noisy(), mutations=mutations, assertions=(EventCount(event_kind="Mutation", max=3),)))
    assert (shrunk.complete, shrunk.scenario.mutations) == (True, mutations)


_TOO_FEW = EventCount(event_kind="Mutation", min=1)
_LASTING = sim.faults(
    *(
        sim.fault.ClockOffset,
        sim.fault.ClockDrift,
        sim.fault.Partition,
        sim.fault.Heal,
        sim.fault.PeerKill,
        sim.fault.PeerResurrect,
        sim.fault.LossBurst,
    ),
    events=None,
)


@pytest.mark.slow
@settings(max_examples=40, deadline=None, derandomize=True, database=None)
@given(
    whole_scenarios(sim.meshes("echo", peers=sim.ints(2, 4)), faults=_LASTING, max_duration_ms=300, max_steps=12),
    st.data(),
)
def test_each_step_lowers_the_measure(scenario: Scenario, data: st.DataObject) -> None:
    """For any faults and limits, shrinking ends by itself, and each step gives a smaller scenario that fails."""
    count = len(scenario.mutations)
    claim = EventCount(event_kind="Mutation", max=data.draw(st.integers(0, count - 1))) if count else _TOO_FEW
    limits = ShrinkLimits(min_peers=data.draw(st.none() | st.integers(1, 4)))
    steps: list[Candidate] = []

    class Watched(Origin):
        def with_limits(self, scenario: Scenario) -> Scenario:
            steps.append(Candidate(scenario, self))
            assert len(steps) < 100, "it does not end"
            return scenario

    shrunk = Shrinker(replace(scenario, assertions=(claim,), shrink=limits), Kinds(), origin=Watched()).run()
    assert shrunk.complete
    assert all(measure(after) < measure(before) for before, after in pairwise(steps))
    assert all(first_failure(step.scenario, Kinds()) is not None for step in steps)


@pytest.mark.slow
def test_idempotent_and_repeatable() -> None:
    """Shrinking twice from the start gives one file; shrinking that file gives it back."""
    first, second = shrink(noisy()), shrink(noisy())
    assert emit(first.scenario) == emit(second.scenario)
    assert emit(shrink(first.scenario).scenario) == emit(first.scenario)


@pytest.mark.slow
def test_the_flap_becomes_small() -> None:
    """The gossip flap needs at most four peers and no mutation, keeps its assertion, and replays from its file."""
    kinds = Kinds()
    shrunk = shrink(load(FLAP, kinds).scenario)
    assert shrunk.failure.signature.kind == "no_flap_while_probes_ok"
    assert len(shrunk.scenario.peers) <= 4
    assert len(shrunk.scenario.mutations) == 0
    assert shrunk.scenario.duration_ns < 60_000 * MS
    assert loads(emit(shrunk.scenario), kinds) == shrunk.scenario
    replayed = shrink(shrunk.scenario)
    assert replayed.failure[:2] == shrunk.failure[:2]


@check
def ten_echoes(run: Trace) -> CheckResult:
    """The peer a receives ten echoes by the end of the run."""
    received = [line for line in run.of_kind("EchoReceived") if line.host == "a"]
    return CheckResult(1, received[:1] if len(received) < 10 else [])


@pytest.mark.slow
def test_a_claim_about_the_end_keeps_the_end() -> None:
    """Correct code needs time after a fault. In a shorter run it would fail too."""
    killed = (PeerKill(at_ns=60 * MS, peer="a"), PeerKill(at_ns=400 * MS, peer="e"))
    small = shrink(replace(noisy(), mutations=killed, assertions=(with_parameters(ten_echoes),))).scenario
    assert small.mutations == killed[:1]
    assert small.duration_ns == noisy().duration_ns


@check
def kill_is_reported(run: Trace) -> CheckResult:
    """A peer reports that another one is down."""
    return CheckResult(1, [] if run.of_kind("PeerDown") else run.events[:1])


@pytest.mark.slow
def test_a_check_may_wait_for_the_effect_of_a_fault() -> None:
    """Without the kill, correct code would report nothing either. The file can allow to remove it."""
    scenario = replace(noisy(), assertions=(with_parameters(kill_is_reported),))
    assert shrink(scenario).scenario.mutations == scenario.mutations
    allowed = replace(scenario, shrink=ShrinkLimits(faults=("loss_burst", "partition")))
    assert [type(mutation) for mutation in shrink(allowed).scenario.mutations] == [PeerKill]


def test_nothing_to_shrink() -> None:
    """A scenario on which nothing fails is refused."""
    passing = replace(noisy(), assertions=(EventCount(event_kind="EchoReceived", min=1),))
    with pytest.raises(InputError, match="no assertion"):
        shrink(passing)


@pytest.mark.slow
def test_a_decided_failure_comes_before_one_at_the_end() -> None:
    """A property ends its run at the first failure. Correct code may fail the checks at the end of such a run."""
    too_few = EventCount(event_kind="EchoReceived", min=10_000)
    assert shrink(replace(noisy(), assertions=(too_few, noisy().assertions[1]))).failure.signature.subject == "a"


def test_a_kill_that_must_be_detected_is_kept() -> None:
    """A peer that has to be detected as dead stays dead. Without its kill, correct code would fail."""
    kill, other = PeerKill(at_ns=5, peer="a"), PeerKill(at_ns=5, peer="c")
    claim = PeerDetectedDeadWithin(peer="a", after_ns=6, within_ns=30)
    scenario = replace(noisy(), mutations=(kill, other), assertions=(claim,))
    assert [candidate.mutations for candidate in without_steps(scenario, steps_of(scenario))] == [(kill,)]


def test_events_of_a_removed_peer_no_longer_count() -> None:
    """A fault that follows the events of that peer only is removed with it."""
    pause = PeerPause(at_ns=0, peer="@recorder", duration_ns=50 * MS)
    afters = [After(event="EchoReceived", peers=peers) for peers in (("c",), ("b", "c"), None)]
    triggered = tuple(Triggered(after=after, mutation=pause) for after in afters)
    base = replace(noisy(), triggered=triggered, shrink=ShrinkLimits(min_peers=2))
    found = [small for small in smaller.without_peers(base) if "c" not in [peer.id for peer in small.peers]]
    assert [[one.after.peers for one in small.triggered] for small in found] == [[("b",), None]]


def test_a_check_without_a_stable_answer_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """A failure that a second run does not show is a mistake of the check."""
    monkeypatch.setattr(Shrinker, "_reproduce", lambda *_: None)
    with pytest.raises(InputError, match="fails in one run and not in the next"):
        shrink(noisy())


def test_budget() -> None:
    """When the runs are used up the best so far is returned, and is said not to be a minimum."""
    shrunk = shrink(noisy(), max_runs=6)
    assert not shrunk.complete
    assert shrunk.runs <= 6
    assert len(emit(shrunk.scenario)) <= len(emit(noisy()))


@pytest.mark.slow
def test_a_failure_by_a_mutation_stays_one() -> None:
    """Too few events shrink to the fault that is their cause."""
    cut = Partition(at_ns=200 * MS, peers_a=("a", "b"), peers_b=("c", "d", "e"))
    few = EventCount(event_kind="EchoReceived", min=400)
    scenario = replace(noisy(), mutations=(Heal(at_ns=100 * MS), cut), assertions=(few,))
    with pytest.raises(InputError, match="no assertion"):
        shrink(replace(scenario, mutations=()))
    small = shrink(scenario).scenario
    assert len(small.mutations) == 1
    assert isinstance(small.mutations[0], Partition)
    with pytest.raises(InputError, match="no assertion"):
        shrink(replace(small, mutations=()))


@pytest.mark.slow
def test_a_count_that_is_too_high_stays_one() -> None:
    """A count with both bounds keeps the one that it breaks: too many events never shrink to too few, nor the other way round."""
    passing = EventCount(event_kind="EchoReceived", min=1)
    both = EventCount(event_kind="EchoReceived", min=40, max=50)
    small = shrink(replace(noisy(), mutations=(), assertions=(passing, both))).scenario
    assert small.assertions == (EventCount(event_kind="EchoReceived", max=50),)
    few = EventCount(event_kind="EchoReceived", min=100_000, max=200_000)
    kept = shrink(replace(noisy(), assertions=(few,))).scenario
    assert kept.assertions == (EventCount(event_kind="EchoReceived", min=100_000),)
    assert (len(kept.peers), kept.duration_ns, kept.mutations) == (5, 800 * MS, noisy().mutations)


def fragile(message: Any, now_ns: int) -> Any:
    if now_ns < 150 * MS:
        raise KeyError(message, now_ns)
    raise KeyError(message)


FRAGILE_LINE = fragile.__code__.co_firstlineno + 2


class Fragile(Kind):
    """A kind like echo, which breaks at the first message that it gets."""

    kind_tag = "fragile"

    def __init__(self) -> None:
        found = Kinds().get("echo")
        assert found is not None
        self._echo = found
        self.codec = found.codec

    def validate(self, config: Any, facts: Any) -> Any:
        """Check as echo does."""
        return resolve_config(self._echo, config, facts)

    def new(self, context: Any) -> Any:
        """Build an echo that cannot hear."""
        host = self._echo.new(context)
        host.recv = fragile
        return host


class WithFragile:
    """The kinds with `fragile`."""

    def names(self) -> tuple[str, ...]:
        """Return every name."""
        return (*Kinds().names(), "fragile")

    def get(self, name: str) -> Any:
        """Return a kind."""
        return Fragile() if name == "fragile" else Kinds().get(name)


def test_an_abort_shrinks() -> None:
    """A run that aborts shrinks to one that aborts by the same rule, with the same exception, at the same kind of host."""
    base = noisy()
    peers = tuple(replace(peer, kind="fragile") if peer.id == "c" else peer for peer in base.peers)
    shrunk = Shrinker(replace(base, peers=peers, duration_ns=3_000 * MS), WithFragile()).run()
    error = f"KeyError (test_shrinker.py, line {FRAGILE_LINE})"
    assert shrunk.failure.signature == FailureSignature("host-raised", "fragile", aborts=True, error=error)
    assert str(shrunk) == f"still aborts  host-raised {error} at c"
    assert str(shrunk.failure.signature) == f"abort host-raised at a host of kind fragile: {error}"
    small = shrunk.scenario
    assert (small.mutations, small.snapshots, small.assertions) == ((), (), ())
    assert small.duration_ns == 2_000 * MS
    with pytest.raises(EngineAbort, match="host-raised"):
        simulate(small, WithFragile())


def test_an_abort_keeps_its_line() -> None:
    """Without the pause the host raises the same type of exception in another line. That is another failure."""
    peers = tuple(replace(peer, kind="fragile") if peer.id == "c" else peer for peer in noisy().peers)
    pause = (PeerPause(at_ns=0, peer="c", duration_ns=200 * MS),)
    small = Shrinker(replace(noisy(), peers=peers, mutations=pause, assertions=()), WithFragile()).run().scenario
    assert small.mutations == pause
