"""Everyday operation: pauses, restarts, outages, leaves. They must not hide a death, or make a healthy member Dead."""

from collections.abc import Iterator
from typing import Final

import simharness as sim
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import (
    Heal,
    Mutation,
    Partition,
    PeerKill,
    PeerPause,
    PeerResurrect,
    Restart,
)
from simharness.stateful.strategies import Numbers, peer_ids
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.assertions import (
    AllAliveAt,
    NameResolvesWithin,
    NoDeadWhenProbesOk,
    PeerDetectedDeadWithin,
    SelfIncarnationBounded,
)
from simharness.systems.swim.checks import (
    only_dead_peers_declared_dead,
)
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import FAULT_KINDS, short_fault, swim_cluster

_INTERVAL_MS, _TIMEOUT_MS, _SUSPICION_MS = 500, 200, 2_000
_START_MS = 1_000
_LONG_SUSPICION_MS = 8_000
_SETTLED_MS = 1_500


def detection_ms(peers: int, suspicion_ms: int = _SUSPICION_MS) -> int:
    """Return the latest time after a death at which each observer holds the peer Dead, without loss.

    The sum of 2N - 1 probe intervals (SWIM, section 4.3), a failing probe, the suspicion, and the last probe before the death.
    """
    return (2 * peers - 1) * _INTERVAL_MS + 2 * _TIMEOUT_MS + suspicion_ms + _TIMEOUT_MS


def _cluster(
    numbers: Numbers, duration_ms: int, script: list[Mutation], suspicion_ms: int = _SUSPICION_MS, **more: object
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
        **more,  # type: ignore[arg-type]  # keywords of the cluster
    )


def _paused(numbers: Numbers) -> sim.Scenario:
    """Kill the first peer, and pause the others repeatedly."""
    first, *others = peer_ids(numbers["peers"])
    every_ms = numbers["pause_ms"] + numbers["run_ms"]
    # Only the time in which an observer runs counts. After a pause it repeats each open probe once.
    runs_ms = 2 * detection_ms(numbers["peers"])
    duration_ms = _START_MS + runs_ms * every_ms // numbers["run_ms"] + every_ms
    script: list[Mutation] = [PeerKill(at_ns=_START_MS * NS_PER_MS, peer=first)]
    for at_ms in range(numbers["run_ms"], duration_ms, every_ms):
        script += [
            PeerPause(at_ns=at_ms * NS_PER_MS, peer=peer, duration_ns=numbers["pause_ms"] * NS_PER_MS)
            for peer in others
        ]
    return _cluster(numbers, duration_ms, script)


def _found_dead(facts: Facts) -> Iterator[Assertion]:
    """Require that all others hold the first peer Dead before the end."""
    after_ns = _START_MS * NS_PER_MS
    yield PeerDetectedDeadWithin(peer=facts.peers("swim")[0], after_ns=after_ns, within_ns=facts.end_ns - after_ns)


class DeathDuringPauses(SwimProperty):
    """All observers detect a death, even if they are paused many times.

    A pause delays detection only by its own length, because a suspicion timeout continues after it and does not restart. Exists for
    PAUSE_RESTARTS_SUSPICIONS.
    """

    scenarios = sim.space(
        _paused,
        peers=range(3, 6),
        latency_ms=range(5, 61, 5),
        pause_ms=range(150, 1_001, 50),
        run_ms=range(400, 3_001, 100),
    )
    assertions = (AssertionTemplate(_found_dead),)
    max_examples = 20


_SHORT_SUSPICION_MS: Final = 600


def _churning(numbers: Numbers) -> sim.Scenario:
    """Kill the first peer, and restart the last ones in turn until all others must have detected the death."""
    first, *others = peer_ids(numbers["peers"])
    restarting = others[-numbers["restarting"] :]
    duration_ms = _START_MS + detection_ms(numbers["peers"]) + 10_000
    script: list[Mutation] = [PeerKill(at_ns=_START_MS * NS_PER_MS, peer=first)]
    step_ms = numbers["every_ms"] // len(restarting)
    for place, peer in enumerate(restarting):
        for at_ms in range(500 + place * step_ms, duration_ms, numbers["every_ms"]):
            back_ms = at_ms + numbers["every_ms"] // 2
            script += [
                PeerKill(at_ns=at_ms * NS_PER_MS, peer=peer),
                PeerResurrect(at_ns=back_ms * NS_PER_MS, peer=peer),
            ]
    script = [mutation for mutation in script if mutation.at_ns < duration_ms * NS_PER_MS]
    return _cluster(numbers, duration_ms, script, _SHORT_SUSPICION_MS)


