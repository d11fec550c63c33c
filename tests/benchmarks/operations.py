"""SWIM's detection time and traffic. `python -m tests.benchmarks.operations PEERS...` prints a row for each run."""

import sys
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from simharness.simulator.engine.records import EventRecord
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import simulate
from simharness.simulator.scenario.faults.network import LossBurst
from simharness.simulator.scenario.faults.peers import PeerKill, PeerPause, PeerResurrect
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import Mutation
from simharness.stateful.strategies import peer_ids
from simharness.support.units import NS_PER_S
from simharness.systems.swim.strategies import swim_cluster

DURATION_S: Final = 60
KILL_S: Final = 10
_PPM: Final = 10**6


def _pauses(ids: tuple[str, ...]) -> Iterator[Mutation]:
    """Pause each peer for 0.25 s every 3 s, as a garbage collector does."""
    for place, peer in enumerate(ids):
        for at_ns in range(NS_PER_S + place * 97_000_000, DURATION_S * NS_PER_S, 3 * NS_PER_S):
            yield PeerPause(at_ns=at_ns, peer=peer, duration_ns=NS_PER_S // 4)


def _upgrade(ids: tuple[str, ...]) -> Iterator[Mutation]:
    """Restart a fifth of the peers, one after another."""
    for place, peer in enumerate(ids[-max(1, len(ids) // 5) :]):
        yield PeerKill(at_ns=(20 + 4 * place) * NS_PER_S, peer=peer)
        yield PeerResurrect(at_ns=(22 + 4 * place) * NS_PER_S, peer=peer)


def _rack(ids: tuple[str, ...]) -> Iterator[Mutation]:
    """Cut a fifth of the peers off from everybody for 4 s, which is shorter than a suspicion."""
    for peer in ids[-max(1, len(ids) // 5) :]:
        pairs = [(peer, other) for other in ids if other != peer]
        links = tuple(LinkRef(source=a, target=b) for pair in pairs for a, b in (pair, pair[::-1]))
        yield LossBurst(at_ns=30 * NS_PER_S, links=links, prob_ppm=_PPM, duration_ns=4 * NS_PER_S)


CONDITIONS: Final = {
    "no fault": (0, None),
    "1 % loss": (10_000, None),
    "5 % loss": (50_000, None),
    "pauses": (0, _pauses),
    "rolling upgrade": (0, _upgrade),
    "rack outage": (0, _rack),
}


def row(peers: int, condition: str, *, lifeguard: bool) -> list[Any]:
    """Return detection time in s, healthy members declared Dead, and messages and bytes a node and second."""
    loss_ppm, faults = CONDITIONS[condition]
    ids = peer_ids(peers)
    script = [PeerKill(at_ns=KILL_S * NS_PER_S, peer=ids[0]), *(faults(ids) if faults else ())]
    cluster = swim_cluster(
        {"peers": peers, "latency_ms": 20, "loss_ppm": loss_ppm},
        duration_ms=DURATION_S * 1_000,
        tick_ms=100,
        interval_ms=1_000,
        timeout_ms=500,
        suspicion_ms=5_000,
        config={"lifeguard": lifeguard},
        script=tuple(sorted(script, key=lambda mutation: mutation.at_ns)),
    )
    restarted = [mutation.peer for mutation in script if isinstance(mutation, PeerResurrect)]
    noticed: dict[str | None, int] = {}
    false = messages = size = 0
    for record in simulate(msgspec.structs.replace(cluster, seed=1), KINDS).records:
        if not isinstance(record, EventRecord):
            continue
        event = record.event
        if event["kind"] == "MessageSent":
            messages, size = messages + 1, size + event["size"]
        elif event["kind"] == "SwimTransition" and event["to"] == "Dead":
            if event["peer"] == ids[0]:
                noticed.setdefault(record.host_id, record.virtual_time_ns)
            elif event["peer"] not in restarted:
                false += 1
    times = sorted(at_ns for host, at_ns in noticed.items() if host not in restarted)
    median_ms = (times[len(times) // 2] - KILL_S * NS_PER_S) // 10**6 if times else None
    seconds = peers * DURATION_S
    shown = "not in time" if median_ms is None else f"{median_ms / 1_000:.1f}"
    return [peers, condition, "on" if lifeguard else "off", shown, false, f"{messages / seconds:.1f}", size // seconds]


if __name__ == "__main__":
    sys.stdout.write("| peers | condition | Lifeguard | detection, s | false deaths | messages/s | bytes/s |\n")
    for count in map(int, sys.argv[1:]):
        for name in CONDITIONS:
            for on in (False, True):
                cells = " | ".join(map(str, row(count, name, lifeguard=on)))
                sys.stdout.write(f"| {cells} |\n")
