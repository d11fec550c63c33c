"""Properties that bound how long a SWIM cluster takes to detect a killed peer.

Each scenario kills one peer and ends with a snapshot at the deadline. The properties differ in the
deadline: a loose bound under message loss, a tight bound without loss, and a bound with Lifeguard,
the SWIM extension in which a suspicion times out sooner as other members confirm it.

`sim.space` draws one value per keyword and passes them, as `numbers`, to a `_build_...` function.
An `_expect_...` function derives the assertions from the `Facts` (peers, faults, end time) of a run.
"""

from collections.abc import Iterator

import simharness as sim
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.peers import PeerKill
from simharness.stateful.strategies import Numbers, peer_ids
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.assertions import PeerDetectedDeadWithin
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import dead_everywhere_ms, swim_cluster

_INTERVAL_MS = 500
_TIMEOUT_MS = 600
_SHORT_TIMEOUT_MS = 200
_SUSPICION_MS = 2_000


def _kill_victim(numbers: Numbers) -> PeerKill:
    ids = peer_ids(numbers["peers"])
    # `victim` is drawn independently of the cluster size, so it wraps around.
    victim = ids[numbers["victim"] % len(ids)]
    return PeerKill(at_ns=numbers["kill_ms"] * NS_PER_MS, peer=victim)


def _expect_detection(facts: Facts) -> Iterator[Assertion]:
    """Require that all other peers detect every kill before the end."""
    for mutation in facts.mutations:
        if isinstance(mutation, PeerKill):
            yield PeerDetectedDeadWithin(
                peer=mutation.peer, after_ns=mutation.at_ns, within_ns=facts.end_ns - mutation.at_ns
            )


def _build_kill(numbers: Numbers) -> sim.Scenario:
    detection_ms = dead_everywhere_ms(numbers["peers"], _INTERVAL_MS, _TIMEOUT_MS, _SUSPICION_MS)
    deadline_ms = numbers["kill_ms"] + detection_ms
    return swim_cluster(
        numbers,
        duration_ms=deadline_ms,
        interval_ms=_INTERVAL_MS,
        timeout_ms=_TIMEOUT_MS,
        suspicion_ms=_SUSPICION_MS,
        script=(_kill_victim(numbers),),
        snapshots_ms=(deadline_ms,),
    )


class KillDetect(SwimProperty):
    """Every other peer holds a killed peer Dead after at most N probe rounds and twice the suspicion timeout.

    The space has three to eight peers, up to 10 % loss, and round trips below the probe timeout. An
    observer probes the peer once more before it declares it Dead.

    Catches the planted bug DEAD_WITHOUT_ASKING.
    """

    scenarios = sim.space(
        _build_kill,
        peers=range(3, 9),
        latency_ms=range(5, 101, 5),
        jitter_ms=range(0, 21, 5),
        loss_ppm=range(0, 100_001, 10_000),
        kill_ms=range(500, 5_001, 50),
        victim=range(8),
    )
    assertions = (AssertionTemplate(_expect_detection),)
    max_examples = 20


def known_everywhere_ms(peers: int, interval_ms: int, timeout_ms: int, suspicion_ms: int) -> int:
    """Return the maximum time from a death until every member holds the peer Dead, if no message is lost."""
    # Each member probes the peer within 2N - 3 intervals. In a large cluster some member does so
    # much sooner: all miss the peer for k intervals with probability e**-k, so ten are enough.
    first_probe_ms = min(2 * peers - 3, 10) * interval_ms
    # The direct and the indirect phase of that probe time out, and then the suspicion does.
    declaration_ms = 2 * timeout_ms + suspicion_ms
    # Each round doubles the informed members, and each member verifies the death before passing it on.
    gossip_rounds = 1 + peers.bit_length()
    gossip_ms = gossip_rounds * (interval_ms + timeout_ms // 2)
    return first_probe_ms + declaration_ms + gossip_ms


def _build_lossless_kill(numbers: Numbers) -> sim.Scenario:
    detection_ms = known_everywhere_ms(numbers["peers"], _INTERVAL_MS, _SHORT_TIMEOUT_MS, _SUSPICION_MS)
    deadline_ms = numbers["kill_ms"] + detection_ms
    return swim_cluster(
        numbers,
        duration_ms=deadline_ms,
        interval_ms=_INTERVAL_MS,
        timeout_ms=_SHORT_TIMEOUT_MS,
        suspicion_ms=_SUSPICION_MS,
        script=(_kill_victim(numbers),),
        snapshots_ms=(deadline_ms,),
    )


class DetectionTime(SwimProperty):
    """All members hold a dead peer Dead within a time that grows only with the logarithm of their number.

    SWIM's paper (Das, Gupta, Motivala 2002) expects the first failed probe after e/(e-1) periods,
    because targets are random. `known_everywhere_ms` relies on that, so the property fails if all
    members of a large cluster probe in the same order.
    """

    scenarios = sim.space(
        _build_lossless_kill,
        peers=(*range(3, 13), 30, 60, 100),
        latency_ms=range(5, 81, 5),
        kill_ms=range(500, 6_001, 50),
        victim=range(100),
    )
    assertions = (AssertionTemplate(_expect_detection),)
    max_examples = 12


def _build_lifeguard_kill(numbers: Numbers) -> sim.Scenario:
    confirmations = numbers["confirmations"]
    detection_ms = known_everywhere_ms(numbers["peers"], _INTERVAL_MS, _SHORT_TIMEOUT_MS, _SUSPICION_MS)
    deadline_ms = numbers["kill_ms"] + detection_ms + confirmations * _INTERVAL_MS
    return swim_cluster(
        numbers,
        duration_ms=deadline_ms,
        interval_ms=_INTERVAL_MS,
        timeout_ms=_SHORT_TIMEOUT_MS,
        suspicion_ms=_SUSPICION_MS,
        occupancy="wire",
        config={"lifeguard": {"confirmations": confirmations, "max_suspicion_factor": 20}},
        script=(_kill_victim(numbers),),
        snapshots_ms=(deadline_ms,),
    )


class ConfirmedDeath(SwimProperty):
    """With Lifeguard, a real death is known almost as soon as without it, because the other members confirm the suspicion.

    The deadline allows one more probe interval per confirmation. A suspicion with too few
    confirmations would last many times as long. A small cluster needs only as many confirmations as
    it has other members.
    """

    scenarios = sim.space(
        _build_lifeguard_kill,
        peers=range(2, 9),
        confirmations=(3, 0, 1, 2, 5),
        latency_ms=range(5, 46, 5),
        kill_ms=range(500, 4_001, 50),
        victim=range(8),
    )
    assertions = (AssertionTemplate(_expect_detection),)
    max_examples = 20
