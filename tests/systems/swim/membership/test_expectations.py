"""The claims that follow from the faults of a run."""

from dataclasses import replace as replace_member

import pytest
from hypothesis import example, find, given
from hypothesis import strategies as st
from msgspec.structs import replace

import simharness as sim
from simharness import fault
from simharness.extension import Facts
from simharness.scenario import LinkPolicy, SnapshotDecl
from simharness.simulator.scenario.mutations import kind_of
from simharness.systems.swim.membership import Member
from simharness.systems.swim.membership.expectations import Expectations

S = sim.NS_PER_S
MEMBER = Member("swim", settle_ms=10_000, tolerated_outage_ms=2_000)
CLUSTER = find(sim.meshes("swim", peers=4), lambda _: True)


def bind(*faults, end_s=60, scenario=CLUSTER, **options):
    facts = Facts(scenario=scenario, end_ns=end_s * S, mutations=faults)
    return list(Expectations(replace_member(MEMBER, **options), facts).assertions())


def describe(assertion):
    """Return an assertion in short, with its times rounded to seconds."""
    match kind_of(assertion):
        case "all_alive_at":
            return f"formed {assertion.at_ns // S}"
        case "peer_detected_dead_within":
            return f"{assertion.peer} detected {(assertion.after_ns + assertion.within_ns) // S}"
        case "peer_stays_dead":
            claim = f"{assertion.peer} stays dead"
        case "all_alive_throughout":
            claim = f"{''.join(assertion.peers)} alive"
        case _:
            claim = f"{''.join(assertion.peers)} not dead"
    return f"{claim} {assertion.window_start_ns // S}-{round(assertion.window_end_ns / S)}"


def claims(*faults, **options):
    """Return the claims from the first fault on, which must come at 20 s."""
    formed, idle, *later = map(describe, bind(*faults, **options))
    assert (formed, idle) == ("formed 10", "abcd alive 10-20")
    return later


def cut(at_s, near, far):
    return fault.Partition(at_ns=at_s * S, peers_a=tuple(near), peers_b=tuple(far))


def heal(at_s):
    return fault.Heal(at_ns=at_s * S)


def kill(at_s, peer):
    return fault.PeerKill(at_ns=at_s * S, peer=peer)


def boot(at_s, peer):
    return fault.PeerResurrect(at_ns=at_s * S, peer=peer)


def pause(at_s, peer, length_s):
    return fault.PeerPause(at_ns=at_s * S, peer=peer, duration_ns=length_s * S)


@pytest.mark.parametrize(
    ("faults", "expected"),
    [
        ([kill(20, "a")], ["bcd alive 20-60", "a detected 30", "a stays dead 30-60"]),
        ([kill(20, "a"), boot(25, "a")], ["bcd alive 20-25", "bcd alive 25-35", "abcd alive 35-60"]),
        (
            [kill(20, "a"), kill(22, "b")],
            [
                *("bcd alive 20-22", "cd alive 22-60"),
                *("a detected 42", "a stays dead 42-60", "b detected 42", "b stays dead 42-60"),
            ],
        ),
        ([kill(20, "a"), kill(55, "b")], ["bcd alive 20-55", "cd alive 55-60", "a detected 30", "a stays dead 30-55"]),
        ([kill(20, "a"), pause(25, "b", 1), pause(55, "b", 1)], ["bcd alive 20-25", "bcd alive 36-55"]),
        ([kill(20, "a"), replace(boot(25, "a"), preserve_state=True)], ["bcd alive 20-25", "abcd alive 35-60"]),
        ([kill(20, "a"), pause(25, "b", 1)], ["bcd alive 20-25", "bcd alive 36-60"]),
        ([kill(20, "a"), cut(25, "b", "cd")], ["bcd alive 20-25"]),
        ([cut(20, "a", "b")], ["abcd alive 20-60", "abcd not dead 20-22"]),
        ([cut(20, "a", "bcd"), heal(22)], ["bcd alive 20-22", "abcd not dead 20-32", "abcd alive 32-60"]),
        (
            [cut(20, "ab", "cd"), heal(23)],
            ["ab alive 20-23", "cd alive 20-23", "abcd not dead 20-22", "abcd alive 33-60"],
        ),
        ([cut(20, "a", "bc"), heal(30)], ["abcd not dead 20-22", "abcd alive 40-60"]),
        ([pause(20, "a", 2)], ["abcd not dead 20-32", "abcd alive 32-60"]),
        ([pause(20, "a", 3)], ["abcd alive 33-60"]),
        ([pause(20, "a", 1), pause(25, "a", 1)], ["abcd not dead 20-25", "abcd alive 36-60"]),
        (
            [pause(20, "a", 1), pause(40, "a", 1)],
            ["abcd not dead 20-31", "abcd alive 31-40", "abcd not dead 40-51", "abcd alive 51-60"],
        ),
    ],
)
def test_the_claims_of_an_episode(faults, expected):
    assert claims(*faults) == expected


