"""SWIM behind a relay, under connection drops, one-sided loss and pairs of faults.

These are families A, D and F of the *battery*, a lettered collection of fault scenarios. The other
families are fixed scenario files. A *relay* forwards all traffic between the peers.

`sim.space` draws one value per keyword and passes them, as `numbers`, to a `_build_...` function.
An `_expect_...` function derives the assertions from the `Facts` (peers, faults, end time) of a run.
"""

from collections.abc import Iterator, Mapping
from typing import Final

import msgspec
from hypothesis import given, settings
from hypothesis import strategies as st

import simharness as sim
from simharness.search.draws.numbers import seeds
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import simulate
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.network import Heal, LossBurst, Partition
from simharness.simulator.scenario.faults.relays import RelayPeerConnDown
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario_files.emit import emit
from simharness.stateful.strategies import Numbers
from simharness.support.units import NS_PER_MS, NS_PER_S
from simharness.systems.swim.assertions import (
    AllAliveAt,
    ConvergenceAfter,
    NameResolvesWithin,
    NoDeadWhenProbesOk,
    NoFlapWhileProbesOk,
    SwimRulesHold,
)
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import OWN_RELAY, RELAY, behind, swim_cluster, with_model

# --- Family A: a connection through the relay drops ---

_RECOVERY_MS: Final = 20_000
_SETTLED_MS: Final = 5_000
"""After this time every probe that began during the fault is over, including its indirect phase."""

# The (source, target) pairs that lose their connection. The drawn `direction` is an index.
_DIRECTIONS: Final = (
    [("a", "c")],
    [("c", "a")],
    [("a", "c"), ("c", "a")],
)


def _build_connection_drop(numbers: Numbers) -> sim.Scenario:
    """Drop the connection between `a` and `c`. With `in_heal`, a partition between them heals at that very instant."""
    start_ms = numbers["cut_ms"]
    length_ms = numbers["length_ms"]
    script: list[Mutation] = []
    if numbers["in_heal"]:
        script += [
            Partition(at_ns=500 * NS_PER_MS, peers_a=("a",), peers_b=("c",)),
            Heal(at_ns=start_ms * NS_PER_MS),
        ]
    script += [
        RelayPeerConnDown(
            at_ns=start_ms * NS_PER_MS, relay=RELAY, source=source, target=target, duration_ns=length_ms * NS_PER_MS
        )
        for source, target in _DIRECTIONS[numbers["direction"]]
    ]
    end_ms = start_ms + length_ms + _RECOVERY_MS
    cluster = swim_cluster(
        numbers,
        duration_ms=end_ms,
        cold_dial_ms=200,
        timeout_ms=1_200,
        suspicion_ms=3_750,
        occupancy="wire",
        script=tuple(script),
        snapshots_ms=tuple(range(end_ms - _RECOVERY_MS, end_ms + 1, 1_000)),
    )
    return behind(OWN_RELAY, cluster)


def _expect_stability_outside_the_cut(facts: Facts) -> Iterator[Assertion]:
    """Require no flap and no death before the first fault and after the last, and agreement at the end."""
    cuts = [mutation for mutation in facts.mutations if isinstance(mutation, RelayPeerConnDown)]
    if not cuts:
        return
    last_ns = max(cut.at_ns + cut.duration_ns for cut in cuts)
    windows = [(last_ns + _SETTLED_MS * NS_PER_MS, facts.end_ns)]
    first_ns = facts.mutations[0].at_ns
    if first_ns > _SETTLED_MS * NS_PER_MS:
        windows.append((0, first_ns))
    for peer in facts.peers("swim"):
        for start_ns, end_ns in windows:
            yield NoFlapWhileProbesOk(peer=peer, window_start_ns=start_ns, window_end_ns=end_ns)
            yield NoDeadWhenProbesOk(peer=peer, window_start_ns=start_ns, window_end_ns=end_ns)
    yield ConvergenceAfter(after_ns=last_ns, within_ns=_RECOVERY_MS * NS_PER_MS, peers=facts.peers("swim"))


class RelayConnDrop(SwimProperty):
    """When a connection through the relay fails and returns, no peer flaps or dies, however long it was down.

    Battery, family A: the fault hits one ordered pair or both directions, for 100 ms to 30 s, alone
    or at the instant in which a partition heals. An indirect probe always remains possible, so no
    peer even changes state.
    """

    scenarios = sim.space(
        _build_connection_drop,
        peers=(3,),
        latency_ms=(60,),
        jitter_ms=(15,),
        cut_ms=range(1_000, 30_001, 250),
        length_ms=(100, 500, 1_000, 5_000, 10_000, 30_000),
        direction=(0, 1, 2),
        in_heal=(0, 1),
    )
    assertions = (
        AssertionTemplate(_expect_stability_outside_the_cut),
        sim.EventCount(event_kind="SwimTransition", max=0),
    )
    max_examples = 10


# --- Family D: one host has a lossy uplink ---


_LOSS_PPM_MS: Final = 14_400_000_000
"""Loss times duration of a burst. It is constant, so that low loss lasts longer: 8 % for three minutes, 40 % for 36 seconds."""


def _build_lossy_uplink(numbers: Numbers) -> sim.Scenario:
    uplink = LinkRef(source="c", target=RELAY)
    length_ms = _LOSS_PPM_MS // numbers["prob_ppm"]
    burst = LossBurst(
        at_ns=2_000 * NS_PER_MS, links=(uplink,), prob_ppm=numbers["prob_ppm"], duration_ns=length_ms * NS_PER_MS
    )
    cluster = swim_cluster(
        numbers,
        duration_ms=length_ms + 5_000,
        cold_dial_ms=200,
        timeout_ms=1_200,
        suspicion_ms=3_750,
        occupancy="wire",
        script=(burst,),
    )
    return behind(OWN_RELAY, cluster)


