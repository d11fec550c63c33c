"""Properties of SWIM in everyday operation: pauses, restarts, outages and graceful leaves.

None of these may hide a real death, or get a healthy member declared Dead.

`sim.space` draws one value per keyword and passes them, as `numbers`, to a `_build_...` function.
An `_expect_...` function derives the assertions from the `Facts` (peers, faults, end time) of a run.
"""

from collections.abc import Iterator
from typing import Any, Final

import simharness as sim
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.network import Heal, Partition
from simharness.simulator.scenario.faults.peers import PeerKill, PeerPause, PeerResurrect, Restart
from simharness.simulator.scenario.mutations import Mutation
from simharness.stateful.strategies import Numbers, peer_ids
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.assertions import (
    AllAliveAt,
    NameResolvesWithin,
    NoDeadWhenProbesOk,
    PeerDetectedDeadWithin,
    SelfIncarnationBounded,
)
from simharness.systems.swim.checks import only_dead_peers_declared_dead
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import FAULT_KINDS, short_fault, swim_cluster

_INTERVAL_MS = 500
_TIMEOUT_MS = 200
_SUSPICION_MS = 2_000
_LONG_SUSPICION_MS = 8_000
_START_MS = 1_000
"""When the first fault strikes in most scenarios, and when snapshots begin."""
_SETTLED_MS = 1_500
"""How long the cluster gets to clear its suspicions after a fault."""


def detection_ms(peers: int, suspicion_ms: int = _SUSPICION_MS) -> int:
    """Return the latest time after a death at which each observer holds the peer Dead, without loss.

    The sum of 2N - 1 probe intervals (SWIM, section 4.3), a failing probe, the suspicion, and the last probe before the death.
    """
    return (2 * peers - 1) * _INTERVAL_MS + 2 * _TIMEOUT_MS + suspicion_ms + _TIMEOUT_MS


def _build_cluster(
    numbers: Numbers,
    duration_ms: int,
    script: list[Mutation],
    suspicion_ms: int = _SUSPICION_MS,
    **cluster_options: Any,
) -> sim.Scenario:
    return swim_cluster(
        numbers,
        duration_ms=duration_ms,
        occupancy="wire",  # a link carries several messages at once, so that answers are not delayed by other messages
        interval_ms=_INTERVAL_MS,
        timeout_ms=_TIMEOUT_MS,
        suspicion_ms=suspicion_ms,
        script=tuple(sorted(script, key=lambda mutation: mutation.at_ns)),
        snapshots_ms=tuple(range(_START_MS, duration_ms + 1, 730)),  # not a multiple of any restart period
        **cluster_options,
    )


def _build_repeated_pauses(numbers: Numbers) -> sim.Scenario:
    """Kill the first peer, and pause the others repeatedly."""
    first, *others = peer_ids(numbers["peers"])
    every_ms = numbers["pause_ms"] + numbers["run_ms"]
    # Only the time in which an observer runs counts. After a pause it repeats each open probe once.
    running_ms = 2 * detection_ms(numbers["peers"])
    duration_ms = _START_MS + running_ms * every_ms // numbers["run_ms"] + every_ms
    script: list[Mutation] = [PeerKill(at_ns=_START_MS * NS_PER_MS, peer=first)]
    for at_ms in range(numbers["run_ms"], duration_ms, every_ms):
        script += [
            PeerPause(at_ns=at_ms * NS_PER_MS, peer=peer, duration_ns=numbers["pause_ms"] * NS_PER_MS)
            for peer in others
        ]
    return _build_cluster(numbers, duration_ms, script)


def _expect_first_peer_dead(facts: Facts) -> Iterator[Assertion]:
    """Require that all others hold the first peer Dead before the end."""
    after_ns = _START_MS * NS_PER_MS
    yield PeerDetectedDeadWithin(peer=facts.peers("swim")[0], after_ns=after_ns, within_ns=facts.end_ns - after_ns)


