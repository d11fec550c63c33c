"""False and missed deaths, over many node-hours of mixed faults that are shorter than a suspicion.

`python -m tests.benchmarks.false_deaths NODE_HOURS [FIRST_SEED]` prints both numbers for each timing. Each run that has one becomes
a scenario file, and the exit code is 1.
"""

import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import msgspec

from simharness.simulator.engine.records import EventRecord, MutationRecord, Record
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.run import engine_for
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.simulator.scenario.mutations import Mutation  # noqa: TC001  # its module is loaded anyway
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.emit import emit
from simharness.stateful.strategies import peer_ids
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.config import Bug
from simharness.systems.swim.strategies import FAULT_KINDS, short_fault, swim_cluster

EPISODES: Final = 50
MAX_AT_ONCE: Final = 4
MAX_PEERS: Final = 12


class Timing(NamedTuple):
    """Settings of all nodes, in milliseconds."""

    tick: int
    interval: int
    timeout: int
    suspicion: int

    def detection_ms(self, peers: int) -> int:
        """Return the bound of docs/systems/swim.md: how long after the last fault each peer holds a dead one Dead."""
        spreading = (2 + (peers - 1).bit_length()) * (self.interval + self.timeout // 2)
        return peers * self.interval + 2 * self.timeout + self.suspicion + spreading


TIMINGS: Final = (
    Timing(50, 500, 200, 3_000),
    Timing(100, 1_000, 500, 5_000),
    Timing(200, 2_000, 3_000, 12_000),  # the orchestrator of the captured runs
    Timing(500, 5_000, 3_000, 30_000),  # memberlist's settings for wide-area networks
)


def timing_of(seed: int) -> Timing:
    """Return the timing of a run. All timings get the same number of runs."""
    return TIMINGS[seed % len(TIMINGS)]


def disturbed(seed: int, bugs: Sequence[Bug] = (), episodes: int = EPISODES) -> Scenario:
    """Return a cluster with episodes of one to four faults at once, which often hit the same peer.

    An episode is as long as a suspicion, and at least two probe intervals pass before the next one. In the last one a peer dies
    and does not return. The run ends when all others must know.
    """
    random = Random(seed)  # noqa: S311  # the run itself draws from its own seed
    timing = timing_of(seed)
    ids = peer_ids(random.randint(3, MAX_PEERS))
    script: list[Mutation] = []
    next_ms = begin_ms = timing.interval
    for _ in range(episodes):
        begin_ms = next_ms
        favourite = random.randrange(len(ids))
        for _ in range(random.randint(1, MAX_AT_ONCE)):
            at_ms, end_ms = sorted(random.sample(range(0, timing.suspicion, 10), 2))
            first = random.choice((favourite, random.randrange(len(ids))))
            victims = (ids + ids)[first : first + random.randint(1, max(1, len(ids) // 5))]
            others = tuple(peer for peer in ids if peer not in victims)
            script += short_fault(random.choice(FAULT_KINDS), begin_ms + at_ms, end_ms - at_ms, victims, others)
        next_ms += timing.suspicion + random.randint(2 * timing.interval, 2 * timing.suspicion)
    death = PeerKill(at_ns=(begin_ms + random.randrange(timing.suspicion)) * NS_PER_MS, peer=random.choice(ids))
    script = [one for one in script if one.at_ns < death.at_ns or getattr(one, "peer", None) != death.peer] + [death]
    cluster = swim_cluster(
        {"peers": len(ids), "latency_ms": random.randint(1, 60), "loss_ppm": random.choice((0, 10_000, 30_000))},
        duration_ms=begin_ms + timing.suspicion + timing.detection_ms(len(ids)),
        occupancy="wire",
        tick_ms=timing.tick,
        interval_ms=timing.interval,
        timeout_ms=timing.timeout,
        suspicion_ms=timing.suspicion,
        config={"bugs": list(map(str, bugs))},
        script=tuple(sorted(script, key=lambda mutation: mutation.at_ns)),
    )
    return msgspec.structs.replace(cluster, seed=seed)


class Opinions:
    """A sink that compares which peers are held Dead with which ones are down."""

    def __init__(self) -> None:
        self.false_deaths: list[str] = []
        self.down: set[str] = set()
        self.held_dead: set[tuple[str | None, str]] = set()

    def write_record(self, record: Record) -> None:
        """Follow one record."""
        if isinstance(record, EventRecord):
            if record.event["kind"] == "SwimTransition":
                self._change(record, record.event["peer"])
        elif isinstance(record, MutationRecord):
            if isinstance(record.mutation, PeerKill):
                self.down.add(record.mutation.peer)
                self.held_dead = {pair for pair in self.held_dead if pair[0] != record.mutation.peer}
            elif isinstance(record.mutation, PeerResurrect):
                self.down.discard(record.mutation.peer)

    def _change(self, record: EventRecord, peer: str) -> None:
        if record.event["to"] != "Dead":
            self.held_dead.discard((record.host_id, peer))
            return
        self.held_dead.add((record.host_id, peer))
        if peer not in self.down:
            self.false_deaths.append(f"{record.host_id} holds {peer} Dead at {record.virtual_time_ns / 1e9:.1f} s")


class Mistakes(NamedTuple):
    """The wrong opinions of a run, each as a sentence."""

    false_deaths: list[str]
    missed_deaths: list[str]


def mistakes(scenario: Scenario) -> Mistakes:
    """Run a cluster. Return where a running peer was declared Dead, and where the dead one is not held Dead at the end."""
    sink = Opinions()
    engine_for(scenario, KINDS, sink, wanted_events=frozenset({"SwimTransition"})).run()
    (dead,) = sink.down
    unaware = [peer.id for peer in scenario.peers if peer.id != dead and (peer.id, dead) not in sink.held_dead]
    return Mistakes(sink.false_deaths, [f"{peer} misses the death of {dead}" for peer in unaware])


def main(node_hours: float, seed: int) -> int:
    """Run one cluster after another until they have lived for `node_hours`. Return the number of mistakes."""
    totals = {timing: Counter() for timing in TIMINGS}
    while sum(total["hours"] for total in totals.values()) < node_hours:
        scenario = disturbed(seed)
        false, missed = mistakes(scenario)
        hours = len(scenario.peers) * scenario.duration_ns / 3.6e12
        totals[timing_of(seed)].update(runs=1, hours=hours, false=len(false), missed=len(missed))
        if false or missed:
            file = Path(f"wrong_opinion_{seed}.toml")
            file.write_text(emit(scenario), "utf-8")
            sys.stdout.write(f"seed {seed}: {(false + missed)[0]}; {file}\n")
            sys.stdout.flush()
        seed += 1
    for timing, total in totals.items():
        counts = f"{total['false']} false deaths, {total['missed']} missed"
        sys.stdout.write(f"{timing}: {total['runs']} runs, {total['hours']:.1f} node-hours, {counts}\n")
    sys.stdout.write(f"next seed {seed}\n")
    return sum(total["false"] + total["missed"] for total in totals.values())


if __name__ == "__main__":
    sys.exit(bool(main(float(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else 1)))