class DeathDuringRestarts(SwimProperty):
    """While some peers restart, the others detect a death within SWIM's bound and probe every peer in each round.

    A changed member list must not restart the probe round: the last peers of the list would then never be probed. Exists for
    CHANGE_RESTARTS_ROUND.
    """

    scenarios = sim.space(
        _churning,
        peers=range(8, 17),
        latency_ms=range(5, 61, 5),
        restarting=(1, 2, 3),
        every_ms=range(3_000, 8_001, 500),
    )
    assertions = (AssertionTemplate(_found_dead),)
    max_examples = 5


def _cut_off(numbers: Numbers, after_ms: int = 12_000, suspicion_ms: int = _SUSPICION_MS) -> sim.Scenario:
    """Cut the first peer off for a while."""
    ids = peer_ids(numbers["peers"])
    heal_ms = _START_MS + numbers["cut_ms"]
    script: list[Mutation] = [
        Partition(at_ns=_START_MS * NS_PER_MS, peers_a=ids[:1], peers_b=ids[1:]),
        Heal(at_ns=heal_ms * NS_PER_MS),
    ]
    return _cluster(numbers, heal_ms + after_ms, script, suspicion_ms)


def _nobody_else_suffers(facts: Facts) -> Iterator[Assertion]:
    """Require at most one refutation for each peer, and no death of a peer whose probes succeed."""
    for peer in facts.peers("swim"):
        yield SelfIncarnationBounded(peer=peer, max_value=1)
        yield NoDeadWhenProbesOk(peer=peer, window_start_ns=0, window_end_ns=facts.end_ns)


class OutageOfOne(SwimProperty):
    """An outage of one peer causes at most one refutation for each peer, and no healthy peer becomes Dead.

    The outage is shorter or longer than a suspicion timeout. Exists for DEATH_RUMOUR_BELIEVED and OLD_PROBE_ACCUSES.
    """

    scenarios = sim.space(_cut_off, peers=range(3, 9), latency_ms=range(5, 81, 5), cut_ms=range(400, 8_001, 20))
    assertions = (AssertionTemplate(_nobody_else_suffers),)
    max_examples = 20


def _suspicious(numbers: Numbers) -> sim.Scenario:
    """Cut the first peer off until it suspects the others, but for less than a suspicion timeout."""
    return _cut_off(numbers, _SETTLED_MS, _LONG_SUSPICION_MS)


def _settled(facts: Facts) -> Iterator[Assertion]:
    yield AllAliveAt(at_ns=facts.end_ns, peers=facts.peers("swim"))


class OutageSettles(SwimProperty):
    """Soon after an outage no peer is suspected any more.

    During the outage the isolated peer suspects the others. Its gossip reaches them once its sends succeed again, and they refute
    it. A failed send must not count as a transmission of gossip. Exists for FAILED_SEND_SPENDS_GOSSIP.
    """

    scenarios = sim.space(_suspicious, peers=range(7, 10), latency_ms=range(5, 61, 5), cut_ms=range(5_000, 7_001, 100))
    assertions = (AssertionTemplate(_settled),)
    max_examples = 8


_FAULTS: Final = 3
_SHORT_FAULT_SUSPICION_MS: Final = 3_000