class DeathDuringPauses(SwimProperty):
    """All observers detect a death, even if they are paused many times.

    A pause delays detection only by its own length, because a suspicion timeout continues after it
    and does not restart.

    Catches the planted bug PAUSE_RESTARTS_SUSPICIONS.
    """

    scenarios = sim.space(
        _build_repeated_pauses,
        peers=range(3, 6),
        latency_ms=range(5, 61, 5),
        pause_ms=range(150, 1_001, 50),
        run_ms=range(400, 3_001, 100),
    )
    assertions = (AssertionTemplate(_expect_first_peer_dead),)
    max_examples = 20


_SHORT_SUSPICION_MS: Final = 600


def _build_repeated_restarts(numbers: Numbers) -> sim.Scenario:
    """Kill the first peer, and restart the last ones in turn until all others must have detected the death."""
    first, *others = peer_ids(numbers["peers"])
    restarting = others[-numbers["restarting"] :]
    duration_ms = _START_MS + detection_ms(numbers["peers"]) + 10_000
    script: list[Mutation] = [PeerKill(at_ns=_START_MS * NS_PER_MS, peer=first)]
    step_ms = numbers["every_ms"] // len(restarting)
    for index, peer in enumerate(restarting):
        for at_ms in range(500 + index * step_ms, duration_ms, numbers["every_ms"]):
            back_ms = at_ms + numbers["every_ms"] // 2
            script += [
                PeerKill(at_ns=at_ms * NS_PER_MS, peer=peer),
                PeerResurrect(at_ns=back_ms * NS_PER_MS, peer=peer),
            ]
    script = [mutation for mutation in script if mutation.at_ns < duration_ms * NS_PER_MS]
    return _build_cluster(numbers, duration_ms, script, _SHORT_SUSPICION_MS)


class DeathDuringRestarts(SwimProperty):
    """While some peers restart, the others detect a death within SWIM's bound and probe every peer in each round.

    A changed member list must not restart the probe round: the last peers of the list would then
    never be probed.

    Catches the planted bug CHANGE_RESTARTS_ROUND.
    """

    scenarios = sim.space(
        _build_repeated_restarts,
        peers=range(8, 17),
        latency_ms=range(5, 61, 5),
        restarting=(1, 2, 3),
        every_ms=range(3_000, 8_001, 500),
    )
    assertions = (AssertionTemplate(_expect_first_peer_dead),)
    max_examples = 5


def _build_outage(numbers: Numbers, recovery_ms: int = 12_000, suspicion_ms: int = _SUSPICION_MS) -> sim.Scenario:
    """Cut the first peer off for a while."""
    ids = peer_ids(numbers["peers"])
    heal_ms = _START_MS + numbers["cut_ms"]
    script: list[Mutation] = [
        Partition(at_ns=_START_MS * NS_PER_MS, peers_a=ids[:1], peers_b=ids[1:]),
        Heal(at_ns=heal_ms * NS_PER_MS),
    ]
    return _build_cluster(numbers, heal_ms + recovery_ms, script, suspicion_ms)


def _expect_no_collateral_damage(facts: Facts) -> Iterator[Assertion]:
    """Require at most one refutation for each peer, and no death of a peer whose probes succeed."""
    for peer in facts.peers("swim"):
        yield SelfIncarnationBounded(peer=peer, max_value=1)
        yield NoDeadWhenProbesOk(peer=peer, window_start_ns=0, window_end_ns=facts.end_ns)


class OutageOfOne(SwimProperty):
    """An outage of one peer causes at most one refutation for each peer, and no healthy peer becomes Dead.

    The outage is shorter or longer than a suspicion timeout.

    Catches the planted bugs DEATH_RUMOUR_BELIEVED and OLD_PROBE_ACCUSES.
    """

    scenarios = sim.space(_build_outage, peers=range(3, 9), latency_ms=range(5, 81, 5), cut_ms=range(400, 8_001, 20))
    assertions = (AssertionTemplate(_expect_no_collateral_damage),)
    max_examples = 20


