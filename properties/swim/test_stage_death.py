"""A property of pipelines: when one stage's worker exits, the cluster notices and the other stages carry on.

A *stage* runs one worker of a pipeline, plus a SWIM node that publishes the stage's name. The
orchestrator is a plain SWIM node.

`sim.space` draws one value per keyword and passes them, as `numbers`, to a `_build_...` function.
An `_expect_...` function derives the assertions from the `Facts` (peers, faults, end time) of a run.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

import simharness as sim
from simharness.simulator.checks.templates import AssertionTemplate, Facts
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.faults.peers import WorkerExit
from simharness.simulator.scenario.links import LinkPolicy
from simharness.simulator.scenario.scenario import MeshDecl, SnapshotDecl
from simharness.stateful.strategies import Numbers
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.assertions import (
    ConvergenceAfter,
    NameResolvesWithin,
    PeerDetectedDeadWithin,
    WorkerAliveThroughout,
)
from simharness.systems.swim.properties import SwimProperty
from simharness.systems.swim.strategies import OWN_RELAY, behind

_TICK_MS: Final = 100
_INTERVAL_MS: Final = 1_000
_TIMEOUT_MS: Final = 1_200
_SUSPICION_MS: Final = 4_000
_ORCHESTRATOR: Final = "orchestrator"
_NAMES_KNOWN_MS: Final = 10_000
"""After this time every peer knows every name."""

_SWIM_CONFIG: Final = {
    "probe_interval_ns": _INTERVAL_MS * NS_PER_MS,
    "probe_timeout_ns": _TIMEOUT_MS * NS_PER_MS,
    "suspicion_timeout_ns": _SUSPICION_MS * NS_PER_MS,
}


def dead_everywhere_ms(peers: int) -> int:
    """Return the latest time from an exit until all observers hold the stage Dead: a round for each peer and two suspicions."""
    return peers * max(_INTERVAL_MS, 2 * _TIMEOUT_MS) + 2 * _SUSPICION_MS


def _build_worker_exit(numbers: Numbers) -> sim.Scenario:
    stages = tuple(f"stage-{index}" for index in range(numbers["peers"] - 1))
    ids = (_ORCHESTRATOR, *stages)
    exit_ms = numbers["exit_ms"]
    end_ms = max(exit_ms, _NAMES_KNOWN_MS) + dead_everywhere_ms(len(ids))
    policy = LinkPolicy(
        latency_ns=numbers["latency_ms"] * NS_PER_MS,
        jitter_stddev_ns=numbers["jitter_ms"] * NS_PER_MS,
        loss_prob_ppm=0,
        reorder_prob_ppm=0,
        bandwidth_bps=25_000_000,
        cold_dial_penalty_ns=200 * NS_PER_MS,
        cache_warm_after_ns=200 * NS_PER_MS,
        cache_invalidate_after_idle_ns=30_000 * NS_PER_MS,
        occupancy="wire",
    )
    peers: dict[str, tuple[str, Mapping[str, Any]]] = {_ORCHESTRATOR: ("swim", _SWIM_CONFIG)}
    for stage in stages:
        peers[stage] = "stage", {"name": f"pp-{stage}", "address": f"{stage}:7700", "node": _SWIM_CONFIG}
    victim = stages[numbers["victim"] % len(stages)]
    fault = WorkerExit(
        at_ns=exit_ms * NS_PER_MS, peer=victim, reason="worker process exited", status_code=numbers["code"]
    )
    cluster = sim.Scenario(
        name="dying",
        seed=0,
        duration_ns=end_ms * NS_PER_MS,
        default_tick_period_ns=_TICK_MS * NS_PER_MS,
        default_link=policy,
        peers=sim.declare_peers(peers, tick_ns=_TICK_MS * NS_PER_MS),
        meshes=(MeshDecl(),),
        mutations=(fault,),
        snapshots=tuple(SnapshotDecl(at_ns=at_ms * NS_PER_MS) for at_ms in range(1_000, end_ms + 1, 1_000)),
    )
    return behind(OWN_RELAY, cluster)


def _expect_isolated_death(facts: Facts) -> Iterator[Assertion]:
    """Require that the exit is recorded, that all others detect it, and that no other stage dies."""
    for fault in facts.mutations:
        if not isinstance(fault, WorkerExit):
            continue
        ids = facts.peers(None)
        others = tuple(peer for peer in ids if peer != fault.peer)
        within_ns = dead_everywhere_ms(len(ids)) * NS_PER_MS
        yield PeerDetectedDeadWithin(peer=fault.peer, after_ns=fault.at_ns, within_ns=within_ns)
        yield ConvergenceAfter(after_ns=fault.at_ns, within_ns=within_ns, peers=others)
        yield sim.EventCount(event_kind="worker_exited", peer=fault.peer, min=1, max=1)
        for stage in facts.peers("stage"):
            yield sim.EventCount(event_kind="register_name", peer=stage, min=1, max=1)
            if stage != fault.peer:
                yield sim.EventCount(event_kind="worker_exited", peer=stage, max=0)
                yield WorkerAliveThroughout(
                    peer=stage, window_start_ns=_TICK_MS * NS_PER_MS, window_end_ns=facts.end_ns
                )
                yield NameResolvesWithin(
                    name=f"pp-{stage}", observers=others, from_ns=0, within_ns=_NAMES_KNOWN_MS * NS_PER_MS
                )


class StageDeath(SwimProperty):
    """A stage whose worker exits records this once and halts. All others declare it Dead in time; they and their names stay alive.

    Two to four stages and their orchestrator use one relay. The exit comes at any time after the
    first second, before or after convergence. The time limit is that of a killed peer: a round for
    each peer and two suspicion timeouts.
    """

    scenarios = sim.space(
        _build_worker_exit,
        peers=range(3, 6),
        latency_ms=range(20, 101, 20),
        jitter_ms=range(0, 16, 5),
        exit_ms=range(1_000, 20_001, 500),
        victim=range(4),
        code=range(3),
    )
    assertions = (AssertionTemplate(_expect_isolated_death),)
    max_examples = 12