def _disturbed(numbers: Numbers) -> sim.Scenario:
    """Cause several faults, one after another, with time to recover between them."""
    ids = peer_ids(numbers["peers"])
    script: list[Mutation] = []
    at_ms = _START_MS
    for number in range(_FAULTS):
        length_ms, first = numbers[f"length_{number}_ms"], numbers[f"victim_{number}"] % len(ids)
        count = 1 + numbers[f"more_{number}"] * len(ids) // 5
        victims = (ids + ids)[first : first + count]
        others = tuple(peer for peer in ids if peer not in victims)
        script += short_fault(FAULT_KINDS[numbers[f"kind_{number}"]], at_ms, length_ms, victims, others)
        at_ms += length_ms + _SHORT_FAULT_SUSPICION_MS + _SETTLED_MS
    return _cluster(numbers, at_ms, script, _SHORT_FAULT_SUSPICION_MS)


class ShortFaults(SwimProperty):
    """Faults that are shorter than a suspicion timeout make no peer Dead, whatever their kind and the size of the cluster.

    Each fault hits one peer or a fifth of them: an outage in one direction or both, a pause, or a restart. Before a node
    believes that a peer is Dead, it must ping the peer itself. Also finds DEATH_RUMOUR_BELIEVED.
    """

    scenarios = sim.space(
        _disturbed,
        peers=(*range(3, 17), 30, 60),
        latency_ms=range(5, 61, 5),
        loss_ppm=(0, 10_000, 30_000),
        **{f"kind_{number}": range(len(FAULT_KINDS)) for number in range(_FAULTS)},
        **{
            f"length_{number}_ms": range(100, _SHORT_FAULT_SUSPICION_MS - 2 * _TIMEOUT_MS, 50)
            for number in range(_FAULTS)
        },
        **{f"victim_{number}": range(60) for number in range(_FAULTS)},
        **{f"more_{number}": (0, 1) for number in range(_FAULTS)},
    )
    assertions = (only_dead_peers_declared_dead,)
    max_examples = 6


def _lost_then_cut_off(numbers: Numbers) -> sim.Scenario:
    """Lose one probe of the second peer. Cut that peer off soon after its own next Ping, for nearly a suspicion timeout."""
    observer, victim = ((peer,) for peer in peer_ids(numbers["peers"]))
    probe_ms = numbers["probe"] * _INTERVAL_MS
    outage_ms = probe_ms + numbers["shift_ms"] + numbers["gap_ms"]
    script = [
        *short_fault("pause", 100, numbers["shift_ms"], victim, observer),  # its probes then come so much later
        *short_fault("inbound", probe_ms - 100, 100, victim, observer),
        *short_fault("outage", outage_ms, _SUSPICION_MS - numbers["shorter_ms"], victim, observer),
    ]
    return _cluster(numbers, outage_ms + _SUSPICION_MS + _SETTLED_MS, script)