def _build_short_outage(numbers: Numbers) -> sim.Scenario:
    """Cut the first peer off until it suspects the others, but for less than a suspicion timeout."""
    return _build_outage(numbers, _SETTLED_MS, _LONG_SUSPICION_MS)


def _expect_all_alive(facts: Facts) -> Iterator[Assertion]:
    yield AllAliveAt(at_ns=facts.end_ns, peers=facts.peers("swim"))


class OutageSettles(SwimProperty):
    """Soon after an outage no peer is suspected any more.

    During the outage the isolated peer suspects the others. Its gossip reaches them once its sends
    succeed again, and they refute it. A failed send must not count as a transmission of gossip.

    Catches the planted bug FAILED_SEND_SPENDS_GOSSIP.
    """

    scenarios = sim.space(
        _build_short_outage, peers=range(7, 10), latency_ms=range(5, 61, 5), cut_ms=range(5_000, 7_001, 100)
    )
    assertions = (AssertionTemplate(_expect_all_alive),)
    max_examples = 8


_FAULT_COUNT: Final = 3
_SHORT_FAULT_SUSPICION_MS: Final = 3_000


def _build_short_faults(numbers: Numbers) -> sim.Scenario:
    """Inject several faults in sequence, with time to recover between them.

    Fault N has its own drawn values: `kind_N`, `length_N_ms`, its first victim `victim_N`, and the
    flag `more_N`, which adds the next fifth of the cluster as victims.
    """
    ids = peer_ids(numbers["peers"])
    script: list[Mutation] = []
    at_ms = _START_MS
    for number in range(_FAULT_COUNT):
        length_ms = numbers[f"length_{number}_ms"]
        first_victim = numbers[f"victim_{number}"]
        victim_count = 1
        if numbers[f"more_{number}"]:
            victim_count += len(ids) // 5
        victims = tuple(ids[(first_victim + offset) % len(ids)] for offset in range(victim_count))
        others = tuple(peer for peer in ids if peer not in victims)
        script += short_fault(FAULT_KINDS[numbers[f"kind_{number}"]], at_ms, length_ms, victims, others)
        at_ms += length_ms + _SHORT_FAULT_SUSPICION_MS + _SETTLED_MS
    return _build_cluster(numbers, at_ms, script, _SHORT_FAULT_SUSPICION_MS)


class ShortFaults(SwimProperty):
    """Faults that are shorter than a suspicion timeout make no peer Dead, whatever their kind and the size of the cluster.

    Each fault hits one peer or a fifth of them: an outage in one direction or both, a pause, or a
    restart. Before a node believes that a peer is Dead, it must ping the peer itself.

    Also catches the planted bug DEATH_RUMOUR_BELIEVED.
    """

    scenarios = sim.space(
        _build_short_faults,
        peers=(*range(3, 17), 30, 60),
        latency_ms=range(5, 61, 5),
        loss_ppm=(0, 10_000, 30_000),
        **{f"kind_{number}": range(len(FAULT_KINDS)) for number in range(_FAULT_COUNT)},
        **{
            f"length_{number}_ms": range(100, _SHORT_FAULT_SUSPICION_MS - 2 * _TIMEOUT_MS, 50)
            for number in range(_FAULT_COUNT)
        },
        **{f"victim_{number}": range(60) for number in range(_FAULT_COUNT)},
        **{f"more_{number}": (0, 1) for number in range(_FAULT_COUNT)},
    )
    assertions = (only_dead_peers_declared_dead,)
    max_examples = 6