class AsymmetricLoss(SwimProperty):
    """If one host has a lossy uplink, only its own messages are lost, and only its own probes time out.

    Battery, family D: the leg from one host to the relay loses between 8 % for three minutes and 40
    % for 36 seconds. With two probes a second, the host sends 360 to 72 probes in that time. The
    chance that none of them is lost is 1 in 10^13. Messages of other hosts are never lost.
    """

    scenarios = sim.space(
        _build_lossy_uplink,
        peers=(3, 4),
        latency_ms=range(20, 61, 20),
        jitter_ms=(0, 15),
        prob_ppm=range(80_000, 400_001, 40_000),
    )
    assertions = (
        sim.EventCount(event_kind="DropOnSend", peer="c", min=1),
        sim.EventCount(event_kind="DropOnSend", peer="a", max=0),
        sim.EventCount(event_kind="DropOnSend", peer="b", max=0),
        sim.EventCount(event_kind="SwimProbeTimedOut", peer="c", min=1),
    )
    max_examples = 5


# --- Family F: two faults combine ---

QUIET_S: Final = 25
PEERS: Final = ("a", "b", "c")

Times = Mapping[str, int]
"""The start and length, in seconds, of the partition (`cut`) and of the connection drop (`down`)."""

TIMES = st.fixed_dictionaries(
    {
        "cut_s": sim.ints(2, 12),
        "cut_length_s": sim.ints(1, 20),
        "down_s": sim.ints(2, 35),
        "down_length_s": sim.ints(1, 20),
    }
)


def partition(times: Times) -> tuple[Mutation, ...]:
    """Return the first fault: b and c cannot reach each other."""
    start_ns = times["cut_s"] * NS_PER_S
    end_ns = start_ns + times["cut_length_s"] * NS_PER_S
    return Partition(at_ns=start_ns, peers_a=("b",), peers_b=("c",)), Heal(at_ns=end_ns)


def conn_down(times: Times) -> tuple[Mutation, ...]:
    """Return the second fault: nothing goes from a to c."""
    start_ns = times["down_s"] * NS_PER_S
    length_ns = times["down_length_s"] * NS_PER_S
    return (RelayPeerConnDown(at_ns=start_ns, relay=OWN_RELAY.id, source="a", target="c", duration_ns=length_ns),)


def compound_assertions(last_ns: int) -> tuple[Assertion, ...]:
    """Require no flap and no death while probes succeed, and full recovery after the faults end at `last_ns`."""
    end_ns = last_ns + QUIET_S * NS_PER_S
    per_peer: list[Assertion] = []
    for peer in PEERS:
        per_peer.append(NoFlapWhileProbesOk(peer=peer, window_start_ns=0, window_end_ns=end_ns))
        per_peer.append(NoDeadWhenProbesOk(peer=peer, window_start_ns=0, window_end_ns=end_ns))
    names = NameResolvesWithin(name="pp-c", observers=("a", "b"), from_ns=end_ns - NS_PER_S, within_ns=NS_PER_S)
    agreement = ConvergenceAfter(after_ns=last_ns, within_ns=QUIET_S * NS_PER_S, peers=PEERS)
    return (*per_peer, agreement, AllAliveAt(at_ns=end_ns, peers=PEERS), names)


def build_scenario(times: Times, script: tuple[Mutation, ...], seed: int) -> sim.Scenario:
    """Return three peers behind a relay, with the faults in `script`.

    The duration and assertions depend only on `times`, so runs with different scripts are comparable.
    """
    last_s = max(times["cut_s"] + times["cut_length_s"], times["down_s"] + times["down_length_s"])
    cluster = swim_cluster(
        {"peers": 3, "latency_ms": 60, "jitter_ms": 15},
        duration_ms=(last_s + QUIET_S) * 1_000,
        cold_dial_ms=200,
        timeout_ms=1_200,
        suspicion_ms=3_750,
        occupancy="wire",
        own=lambda peer: {"names": [f"pp-{peer}"]},
        script=tuple(sorted(script, key=lambda mutation: mutation.at_ns)),
        snapshots_ms=tuple(range(1_000, (last_s + QUIET_S) * 1_000 + 1, 1_000)),
    )
    scenario = behind(OWN_RELAY, cluster)
    return msgspec.structs.replace(
        scenario, name="compound", seed=seed, assertions=compound_assertions(last_s * NS_PER_S)
    )


def failed_assertions(scenario: sim.Scenario) -> set[str]:
    """Run the scenario, and return the names of the assertions that fail."""
    return {verdict.name for verdict in simulate(scenario, KINDS).verdicts if verdict.outcome == "Fail"}


def compound_only_failures(times: Times, seed: int) -> set[str]:
    """Return the assertions that fail under both faults together, but under neither fault alone."""
    with_partition = failed_assertions(build_scenario(times, partition(times), seed))
    with_conn_down = failed_assertions(build_scenario(times, conn_down(times), seed))
    with_both = failed_assertions(build_scenario(times, (*partition(times), *conn_down(times)), seed))
    return with_both - with_partition - with_conn_down


@settings(max_examples=4)
@given(times=TIMES, seed=seeds())
def test_two_faults_violate_no_more_than_each_alone(times: Times, seed: int) -> None:
    """Combining two faults causes no new failure and breaks no protocol rule, however the faults overlap."""
    both = build_scenario(times, (*partition(times), *conn_down(times)), seed)
    assert compound_only_failures(times, seed) == set(), emit(both)
    checked = msgspec.structs.replace(with_model(both), assertions=(SwimRulesHold(),))
    (verdict,) = simulate(checked, KINDS).verdicts
    assert verdict.outcome == "Pass", f"{verdict.note}\n{emit(checked)}"