class OutageAfterLoss(SwimProperty):
    """An outage that is shorter than a suspicion timeout makes no peer Dead, even if a probe was lost just before it.

    The peer is heard in between, so the suspicion must count from then. With two peers no relay saves the probe. Exists for
    SIGN_OF_LIFE_IGNORED.
    """

    scenarios = sim.space(
        _lost_then_cut_off,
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


def _several_die(numbers: Numbers) -> sim.Scenario:
    ids = peer_ids(numbers["peers"])
    dead = min(numbers["dead"], len(ids) - 2)
    script: list[Mutation] = [PeerKill(at_ns=_START_MS * NS_PER_MS, peer=peer) for peer in ids[:dead]]
    return _cluster(numbers, 60_000, script)


def _gossip_ends(facts: Facts) -> Iterator[Assertion]:
    """Limit the messages with gossip: each live peer may spread two updates for each death.

    The product is largest if half of the peers die.
    """
    peers = len(facts.peers("swim"))
    messages = _TRANSMITS * (peers - 1).bit_length()
    yield sim.EventCount(event_kind="GossipReceived", max=peers * peers // 2 * messages)


class GossipEnds(SwimProperty):
    """After deaths the gossip ends, although dead peers are still probed regularly to see whether they are back.

    A probe of a dead peer must not put its death into the gossip queue again. Exists for REPROBE_SPREADS_DEATH.
    """

    scenarios = sim.space(_several_die, peers=range(3, 9), latency_ms=range(5, 61, 5), dead=(1, 2, 3))
    assertions = (AssertionTemplate(_gossip_ends),)
    max_examples = 8


def _named(numbers: Numbers) -> sim.Scenario:
    """Register a common name on all peers, and a separate one on each.

    Cut off the first peer at the start, and kill the last later. Then restart the others in turn, so quickly that no peer notices.
    """
    ids = peer_ids(numbers["peers"])
    script: list[Mutation] = [PeerKill(at_ns=10_000 * NS_PER_MS, peer=ids[-1])]
    if numbers["down_ms"] and len(ids) > 2:  # the first and the last do not restart
        down_ns, gap_ns = numbers["down_ms"] * NS_PER_MS, 1_000 * NS_PER_MS
        script.append(Restart(at_ns=11_000 * NS_PER_MS, peers=ids[1:-1], down_ns=down_ns, gap_ns=gap_ns))
    if numbers["cut_ms"]:
        script += [Partition(at_ns=0, peers_a=ids[:1], peers_b=ids[1:]), Heal(at_ns=numbers["cut_ms"] * NS_PER_MS)]
    duration_ms = 10_000 + detection_ms(len(ids), _LONG_SUSPICION_MS) + 6_000
    return _cluster(
        numbers,
        duration_ms,
        script,
        _LONG_SUSPICION_MS,
        own=lambda peer: {"names": [peer, "all"] if peer == ids[-1] else ["all", peer]},
    )


def _names_resolve(facts: Facts) -> Iterator[Assertion]:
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

    When an owner dies, the name passes to a live peer that also registered it. Exists for NAME_DIES_WITH_ONE_OWNER.
    """

    scenarios = sim.space(
        _named,
        peers=range(2, 7),
        latency_ms=range(5, 61, 5),
        cut_ms=(0, *range(500, 6_001, 500)),
        down_ms=(0, 200, 500, 1_000),
    )
    assertions = (AssertionTemplate(_names_resolve),)
    max_examples = 12


def _upgraded(numbers: Numbers) -> sim.Scenario:
    """Let each peer except the first leave, end its process and start a new one, in turn. The first dies long before."""
    first, *ids = peer_ids(numbers["peers"])
    step_ms = numbers["leave_ms"] + numbers["down_ms"] + 2_000
    begin_ms = _START_MS + detection_ms(numbers["peers"]) + 10_000
    leaves = {peer: begin_ms + place * step_ms for place, peer in enumerate(ids)}
    script: list[Mutation] = [PeerKill(at_ns=_START_MS * NS_PER_MS, peer=first)]
    for peer, leave_ms in leaves.items():
        kill_ms = leave_ms + numbers["leave_ms"]
        script += [
            PeerKill(at_ns=kill_ms * NS_PER_MS, peer=peer),
            PeerResurrect(at_ns=(kill_ms + numbers["down_ms"]) * NS_PER_MS, peer=peer),
        ]
    return _cluster(
        numbers,
        begin_ms + len(ids) * step_ms + 10_000,
        script,
        own=lambda peer: {"leave_at_ns": leaves[peer] * NS_PER_MS} if peer in leaves else {},
    )


def _all_back(facts: Facts) -> Iterator[Assertion]:
    """Require that all are Alive at the end, and that the last peer to return learns at once that the first is Dead."""
    first, *others = facts.peers("swim")
    yield AllAliveAt(at_ns=facts.end_ns, peers=tuple(others))
    returns = [mutation.at_ns for mutation in facts.mutations if isinstance(mutation, PeerResurrect)]
    if returns:
        yield PeerDetectedDeadWithin(peer=first, after_ns=max(returns), within_ns=2_000 * NS_PER_MS)


class RollingUpgrade(SwimProperty):
    """After an upgrade in which each peer leaves, restarts and returns, all peers hold each other Alive.

    A peer that died before the upgrade stays Dead for all, including the peers that return. Exists for RESTART_LEAVES_AGAIN and
    RESTART_ASKS_NOBODY.
    """

    scenarios = sim.space(
        _upgraded,
        peers=range(3, 7),
        latency_ms=range(5, 61, 5),
        leave_ms=range(100, 2_001, 100),
        down_ms=range(100, 6_001, 100),
    )
    assertions = (AssertionTemplate(_all_back),)
    max_examples = 12
