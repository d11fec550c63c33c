"""Properties of a fully connected SWIM cluster: bounded message sizes, and stability under random faults.

Each class is a property: Hypothesis draws a cluster from `scenarios`, injects any `faults`, and checks
the `assertions`. A peer *flaps* when another node moves it from Suspect to Alive and back to Suspect.
"""

import simharness as sim
from simharness.stateful.strategies import Numbers
from simharness.systems.swim.assertions import ConvergenceAfter, NoDeadWhenProbesOk, NoFlapWhileProbesOk
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import swim_cluster, swim_meshes

MAX_BYTES = 4_096
_TEXT_BYTES = 120


def _build_cluster_with_long_names(numbers: Numbers) -> sim.Scenario:
    """Give each peer long service names and metadata, so that there is a lot to gossip."""

    def peer_config(peer: str) -> dict[str, object]:
        return {
            "names": [f"{peer}-{index}-".ljust(_TEXT_BYTES, "x") for index in range(numbers["names"])],
            "metadata": {"relay_url": "https://relay.example/".ljust(_TEXT_BYTES, "x"), "node_name": peer},
        }

    return swim_cluster(numbers, duration_ms=8_000, timeout_ms=200, own=peer_config)


class MessageSize(SwimProperty):
    """No message is longer than 4,096 bytes, however many names and however much metadata the members have.

    Loss causes suspicions, so the gossip queues are never empty.

    Catches the planted bug COMBINED_PIGGYBACK: with this bug every message carries names and
    metadata as nested arrays of numbers. A Ping then has nine kilobytes, and such messages delay
    each other at the relay.
    """

    scenarios = sim.space(
        _build_cluster_with_long_names,
        peers=range(3, 8),
        latency_ms=range(20, 151, 10),
        loss_ppm=range(0, 100_001, 10_000),
        names=range(1, 9),
    )
    assertions = (
        sim.checks.MessageSizeBounded(message_kind="Ping", max_bytes=MAX_BYTES),
        sim.checks.MessageSizeBounded(message_kind="Ack", max_bytes=MAX_BYTES),
    )
    max_examples = 6


class MeshUnderFaults(SwimProperty):
    """No peer flaps while its probes succeed, whatever faults hit links and peers. After the faults all peers agree on every state.

    Each example injects partitions, loss, latency and kills. Then all faults end, killed peers
    restart, and twenty seconds pass. A peer believes a Dead rumour at once. So a peer that was cut
    off for longer than a suspicion timeout can spread false deaths. `no_dead_when_probes_ok` is
    therefore asserted only in `MeshUnderShortFaults`.

    Also catches the planted bug UNORDERED_MEMBERS: two runs of one example in one process must give
    the same bytes.
    """

    scenarios = swim_meshes(peers=sim.ints(3, 6), latency_ms=sim.ints(10, 150), loss_ppm=sim.ints(0, 30_000))
    faults = sim.faults(
        sim.fault.Partition,
        sim.fault.Heal,
        sim.fault.LossBurst,
        sim.fault.LatencySpike,
        sim.fault.PeerKill,
        sim.fault.PeerResurrect,
        events=None,
    )
    assertions = (
        NoFlapWhileProbesOk.each_peer(),
        ConvergenceAfter.in_quiet_phase(within_ms=20_000),
    )
    quiet_ms = 20_000
    max_duration_ms = 10_000
    max_steps = 15
    max_examples = 20


class MeshUnderShortFaults(SwimProperty):
    """Link faults that are shorter than the suspicion timeout cause no flap and no false death.

    The faults are bursts of loss and spikes of latency of at most 1.5 seconds. The suspicion
    timeout is 5 seconds.
    """

    scenarios = swim_meshes(
        peers=sim.ints(3, 6), latency_ms=sim.ints(10, 100), loss_ppm=sim.ints(0, 20_000), suspicion_timeout_ms=5_000
    )
    faults = sim.faults(
        sim.fault.LossBurst,
        sim.fault.LatencySpike,
        duration_ms=sim.ints(100, 1_500),
        factor_x100=sim.ints(150, 600),
        events=None,
    )
    assertions = (
        NoFlapWhileProbesOk.each_peer(),
        NoDeadWhenProbesOk.each_peer(),
    )
    quiet_ms = 6_000
    max_duration_ms = 8_000
    max_steps = 15
    max_examples = 20
