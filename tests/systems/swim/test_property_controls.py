"""Controls for the properties of SWIM: their claims fail when they should, and for the stated reason."""

import msgspec
import pytest

import simharness as sim
from properties.swim.test_battery import compound_assertions, compound_only_failures
from properties.swim.test_failure_detection import _build_lossless_kill
from properties.swim.test_relay_hol import RelayHol, _build_relayed_cluster
from properties.swim.test_stage_death import StageDeath
from simharness.search import session_options
from simharness.search.options import Options
from simharness.simulator.plugins.overrides import Overrides
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import Run, simulate
from simharness.simulator.scenario.faults.peers import PeerKill
from simharness.stateful.seeded_examples import SeededExamples
from simharness.support.units import NS_PER_MS


@pytest.mark.slow
def test_a_compound_bug_is_found() -> None:
    """With names that a false death erases, the same comparison finds an excess: the name, and nothing else."""
    times = {"cut_s": 2, "cut_length_s": 20, "down_s": 5, "down_length_s": 15}
    with session_options.using(
        Options(seed=0, overrides=Overrides.parse(("FALSE_DEATH_ERASES_NAMES", "DEAD_WITHOUT_ASKING")))
    ):
        names = f"a{len(compound_assertions(0)) - 1}"
        assert compound_only_failures(times, 0) == {names}
    assert compound_only_failures(times, 0) == set()


PERIOD_MS = 500


def periods_to_first_detection(scenario: sim.Scenario) -> int:
    """Return the number of the period after the kill in which the dead peer is first probed. This probe is the first to fail."""
    (kill,) = scenario.mutations
    assert isinstance(kill, PeerKill)
    for record in simulate(scenario, KINDS).records:
        event = getattr(record, "event", {})
        if (
            event.get("kind") == "SwimProbeSent"
            and event["target"] == kill.peer
            and record.virtual_time_ns > kill.at_ns
        ):
            return -((kill.at_ns - record.virtual_time_ns) // (PERIOD_MS * NS_PER_MS))
    raise AssertionError("nobody ever probes the dead peer")


@pytest.mark.parametrize("peers", [3, 6, pytest.param(20, marks=pytest.mark.slow)])
def test_a_death_is_noticed_in_the_first_period(peers: int) -> None:
    """In each period every member is probed by another. Random targets, as in SWIM's paper, need 1.58 periods on average."""
    found = [
        periods_to_first_detection(
            _build_lossless_kill({"peers": peers, "latency_ms": 20, "kill_ms": kill_ms, "victim": victim})
        )
        for victim in range(3)
        for kill_ms in range(2_000, 3_000, 230)
    ]
    assert set(found) == {1}


DEPLOYED = Options(seed=0, overrides=Overrides.parse(("COMBINED_PIGGYBACK",)))
WIDE_BPS = 100_000_000


def failed(verdicts: tuple[sim.checks.Verdict, ...]) -> set[str]:
    """Return the failed assertions: by message or event kind if there is one, else by assertion kind."""
    names = (
        verdict.parameters.get("message_kind") or verdict.parameters.get("event_kind") or verdict.kind
        for verdict in verdicts
        if verdict.outcome == "Fail"
    )
    return set(names)


def widened(scenario: sim.Scenario) -> sim.Scenario:
    """Return the scenario with a high egress capacity at the relay."""
    relays = tuple(msgspec.structs.replace(relay, egress_capacity_bps_per_link=WIDE_BPS) for relay in scenario.relays)
    return msgspec.structs.replace(scenario, relays=relays)


@pytest.mark.parametrize(  # in other scenarios of the space the relay is wide enough
    ("peers", "latency_ms", "egress_each_bps"), [(6, 40, 8_000), (6, 20, 7_000), (5, 40, 8_500), (5, 30, 7_500)]
)
def test_late_probes_go_with_either_remedy(peers: int, latency_ms: int, egress_each_bps: int) -> None:
    """Deployed messages make probes late behind the relay; a wide egress or bounded messages, each alone, do not (§1)."""
    numbers = {"peers": peers, "latency_ms": latency_ms, "jitter_ms": 0, "egress_each_bps": egress_each_bps}
    bounded = msgspec.structs.replace(_build_relayed_cluster(numbers), assertions=RelayHol.assertions)
    with session_options.using(DEPLOYED):
        deployed = msgspec.structs.replace(_build_relayed_cluster(numbers), assertions=RelayHol.assertions)
    found = [failed(simulate(scenario, KINDS).verdicts) for scenario in (deployed, widened(deployed), bounded)]
    assert {"Ping", "Ack", "relay_queue_depth_bounded", "SwimProbeTimedOut"} <= found[0]
    assert found[1:] == [{"Ping", "Ack"}, set()]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_without_the_exit_the_claim_is_broken(seed: int) -> None:
    """In the same cluster without an exit, no exit is recorded and no stage is Dead, so the assertions fail."""
    scenario = SeededExamples("stage_death", StageDeath).example(seed).scenario
    healthy = simulate(msgspec.structs.replace(scenario, mutations=()), KINDS)
    judged = Run(scenario, healthy.records, healthy.termination)  # the run of one, judged as the other
    outcomes = [(verdict.kind, verdict.outcome) for verdict in judged.verdicts]
    assert ("peer_detected_dead_within", "Fail") in outcomes
    assert [kind for kind, outcome in outcomes if outcome == "Fail"].count("event_count") == 1
