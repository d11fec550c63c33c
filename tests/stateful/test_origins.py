"""A shrunk scenario is one that its property could have drawn, so it passes once the bug is fixed."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import initialize
from msgspec.structs import replace

import simharness as sim
from simharness.cli.main import main
from simharness.search.options import FIX
from simharness.search.shrink.shrinker import Shrinker
from simharness.search.shrink.signature import first_failure
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.network import LossBurst
from simharness.simulator.scenario.faults.peers import PeerPause
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.scenario import Scenario, ShrinkLimits, faults_of
from simharness.simulator.scenario.triggers import mutation_of
from simharness.simulator.scenario_files.loader import loads
from simharness.stateful.seeded_examples import property_named
from simharness.support.units import NS_PER_MS, NS_PER_S
from simharness.systems.swim.outbox import Outbox
from tests.stateful.running import explore
from tests.stateful.toy import StreamKind

pytestmark = pytest.mark.slow

NO_GAP = (sim.EventCount(event_kind="Gap", max=0),)


def file_of(machine: type[sim.SimulationMachine], **options) -> Scenario:
    """Return the file that a failing property writes. It fails."""
    _, error = explore(machine, **options)
    assert error is not None
    scenario = loads(error.failure.toml(), KINDS)
    assert first_failure(scenario, KINDS) is not None
    return scenario


def shrunk_again(scenario: Scenario) -> Scenario:
    """Return what `simharness shrink` makes of a file."""
    return Shrinker(scenario, KINDS).run().scenario


def test_the_only_helper_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    """A SWIM relay answers with the wrong number. With two peers, a partition would cause a suspicion in correct code too."""
    forward_ack = Outbox.forward_ack
    with monkeypatch.context() as planted:
        planted.setattr(Outbox, "forward_ack", lambda self, to, target, _, out: forward_ack(self, to, target, 999, out))
        small = shrunk_again(file_of(property_named("relay_conn_drop")))
    assert len(small.peers) == 3
    assert first_failure(small, KINDS) is None


class Voter:
    """Campaigns once. With the bug, again each second."""

    has_bug = True

    def __init__(self, context) -> None:
        self.next_ns = NS_PER_S // 2

    def tick(self, now_ns: int) -> list:
        if now_ns < self.next_ns:
            return []
        self.next_ns = now_ns + NS_PER_S if self.has_bug else 2**60
        return [sim.host.RecordEvent({"kind": "Campaign"})]

    def recv(self, message, now_ns: int) -> list:
        return []


VOTER = sim.JsonKind(f"{__name__}:VOTER", Voter)


@sim.check
def calm(run: sim.Trace) -> sim.CheckResult:
    """No peer campaigns in the last two seconds."""
    late_ns = run.scenario.duration_ns - 2 * NS_PER_S
    return sim.CheckResult(1, [line for line in run.of_kind("Campaign") if line.at_ns > late_ns])


class Calm(sim.SimulationMachine):
    """Campaigns end."""

    scenarios = sim.meshes(VOTER, peers=2)
    faults = sim.faults(sim.fault.Partition, sim.fault.Heal)
    assertions = (calm,)
    max_duration_ms = 5_000
    quiet_ms = 5_000


def test_the_quiet_phase_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    """A run that ends after the first campaign would fail on correct code."""
    small = shrunk_again(file_of(Calm))
    assert (faults_of(small), small.duration_ns >= 5 * NS_PER_S) == ((), True)
    monkeypatch.setattr(Voter, "has_bug", False)
    assert first_failure(small, KINDS) is None


@st.composite
def odd_rings(draw: st.DrawFn) -> Scenario:
    """Return 3, 5 or 7 peers, whose links are slower the fewer they are."""
    peers = draw(st.integers(3, 7).filter(lambda count: count % 2))
    return draw(sim.meshes(StreamKind(), peers=peers, link=sim.links(latency_ms=20 - peers, reorder_ppm=0)))


class OddRings(sim.SimulationMachine):
    """A lost message leaves a gap."""

    scenarios = odd_rings().filter(lambda base: base.seed != 0)
    faults = sim.faults(sim.fault.LossBurst, duration_ms=st.sampled_from((900, 700, 300)), loss_ppm=st.just(10**6))
    assertions = NO_GAP
    max_duration_ms = 4_000


@pytest.mark.parametrize("seed", range(4))
def test_the_base_and_the_faults_come_from_the_strategies(seed: int) -> None:
    """The smallest base of a composite strategy, its settings, and the smallest numbers of the faults."""
    small = file_of(OddRings, seed=seed)
    assert (len(small.peers), small.default_link.latency_ns, small.seed != 0) == (3, 17 * NS_PER_MS, True)
    (fault,) = map(mutation_of, faults_of(small))
    assert isinstance(fault, LossBurst)
    assert (fault.duration_ns, fault.prob_ppm, len(fault.links)) == (300 * NS_PER_MS, 10**6, 1)


def test_a_file_keeps_the_limits_of_its_property() -> None:
    """Without the strategies only faults go. Nothing else changes."""
    large = file_of(OddRings, profile=FIX)
    small = shrunk_again(large)
    assert large.shrink == small.shrink == ShrinkLimits(faults=("loss_burst",))
    assert (small.peers, small.default_link, small.seed) == (large.peers, large.default_link, large.seed)
    assert len(faults_of(small)) == 1
    assert set(faults_of(small)) <= set(faults_of(large))


def _lossy(numbers) -> Scenario:
    ids = "abcdef"[: numbers["peers"]]
    text = f"name = 'x'\nseed = 0\nduration_ns = {3 * NS_PER_S}\nmeshes = [{{}}]\n"
    base = loads(text + "".join(f"[[peers]]\nid = '{peer}'\nkind = 'stream'\n" for peer in ids), KINDS)
    links = (LinkRef(source=ids[-1], target="a"),)
    loss = LossBurst(at_ns=NS_PER_S, links=links, prob_ppm=10**6, duration_ns=numbers["loss_ms"] * NS_PER_MS)
    return replace(base, mutations=(PeerPause(at_ns=0, peer="a", duration_ns=1), loss))


class LossySpace(sim.SimulationMachine):
    """A loss of at least one message leaves a gap."""

    scenarios = sim.space(_lossy, peers=(6, 5, 4), loss_ms=range(200, 901, 100))
    assertions = NO_GAP


def test_a_space_shrinks_by_its_numbers() -> None:
    """Its faults belong together, so the pause stays although the failure does not need it."""
    KINDS.register(StreamKind())
    small = shrunk_again(file_of(LossySpace))
    assert (len(small.peers), small.mutations) == (4, _lossy({"peers": 4, "loss_ms": 200}).mutations)


@pytest.mark.parametrize(("test", "peers", "faults"), [("OddRings", 3, ("loss_burst",)), ("LossySpace", 4, ())])
def test_a_sweep_shrinks_within_the_same_limits(
    test: str, peers: int, faults: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both of its files have the limits, and the shrunk one has the fewest peers."""
    KINDS.register(StreamKind())
    monkeypatch.chdir(tmp_path)
    assert main(["sweep", f"{__name__}::{test}", "--seeds", "1..6", "--jobs", "1", "--shrink"]) == 1
    small, large = [
        loads(file.read_text("utf-8"), KINDS) for file in sorted(tmp_path.glob(".simharness/sweeps/*.toml"))
    ]
    assert small.shrink == large.shrink == ShrinkLimits(faults=faults)
    assert len(small.peers) == peers
    assert small.seed < large.seed  # only the strategy can change it