def _build_loss_then_outage(numbers: Numbers) -> sim.Scenario:
    """Drop one probe to the victim. Soon after the victim's next Ping, cut it off for nearly a suspicion timeout."""
    observer, victim = peer_ids(numbers["peers"])
    probe_ms = numbers["probe"] * _INTERVAL_MS
    outage_ms = probe_ms + numbers["shift_ms"] + numbers["gap_ms"]
    script = [
        # The pause shifts the victim's probes relative to the observer's.
        *short_fault("pause", 100, numbers["shift_ms"], (victim,), (observer,)),
        *short_fault("inbound", probe_ms - 100, 100, (victim,), (observer,)),
        *short_fault("outage", outage_ms, _SUSPICION_MS - numbers["shorter_ms"], (victim,), (observer,)),
    ]
    return _build_cluster(numbers, outage_ms + _SUSPICION_MS + _SETTLED_MS, script)


class OutageAfterLoss(SwimProperty):
    """An outage that is shorter than a suspicion timeout makes no peer Dead, even if a probe was lost just before it.

    The observer hears from the peer in between, so the suspicion timeout must count from then. With
    only two peers, no indirect probe can make up for the loss.

    Catches the planted bug SIGN_OF_LIFE_IGNORED.
    """

    scenarios = sim.space(
        _build_loss_then_outage,
        peers=(2,),
        latency_ms=range(5, 41, 5),
        probe=range(3, 7),
        shift_ms=range(150, 351, 50),
        gap_ms=range(40, 101, 10),
        shorter_ms=range(10, 201, 10),
    )
    assertions = (only_dead_peers_declared_dead,)
    max_examples = 40


_TRANSMITS: Final = 3
"""A node sends each update this many times, multiplied by log2 of the cluster size."""


def _build_several_deaths(numbers: Numbers) -> sim.Scenario:
    ids = peer_ids(numbers["peers"])
    dead = min(numbers["dead"], len(ids) - 2)
    script: list[Mutation] = [PeerKill(at_ns=_START_MS * NS_PER_MS, peer=peer) for peer in ids[:dead]]
    return _build_cluster(numbers, 60_000, script)


