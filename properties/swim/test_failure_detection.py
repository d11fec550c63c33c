"""Detection of real deaths: the upper bound, and the average time."""

from collections.abc import Iterator

import simharness as sim
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.mutations import PeerKill
from simharness.stateful.strategies import Numbers, peer_ids
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.assertions import PeerDetectedDeadWithin as Detected
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import dead_everywhere_ms, swim_cluster

_INTERVAL_MS, _TIMEOUT_MS, _SUSPICION_MS = 500, 600, 2_000


def _detected(facts: Facts) -> Iterator[Assertion]:
    """Require that all other peers detect every kill before the end."""
    for mutation in facts.mutations:
        if isinstance(mutation, PeerKill):
            yield Detected(peer=mutation.peer, after_ns=mutation.at_ns, within_ns=facts.end_ns - mutation.at_ns)


def _killed(numbers: Numbers) -> sim.Scenario:
    peers, kill_ms = numbers["peers"], numbers["kill_ms"]
    deadline_ms = kill_ms + dead_everywhere_ms(peers, _INTERVAL_MS, _TIMEOUT_MS, _SUSPICION_MS)
    victim = peer_ids(peers)[numbers["victim"] % peers]
    return swim_cluster(
        numbers,
        duration_ms=deadline_ms,
        interval_ms=_INTERVAL_MS,
        timeout_ms=_TIMEOUT_MS,
        suspicion_ms=_SUSPICION_MS,
        script=(PeerKill(at_ns=kill_ms * NS_PER_MS, peer=victim),),
        snapshots_ms=(deadline_ms,),
    )


class KillDetect(SwimProperty):
    """Every other peer holds a killed peer Dead after at most N probe rounds and twice the suspicion timeout.

    The space has three to eight peers, up to 10 % loss, and round trips below the probe timeout. An observer probes the peer once
    more before it declares it Dead. Exists for DEAD_WITHOUT_ASKING.
    """

    scenarios = sim.space(
        _killed,
        peers=range(3, 9),
        latency_ms=range(5, 101, 5),
        jitter_ms=range(0, 21, 5),
        loss_ppm=range(0, 100_001, 10_000),
        kill_ms=range(500, 5_001, 50),
        victim=range(8),
    )
    assertions = (AssertionTemplate(_detected),)
    max_examples = 20


def known_everywhere_ms(peers: int, interval_ms: int, timeout_ms: int, suspicion_ms: int) -> int:
    """Return the latest time after a death at which all hold the peer Dead, if nothing is lost.

    In any order of rounds, each member probes the peer within 2N - 3 intervals. In a large cluster some member does so much sooner:
    independent random orders all miss it for k intervals with a probability of e**-k, so ten are enough. That probe fails after two
    probe timeouts, and the peer is Dead after a suspicion timeout. Gossip doubles the number of informed members in each interval,
    and each one verifies the death before it passes it on.
    """
    probed_ms = min(2 * peers - 3, 10) * interval_ms
    return probed_ms + 2 * timeout_ms + suspicion_ms + (1 + peers.bit_length()) * (interval_ms + timeout_ms // 2)


def _noticed(numbers: Numbers) -> sim.Scenario:
    peers, kill_ms = numbers["peers"], numbers["kill_ms"]
    victim = peer_ids(peers)[numbers["victim"] % peers]
    deadline_ms = kill_ms + known_everywhere_ms(peers, 500, 200, _SUSPICION_MS)
    return swim_cluster(
        numbers,
        duration_ms=deadline_ms,
        timeout_ms=200,
        suspicion_ms=_SUSPICION_MS,
        script=(PeerKill(at_ns=kill_ms * NS_PER_MS, peer=victim),),
        snapshots_ms=(deadline_ms,),
    )


class DetectionTime(SwimProperty):
    """All members hold a dead peer Dead within a time that grows only with the logarithm of their number.

    SWIM's paper (Das, Gupta, Motivala 2002) expects the first failed probe after e/(e-1) periods, because targets are random.
    `known_everywhere_ms` allows for that. It fails if all members of a large cluster probe in the same order.
    """

    scenarios = sim.space(
        _noticed,
        peers=(*range(3, 13), 30, 60, 100),
        latency_ms=range(5, 81, 5),
        kill_ms=range(500, 6_001, 50),
        victim=range(100),
    )
    assertions = (AssertionTemplate(_detected),)
    max_examples = 12


def _confirmed(numbers: Numbers) -> sim.Scenario:
    peers, kill_ms, confirmations = numbers["peers"], numbers["kill_ms"], numbers["confirmations"]
    deadline_ms = kill_ms + known_everywhere_ms(peers, 500, 200, _SUSPICION_MS) + confirmations * 500
    return swim_cluster(
        numbers,
        duration_ms=deadline_ms,
        timeout_ms=200,
        suspicion_ms=_SUSPICION_MS,
        occupancy="wire",
        config={"lifeguard": {"confirmations": confirmations, "max_suspicion_factor": 20}},
        script=(PeerKill(at_ns=kill_ms * NS_PER_MS, peer=peer_ids(peers)[numbers["victim"] % peers]),),
        snapshots_ms=(deadline_ms,),
    )


class ConfirmedDeath(SwimProperty):
    """With Lifeguard, a real death is known almost as soon as without it, because the other members confirm the suspicion.

    Each confirmation may take one more probe interval. A suspicion that lacks one lasts many times as long. A small cluster needs
    only as many confirmations as it has other members.
    """

    scenarios = sim.space(
        _confirmed,
        peers=range(2, 9),
        confirmations=(3, 0, 1, 2, 5),
        latency_ms=range(5, 46, 5),
        kill_ms=range(500, 4_001, 50),
        victim=range(8),
    )
    assertions = (AssertionTemplate(_detected),)
    max_examples = 20