def test_faults_of_own_code_stay() -> None:
    """The property injects this pause in every example."""
    pause = PeerPause(at_ns=0, peer="a", duration_ns=1)

    class Paused(OddRings):
        faults = sim.faults(sim.fault.LossBurst, sim.fault.PeerPause, events=None)

        @initialize()
        def pause(self) -> None:
            self.inject(pause)

    assert pause in shrunk_again(file_of(Paused)).mutations


def test_a_fault_stays_if_an_assertion_is_made_from_it() -> None:
    """Without the pause the property would not claim anything."""

    def after_a_pause(facts: Facts) -> Iterator[Assertion]:
        if any(isinstance(mutation, PeerPause) for mutation in facts.mutations):
            yield sim.EventCount(event_kind="Resumed", min=1)

    class Resumes(OddRings):
        faults = sim.faults(sim.fault.PeerPause, events=None)
        assertions = (AssertionTemplate(after_a_pause),)

    assert [type(mutation) for mutation in shrunk_again(file_of(Resumes)).mutations] == [PeerPause]


class LateVoter(Voter):
    """Correct code that campaigns for the first time after all faults have ended."""

    has_bug = False

    def __init__(self, context) -> None:
        self.next_ns = 6 * NS_PER_S


def test_no_event_triggers_a_fault_in_the_quiet_phase(monkeypatch: pytest.MonkeyPatch) -> None:
    """In changed code the event of a fault may come later, or at another peer."""

    class Killed(Calm):
        faults = sim.faults(sim.fault.PeerKill, sim.after_events("Campaign"))
        assertions = (no_kill_after_a_campaign,)
        max_duration_ms = 3_000

    scenario = file_of(Killed, profile=FIX)
    assert {mutation.peer for mutation in scenario.mutations if hasattr(mutation, "preserve_state")} == {"a", "b"}
    monkeypatch.setattr(Voter, "__init__", LateVoter.__init__)
    assert first_failure(scenario, KINDS) is None
    unlimited = tuple(replace(entry, after=replace(entry.after, until_ns=None)) for entry in scenario.triggered)
    assert first_failure(replace(scenario, triggered=unlimited), KINDS) is not None


@sim.check
def no_kill_after_a_campaign(run: sim.Trace) -> sim.CheckResult:
    """No mutation follows an event."""
    return sim.CheckResult(1, [line for line in run.of_kind("Mutation") if line.event["index"] < 0])


class _OnceChecker(sim.extension.Checker):
    """Fails at the second answer, and could fail at the end of a run without any."""

    answers = 0

    def subscriptions(self):
        return (sim.extension.Subscription("EchoReceived", "", "", self.on_answer),)

    def on_answer(self, at_ns, host, event, key):
        self.answers += 1
        if self.answers > 1:
            self.violated(sim.extension.EvidenceRef(at_ns, "", key))


class Once(sim.extension.Assertion, frozen=True, tag="tests.stateful.test_origins:Once"):
    """There is exactly one answer."""

    def checker(self, scenario):
        return _OnceChecker()


def test_an_assertion_of_a_user_keeps_the_quiet_phase() -> None:
    """It is decided early here. But it may also judge the end, and correct code needs the time."""
    attributes = {
        "scenarios": sim.meshes("echo", peers=2),
        "assertions": (Once(),),
        "max_duration_ms": 500,
        "quiet_ms": 2_000,
    }
    _, error = explore(type("ExactlyOnce", (sim.SimulationMachine,), attributes))
    assert error.failure.scenario.duration_ns >= 2_000_000_000
