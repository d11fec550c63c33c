"""The machine: it finds a planted bug, shrinks it, says how to replay it, and holds nothing outside its instance."""

import re

import msgspec
import pytest

from simharness import SimulationMachine, fault, faults, ints, links, meshes
from simharness.report.failure_text import describe
from simharness.report.replay_commands import replay_lines
from simharness.search.failure_paths import folder_name
from simharness.search.options import CI, FIX, NIGHTLY, Options
from simharness.search.session_options import Session
from simharness.simulator.checks.counts import EventCount
from simharness.simulator.hosts.host import Halt, RecordEvent, ScheduleTimer, Send
from simharness.simulator.plugins.overrides import Overrides
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import simulate
from simharness.simulator.scenario.faults.network import LossBurst
from simharness.simulator.scenario.scenario import faults_of
from simharness.simulator.scenario.triggers import Triggered
from simharness.simulator.scenario_files.loader import loads
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.assertions import ConvergenceAfter, NoFlapWhileProbesOk, SelfIncarnationBounded
from simharness.systems.swim.strategies import swim_meshes
from tests.stateful.running import explore, settings_of
from tests.stateful.toy import StreamHost, StreamKind


class NoGap(SimulationMachine):
    scenarios = meshes(kind=StreamKind(), peers=ints(2, 4))
    faults = faults(fault.LossBurst, fault.LatencySpike)
    assertions = (EventCount(event_kind="Gap", max=0),)
    max_duration_ms = 3_000
    max_steps = 8
    max_examples = 60


class Flooding(StreamHost):
    """Answers every message twice."""

    def recv(self, message, now_ns):
        return [Send(self._next, 1)] * 2


class FloodingKind(StreamKind):
    def new(self, context):
        return Flooding(context)


class Flood(SimulationMachine):
    scenarios = meshes(kind=FloodingKind(), peers=2, link=links(latency_ms=20, occupancy="wire"))
    assertions = NoGap.assertions
    max_pending = 1_000
    max_examples = 5


def test_a_flood_is_a_failure():
    """It ends within its budget, names host and message, and has a scenario file."""
    _, error = explore(Flood, profile=FIX)
    assert re.search(
        r"pending-budget: host [ab] at .* \d+ stream::Number messages to [ab] are on their way", str(error)
    )
    assert error.failure.kind == "engine_abort"
    assert loads(error.failure.toml(), KINDS).peers


@pytest.fixture(scope="module")
def found():
    """What the search for the planted bug has found: the stats and the error."""
    stats, error = explore(NoGap)
    assert error is not None
    return stats, error


class HealthyStream(SimulationMachine):
    scenarios = NoGap.scenarios
    faults = faults(fault.LatencySpike)
    assertions = NoGap.assertions
    max_duration_ms = 3_000
    max_steps = 12
    max_examples = 20


@pytest.mark.slow
def test_the_planted_bug_is_found_and_shrunk(found):
    """A lost message is never sent again: one burst on one link, two peers, and the file fails when it is run.

    The seed stays that of the example: a burst that loses some messages needs it.
    """
    stats, error = found
    failure = error.failure
    scenario = failure.scenario
    assert failure.kind == "event_count"
    assert len(scenario.peers) == 2
    (fault,) = faults_of(scenario)
    burst = fault.mutation if isinstance(fault, Triggered) else fault
    assert isinstance(burst, LossBurst)
    assert len(burst.links) == 1
    played = simulate(loads(failure.toml(), KINDS), KINDS)
    assert [verdict.outcome for verdict in played.verdicts] == ["Fail"]
    assert played.digest == failure.digest
    assert stats.failures[1].toml() == failure.toml()


@pytest.mark.slow
def test_a_healthy_space_passes_within_its_budget():
    """Without loss the stream has no gap: the budget is used up, every verdict is counted, one run at least was repeated."""
    stats, error = explore(HealthyStream)
    assert error is None
    assert stats.counts.examples == 20
    assert dict(stats.counts.outcomes) == {"Pass": 20}
    assert len(stats.rows) == 20
    assert 1 <= stats.determinism.second_runs < 20
    assert stats.counters["latency_spike"] > 0


@pytest.mark.slow
def test_every_example_runs_twice_if_asked():
    """Law 3: `--sim-check-determinism` runs all of them again, from the emitted text, and finds one digest each."""
    stats, error = explore(HealthyStream, twice=True)
    assert error is None
    assert stats.determinism.second_runs == stats.counts.examples


