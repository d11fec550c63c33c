"""Properties of SWIM's recovery after a partition, a restart or a pause.

Nodes keep probing the peers that they hold Dead. A running peer that learns of its own "death"
refutes it with a higher incarnation number, and so becomes Alive again.

`sim.space` draws one value per keyword and passes them, as `numbers`, to a `_build_...` function.
An `_expect_...` function derives the assertions from the `Facts` (peers, faults, end time) of a run.
"""

from collections.abc import Iterator

import simharness as sim
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.network import Heal, Partition
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import Mutation  # noqa: TC001  # its module is loaded anyway
from simharness.stateful.strategies import Numbers, peer_ids
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.assertions import ConvergenceAfter, DeadPeerResurrectsWithin
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import dead_everywhere_ms, swim_cluster

_REPROBE_MS = 2_500
"""The interval between probes of dead peers: five probe intervals."""

_CUT_MS = 1_000


def back_everywhere_ms(dead: int) -> int:
    """Return how long it takes until no peer is held Dead any more, at up to 5 % loss.

    Each observer probes its dead peers in turn, one in each interval. The bound allows for the loss of every second round trip.
    """
    return 2 * (dead + 1) * _REPROBE_MS


def _build_partition(numbers: Numbers) -> sim.Scenario:
    """Partition the last `away` peers until both sides hold each other Dead, then heal."""
    peers = numbers["peers"]
    ids = peer_ids(peers)
    away = min(numbers["away"], peers - 1)
    # `dead_everywhere_ms` assumes one dead peer. Here most of the smaller side's probes fail, so allow two more rounds.
    heal_ms = _CUT_MS + dead_everywhere_ms(peers + 2)
    duration_ms = heal_ms + back_everywhere_ms(max(away, peers - away))
    cut = Partition(at_ns=_CUT_MS * NS_PER_MS, peers_a=ids[:-away], peers_b=ids[-away:])
    return swim_cluster(
        numbers,
        duration_ms=duration_ms,
        script=(cut, Heal(at_ns=heal_ms * NS_PER_MS)),
        snapshots_ms=(heal_ms, *range(heal_ms + 1_000, duration_ms, 1_000), duration_ms),
    )


def _expect_recovery_after_heal(facts: Facts) -> Iterator[Assertion]:
    """Require that all agree at some instant. Without loss, also require that no peer is held Dead at the end."""
    peers = facts.peers("swim")
    lossless = not facts.scenario.default_link.loss_prob_ppm
    for mutation in facts.mutations:
        if isinstance(mutation, Heal):
            within_ns = facts.end_ns - mutation.at_ns
            yield ConvergenceAfter(after_ns=mutation.at_ns, within_ns=within_ns, peers=peers)
            if lossless:
                for peer in peers:
                    yield DeadPeerResurrectsWithin(peer=peer, after_ns=mutation.at_ns, within_ns=within_ns)


class PartitionHeal(SwimProperty):
    """After a partition in which both sides declared each other Dead, all peers hold each other Alive again.

    Only the regular probes of dead peers can reconnect the two sides. The Ping carries the claim
    that the peer is Dead, and the Ack carries its refutation.
    """

    scenarios = sim.space(
        _build_partition,
        peers=range(3, 8),
        latency_ms=range(5, 101, 5),
        loss_ppm=range(0, 50_001, 10_000),
        away=range(1, 4),
    )
    assertions = (AssertionTemplate(_expect_recovery_after_heal),)
    max_examples = 12


_KILL_MS = 1_000


def _build_restart(numbers: Numbers) -> sim.Scenario:
    """Kill a peer, and restart it without its state once all others hold it Dead."""
    peers = numbers["peers"]
    victim = peer_ids(peers)[numbers["victim"] % peers]
    restart_ms = _KILL_MS + dead_everywhere_ms(peers)
    duration_ms = restart_ms + back_everywhere_ms(1)
    return swim_cluster(
        numbers,
        duration_ms=duration_ms,
        config={"initial_incarnation": numbers["incarnation"]},
        script=(
            PeerKill(at_ns=_KILL_MS * NS_PER_MS, peer=victim),
            PeerResurrect(at_ns=restart_ms * NS_PER_MS, peer=victim),
        ),
        snapshots_ms=(restart_ms, duration_ms),
    )


def _expect_rejoin(facts: Facts) -> Iterator[Assertion]:
    for mutation in facts.mutations:
        if isinstance(mutation, PeerResurrect):
            within_ns = facts.end_ns - mutation.at_ns
            yield DeadPeerResurrectsWithin(peer=mutation.peer, after_ns=mutation.at_ns, within_ns=within_ns)


class RestartRejoin(SwimProperty):
    """A process that restarts without memory is Alive on every peer again after at most two refutations.

    This holds for every earlier incarnation number up to the highest that can be refuted.

    Catches the planted bug ONE_STEP_REFUTE: if each refutation only adds one to the number, a
    restarted peer needs as many rounds as its old number.
    """

    scenarios = sim.space(
        _build_restart,
        peers=range(3, 7),
        latency_ms=range(5, 101, 5),
        incarnation=(50, 0, 1, 2, 3, 10, 1_000, 2**62, 2**63 - 3),
        victim=range(6),
    )
    assertions = (AssertionTemplate(_expect_rejoin),)
    max_examples = 20


def _build_pause(numbers: Numbers) -> sim.Scenario:
    """Pause a peer. If `lost_ms` is not 0, kill another peer that long before the pause."""
    ids = peer_ids(numbers["peers"])
    paused_peer = ids[numbers["victim"] % len(ids)]
    pause_at_ms = numbers["freeze_ms"] + numbers["lost_ms"]
    resume_at_ms = pause_at_ms + numbers["pause_ms"]

    script: list[Mutation] = []
    if numbers["lost_ms"]:
        killed_peer = ids[(numbers["victim"] + 1) % len(ids)]
        script.append(PeerKill(at_ns=numbers["freeze_ms"] * NS_PER_MS, peer=killed_peer))
    # A kill that preserves the state acts as a pause during which incoming messages are lost.
    script.append(PeerKill(at_ns=pause_at_ms * NS_PER_MS, peer=paused_peer))
    script.append(PeerResurrect(at_ns=resume_at_ms * NS_PER_MS, peer=paused_peer, preserve_state=True))
    return swim_cluster(numbers, duration_ms=resume_at_ms + 5_000, script=tuple(script))


class PauseExcused(SwimProperty):
    """A node that was paused during a probe does not suspect other peers because it missed their answers.

    The Ack that arrived during the pause is lost, so the node repeats the probe. In most examples a
    suspicion is about to time out when the pause begins. The node must then probe the suspect again
    before it declares it Dead. The protocol model, which every `SwimProperty` checks, enforces both
    rules.

    Catches the planted bugs TIMER_SURVIVES_PAUSE and OWN_PAUSE_COUNTED, in which the pause counts
    as waiting time and the open probe fails.
    """

    scenarios = sim.space(
        _build_pause,
        peers=range(2, 6),
        latency_ms=range(20, 201, 10),
        freeze_ms=range(500, 2_001, 10),
        pause_ms=range(300, 5_001, 100),
        victim=range(5),
        lost_ms=(0, *range(2_500, 3_901, 100)),
    )
    max_examples = 40