def _expect_bounded_gossip(facts: Facts) -> Iterator[Assertion]:
    """Limit the messages with gossip: each live peer may spread two updates for each death.

    That makes 2 * live * dead updates, which peaks at N * N / 2 when half of the N peers die.
    """
    peers = len(facts.peers("swim"))
    messages_per_update = _TRANSMITS * (peers - 1).bit_length()
    yield sim.EventCount(event_kind="GossipReceived", max=peers * peers // 2 * messages_per_update)


class GossipEnds(SwimProperty):
    """After deaths the gossip ends, although dead peers are still probed regularly to see whether they are back.

    A probe of a dead peer must not put its death into the gossip queue again.

    Catches the planted bug REPROBE_SPREADS_DEATH.
    """

    scenarios = sim.space(_build_several_deaths, peers=range(3, 9), latency_ms=range(5, 61, 5), dead=(1, 2, 3))
    assertions = (AssertionTemplate(_expect_bounded_gossip),)
    max_examples = 8


def _build_shared_name(numbers: Numbers) -> sim.Scenario:
    """Register a common name on all peers, and a separate one on each.

    Cut off the first peer at the start, and kill the last later. Then restart the others in turn, so quickly that no peer notices.
    """
    ids = peer_ids(numbers["peers"])
    script: list[Mutation] = [PeerKill(at_ns=10_000 * NS_PER_MS, peer=ids[-1])]
    if numbers["down_ms"] and len(ids) > 2:  # the first and the last do not restart
        down_ns = numbers["down_ms"] * NS_PER_MS
        script.append(Restart(at_ns=11_000 * NS_PER_MS, peers=ids[1:-1], down_ns=down_ns, gap_ns=1_000 * NS_PER_MS))
    if numbers["cut_ms"]:
        script += [Partition(at_ns=0, peers_a=ids[:1], peers_b=ids[1:]), Heal(at_ns=numbers["cut_ms"] * NS_PER_MS)]
    duration_ms = 10_000 + detection_ms(len(ids), _LONG_SUSPICION_MS) + 6_000
    return _build_cluster(
        numbers,
        duration_ms,
        script,
        _LONG_SUSPICION_MS,
        own=lambda peer: {"names": [peer, "all"] if peer == ids[-1] else ["all", peer]},
    )


def _expect_names_to_resolve(facts: Facts) -> Iterator[Assertion]:
    """Require that the common name and the names of live peers resolve everywhere at the end."""
    *living, _ = facts.peers("swim")
    last_ns = facts.scenario.snapshots[-1].at_ns if facts.scenario.snapshots else 0
    for name in ("all", *living):
        yield NameResolvesWithin(
            name=name, observers=tuple(living), from_ns=last_ns, within_ns=max(1, facts.end_ns - last_ns)
        )


class NamesInOperation(SwimProperty):
    """A name resolves on every peer, even if it was registered during an outage, or if one of its owners has died.

    Peers that have restarted know all names again.

    When an owner dies, the name passes to a live peer that also registered it.

    Catches the planted bug NAME_DIES_WITH_ONE_OWNER.
    """

    scenarios = sim.space(
        _build_shared_name,
        peers=range(2, 7),
        latency_ms=range(5, 61, 5),
        cut_ms=(0, *range(500, 6_001, 500)),
        down_ms=(0, 200, 500, 1_000),
    )
    assertions = (AssertionTemplate(_expect_names_to_resolve),)
    max_examples = 12


def _build_rolling_upgrade(numbers: Numbers) -> sim.Scenario:
    """Kill the first peer. Long after that, let each other peer in turn leave, stop and start a new process."""
    first, *ids = peer_ids(numbers["peers"])
    step_ms = numbers["leave_ms"] + numbers["down_ms"] + 2_000
    begin_ms = _START_MS + detection_ms(numbers["peers"]) + 10_000
    leave_times_ms = {peer: begin_ms + index * step_ms for index, peer in enumerate(ids)}
    script: list[Mutation] = [PeerKill(at_ns=_START_MS * NS_PER_MS, peer=first)]
    for peer, leave_ms in leave_times_ms.items():
        kill_ms = leave_ms + numbers["leave_ms"]
        script += [
            PeerKill(at_ns=kill_ms * NS_PER_MS, peer=peer),
            PeerResurrect(at_ns=(kill_ms + numbers["down_ms"]) * NS_PER_MS, peer=peer),
        ]
    return _build_cluster(
        numbers,
        begin_ms + len(ids) * step_ms + 10_000,
        script,
        own=lambda peer: {"leave_at_ns": leave_times_ms[peer] * NS_PER_MS} if peer in leave_times_ms else {},
    )


def _expect_all_back(facts: Facts) -> Iterator[Assertion]:
    """Require that all are Alive at the end, and that the last peer to return learns at once that the first is Dead."""
    first, *others = facts.peers("swim")
    yield AllAliveAt(at_ns=facts.end_ns, peers=tuple(others))
    restart_times_ns = [mutation.at_ns for mutation in facts.mutations if isinstance(mutation, PeerResurrect)]
    if restart_times_ns:
        yield PeerDetectedDeadWithin(peer=first, after_ns=max(restart_times_ns), within_ns=2_000 * NS_PER_MS)


class RollingUpgrade(SwimProperty):
    """After an upgrade in which each peer leaves, restarts and returns, all peers hold each other Alive.

    A peer that died before the upgrade stays Dead for all, including the peers that return.

    Catches the planted bugs RESTART_LEAVES_AGAIN and RESTART_ASKS_NOBODY.
    """

    scenarios = sim.space(
        _build_rolling_upgrade,
        peers=range(3, 7),
        latency_ms=range(5, 61, 5),
        leave_ms=range(100, 2_001, 100),
        down_ms=range(100, 6_001, 100),
    )
    assertions = (AssertionTemplate(_expect_all_back),)
    max_examples = 12