@pytest.mark.slow
def test_the_text_of_a_failure_is_enough_to_replay_it(found):
    """The text holds the verdict, its evidence, the file's path, both commands, and the faults."""
    _, error = found
    session = Session(Options(seed=0, overrides=Overrides.parse(("REFUTE_STALE_CLAIM",))))
    failure = error.failure
    text = describe(failure, session)
    assert "event_count(event_kind=Gap, max=0) is Fail at" in text
    assert " Gap number=" in text
    assert f"scenario: .simharness/failures/{folder_name(failure)}/scenario.toml" in text
    assert f"replay:   simharness run .simharness/failures/{folder_name(failure)}/scenario.toml" in text
    assert "scenario.toml  # once stream is a host kind of a packaged system in simharness.systems" in text
    assert "state.loss_burst(fault=sim.fault.LossBurst(" in text
    discovery = msgspec.structs.replace(failure.discovery, options=session.options)
    named = msgspec.structs.replace(failure, test_id="properties/test_x.py::TestNoGap::runTest", discovery=discovery)
    assert replay_lines(named, session)[1] == (
        "pytest properties/test_x.py::TestNoGap::runTest --hypothesis-seed=0 --sim-profile=dev --bug=REFUTE_STALE_CLAIM"
    )


@pytest.mark.slow
def test_tests_never_share_a_folder(found):
    """Ids that differ in a character that no file name may hold get folders of their own."""
    _, error = found

    ids = ("a/b.py::T::r", "a-b.py::T::r", "a/b.py::T::r[1/2]", "a/b.py::T::r[1-2]", "x" * 300, "x" * 301)
    names = [folder_name(msgspec.structs.replace(error.failure, test_id=test)) for test in ids]
    assert len(set(names)) == len(ids)
    assert all(len(name) < 100 and "/" not in name for name in names)


class SwimHeals(SimulationMachine):
    scenarios = swim_meshes(peers=ints(3, 4), latency_ms=ints(5, 60))
    faults = faults(fault.Partition, fault.PeerKill, fault.PeerResurrect)
    assertions = (ConvergenceAfter.in_quiet_phase(within_ms=30_000), SelfIncarnationBounded.each_peer(max_value=1_000))
    max_duration_ms = 8_000
    max_steps = 15
    quiet_ms = 30_000
    max_examples = 20


@pytest.mark.slow
def test_the_quiet_phase_lets_a_cluster_converge():
    """Whatever was cut or killed, after the faults have ended the cluster agrees; heals and kills had an effect."""
    stats, error = explore(SwimHeals)
    assert error is None
    assert stats.counts.outcomes["Inconclusive"] == 0
    for counter in ("heal", "partition", "peer_kill", "peer_resurrect", "precondition:convergence_after"):
        assert stats.counters[counter] > 0


class Flap(SimulationMachine):
    scenarios = swim_meshes(
        peers=ints(4, 6),
        latency_ms=ints(120, 150),
        jitter_ms=ints(15, 40),
        loss_ppm=ints(5_000, 30_000),
        probe_timeout_ms=200,
    )
    assertions = (NoFlapWhileProbesOk.each_peer(), SelfIncarnationBounded.each_peer(max_value=35))
    max_examples = 3


def test_the_deployed_profile_fails_at_once():
    """The session's profile is all it takes; the failure shrinks to at most four peers and no mutation."""
    _, error = explore(Flap, overrides=Overrides.parse(options=["swim.profile=deployed"]), profile=FIX)
    assert error is not None
    assert error.failure.kind in ("no_flap_while_probes_ok", "self_incarnation_bounded")
    assert "--sim-option=swim.profile=deployed" not in replay_lines(error.failure, Session(Options()))[0]
    assert error.failure.scenario.mutations == ()


class Fragile(StreamHost):
    """Raises on its fifth number."""

    def recv(self, message, now_ns):
        if getattr(message, "message", 0) == 5:
            raise RuntimeError("fifth")
        return super().recv(message, now_ns)


class FragileKind(StreamKind):
    kind_tag = "fragile"

    def new(self, context):
        return Fragile(context)


class Aborts(SimulationMachine):
    scenarios = meshes(kind=FragileKind(), peers=ints(2, 4))
    assertions = (EventCount(event_kind="Gap", max=0),)
    max_duration_ms = 3_000
    max_steps = 12
    max_examples = 10


def test_an_abort_is_a_failure_with_a_file():
    """A host that raises ends the run with a structured error; the emitted scenario reaches it again."""
    from simharness.support.errors import EngineAbort

    _, error = explore(Aborts)
    assert error.failure.kind == "engine_abort"
    assert "host-raised" in error.failure.headline
    assert "RuntimeError: fifth" in error.failure.headline
    with pytest.raises(EngineAbort, match="fifth"):
        simulate(loads(error.failure.toml(), KINDS), KINDS)