def test_a_member_that_suspects_first_may_suspect_across_a_cut_link():
    assert claims(cut(20, "a", "b"), suspects_first=True)[0] == "abcd not dead 20-60"


def test_nothing_is_claimed_after_a_final_death():
    faults = pause(20, "a", 1), pause(35, "a", 5), kill(55, "b")
    assert claims(*faults, dead_is_final=True) == ["abcd not dead 20-31", "abcd alive 31-35"]
    assert bind(pause(5, "a", 10), dead_is_final=True) == []


def test_lossy_links_allow_suspicions():
    lossy = replace(CLUSTER, default_link=LinkPolicy(loss_prob_ppm=1))
    idle, survivors, _, stays_dead = bind(kill(20, "a"), scenario=lossy)
    assert [describe(idle), describe(survivors)] == ["abcd not dead 10-20", "bcd not dead 20-60"]
    assert stays_dead.no_revival_from_ns is None


def test_a_claim_between_two_snapshots_is_made():
    scenario = replace(CLUSTER, snapshots=(SnapshotDecl(at_ns=15 * S), SnapshotDecl(at_ns=30 * S)))
    assert claims(cut(20, "a", "bc"), scenario=scenario) == ["abcd not dead 20-22"]


def test_a_fault_before_the_cluster_has_formed_delays_all_claims():
    assert [describe(assertion) for assertion in bind(pause(5, "a", 1))] == ["formed 16", "abcd alive 16-60"]


TIMES = st.integers(0, 100)
PEERS = st.sampled_from("abcd")
FAULTS = st.one_of(
    st.builds(kill, TIMES, PEERS),
    st.builds(boot, TIMES, PEERS),
    st.builds(pause, TIMES, PEERS, st.integers(1, 4)),
    st.builds(cut, TIMES, st.just("a"), st.sampled_from(("b", "bc", "bcd"))),
    st.builds(heal, TIMES),
)


def implies(stronger, weaker):
    """Return whether a claim is the same as another, or only lasts longer."""
    if type(stronger) is not type(weaker) or stronger.window_end_ns < weaker.window_end_ns:
        return False
    return replace(stronger, window_end_ns=weaker.window_end_ns) == weaker


@given(st.lists(FAULTS, max_size=6), st.booleans())
@example(faults=[kill(10, "a"), kill(11, "b"), pause(11, "a", 1)], dead_is_final=False)
def test_each_claim_is_made_without_the_faults_that_follow_it(faults, dead_is_final):
    """A run is checked while rules still add faults, and a failure is cut off where it happens."""
    faults.sort(key=lambda mutation: mutation.at_ns)
    for assertion in bind(*faults, end_s=200, dead_is_final=dead_is_final):
        if kind_of(assertion) in ("all_alive_throughout", "none_dead_throughout"):
            earlier = [mutation for mutation in faults if mutation.at_ns <= assertion.window_end_ns]
            assert any(implies(other, assertion) for other in bind(*earlier, end_s=200, dead_is_final=dead_is_final))