class Counting(StreamHost):
    """Tells how many of its kind this process has built: the kind of leak that two runs in one process show."""

    built = 0

    def __init__(self, context):
        super().__init__(context)
        type(self).built += 1
        self._serial = self.built

    def tick(self, now_ns):
        return [*super().tick(now_ns), RecordEvent({"kind": "Serial", "number": self._serial})]


class CountingKind(StreamKind):
    kind_tag = "counting"

    def new(self, context):
        return Counting(context)


class Leaks(SimulationMachine):
    scenarios = meshes(kind=CountingKind(), peers=ints(2, 3))
    assertions = (EventCount(event_kind="Gap", max=0),)
    max_duration_ms = 2_000
    max_steps = 8
    max_examples = 10


def test_nondeterminism_is_found_and_shown():
    """Law 3: the first example of a property runs twice; a difference names the first divergent record."""
    stats, error = explore(Leaks)
    assert error.failure.kind == "nondeterminism"
    assert [failure.kind for failure in stats.failures.values()] == ["nondeterminism"]
    assert any('first run:  {"virtual_time_ns":' in line for line in error.failure.evidence)
    assert any('"kind":"Serial"' in line for line in error.failure.evidence)


@pytest.mark.slow
def test_unordered_members_are_caught_by_running_twice():
    """Bug UNORDERED_MEMBERS: member order from a per-process counter is lost determinism (design table)."""

    class Unordered(SimulationMachine):
        scenarios = swim_meshes(peers=ints(4, 5), latency_ms=20, loss_ppm=50_000)
        assertions = (SelfIncarnationBounded.each_peer(max_value=1_000),)
        max_duration_ms = 6_000
        max_steps = 10
        max_examples = 10

    _, error = explore(Unordered, twice=True, overrides=Overrides.parse(("UNORDERED_MEMBERS",)))
    assert error is not None
    assert error.failure.kind == "nondeterminism"
    assert explore(Unordered, twice=True)[1] is None


class Quits(StreamHost):
    """Halts on its first timer; asks for one on its first tick."""

    def tick(self, now_ns):
        return [ScheduleTimer(now_ns + 30 * NS_PER_MS, 1), *super().tick(now_ns)]

    def recv(self, message, now_ns):
        return [Halt()] if type(message).__name__ == "TimerFired" else super().recv(message, now_ns)


class QuitsKind(StreamKind):
    kind_tag = "quits"

    def new(self, context):
        return Quits(context)


def test_two_machines_at_once_do_not_meet():
    """State lives in the instance: interleaved steps of two machines give what each gives alone."""

    class Quitters(SimulationMachine):
        scenarios = meshes(kind=QuitsKind(), peers=3)
        faults = faults(fault.PeerKill)
        assertions = (EventCount(event_kind="Gap", max=0),)

    from hypothesis import find

    from simharness.search import session_options
    from simharness.simulator.scenario.faults.peers import PeerKill

    bases = [find(meshes(kind=QuitsKind(), peers=count), lambda _: True) for count in (3, 4)]

    def steps(machine, base):
        yield lambda: machine._start(base, Quitters.assertions)
        yield lambda: machine.advance(ms=500)
        yield lambda: machine.peer_kill(fault=PeerKill(at_ns=500 * NS_PER_MS, peer="b"))
        yield lambda: machine.advance(ms=1_000)

    def run(*interleaved):
        machines = [Quitters() for _ in interleaved]
        for step in zip(*map(steps, machines, interleaved), strict=True):
            for act in step:
                act()
        return [machine.run.finish("x").digest for machine in machines]

    with session_options.using(Options()):
        together, alone = run(*bases), [*run(bases[0]), *run(bases[1])]
    assert together == alone
    assert together[0] != together[1]


def test_profiles_scale_the_budget():
    """`fix` tries a quarter. Hypothesis does not shrink, and nothing has a deadline or a health check of speed."""
    from simharness.search import session_options

    counts = {}
    for profile in (FIX, CI, NIGHTLY):
        with session_options.using(Options(profile=profile, seed=1)):
            chosen = settings_of(NoGap).hypothesis
        counts[profile.name] = chosen.max_examples
        assert chosen.deadline is None
        assert chosen.database is None
    assert counts == {"fix": 15, "ci": 120, "nightly": 1_200}


def test_the_profile_fix_has_a_lower_and_an_upper_limit():
    assert [FIX.examples(usual) for usual in (2, 10, 40, 100, 1_000)] == [2, 5, 10, 25, 25]


def play_base():
    from hypothesis import find

    return find(NoGap.scenarios, lambda _: True)
