"""Scenarios of training jobs: as Hypothesis draws them, and as a sweep builds them from numbers (training design, 17)."""

from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec
from hypothesis import strategies as st

from simharness import NS_PER_MS, NS_PER_S, Scenario, declare_peers, fault, ints
from simharness.extension import Assertion, Number, value_of
from simharness.scenario import LinkPolicy, MeshDecl
from simharness.strategies import seeds
from simharness.systems.training.assertions import (
    TRAINING_INVARIANTS,
)
from simharness.systems.training.config import HUB_KIND, POLICIES, WORKER_KIND, longest_computation_ns, step_timeout_ns

HUB: Final = "hub"
TICK_NS: Final = 10 * NS_PER_MS
LINK: Final = LinkPolicy(latency_ns=500_000, occupancy="wire")

SIX_INVARIANTS: Final[tuple[Assertion, ...]] = tuple(invariant() for invariant in TRAINING_INVARIANTS)


def workers_named(count: int) -> tuple[str, ...]:
    """Return the ids of `count` workers, in the order of their indices."""
    return tuple([f"w{index:0{len(str(count - 1))}}" for index in range(count)])


def training_job(
    table: Mapping[str, Any],
    *,
    workers: int,
    seed: int = 0,
    link: LinkPolicy = LINK,
    duration_ns: int = 20 * NS_PER_S,
) -> Scenario:
    """Return a job of one hub and some workers, all linked to all, without faults and assertions.

    Args:
        table: The `[training]` table as written.
        workers: How many.
        seed: The scenario's seed.
        link: The link between any two of them.
        duration_ns: How long it runs.

    Raises:
        ScenarioError: If the kind refuses the table.
    """
    peers = {HUB: (HUB_KIND, table)} | dict.fromkeys(workers_named(workers), (WORKER_KIND, table))
    return Scenario(
        name="training",
        seed=seed,
        duration_ns=duration_ns,
        default_tick_period_ns=TICK_NS,
        default_link=link,
        peers=declare_peers(peers, tick_ns=TICK_NS),
        meshes=(MeshDecl(),),
    )


MODELS: Final[tuple[Mapping[str, Any], ...]] = (
    {"model": "linear"},
    {"model": "sqhinge"},
    {"model": "linear", "features": 1},
    {"model": "mlp", "features": 2, "hidden": 2},
)
"""Models that a drawn job has; the third has fewer parameters than most rings have members."""


@st.composite
def training_jobs(
    draw: st.DrawFn,
    *,
    strategy: str,
    workers: Number = 3,
    config: Mapping[str, Any] | None = None,
) -> Scenario:
    """Base scenarios of training jobs with shards of uneven sizes, shrinking to one worker with a linear model.

    Each worker has another batch size, because equal batches hide a wrong weighting. The sweep `training` also has equal ones.
    `config` holds further fields of the table, the model too if it is not to be drawn.
    A server may do without one worker of several in every second job.
    """
    count, fixed = value_of(draw, workers), config or {}
    table: dict[str, Any] = {
        "strategy": strategy,
        "data_policy": draw(st.sampled_from(POLICIES)),
        "checkpoint_every": draw(st.sampled_from((1, 2, 5))),
        "batch_size": draw(st.permutations(range(1, max(5, count) + 1)))[:count],
        "pace_ns": 20 * NS_PER_MS,
        "allow_even": True,
        **({} if "model" in fixed else draw(st.sampled_from(MODELS))),
        **fixed,
    }
    if strategy == "ps" and count > 1:
        table["backup_workers"] = draw(st.sampled_from((0, 1)))
    return training_job(
        table,
        workers=count,
        seed=draw(seeds()),
        link=msgspec.structs.replace(
            LINK,
            jitter_stddev_ns=draw(st.sampled_from((0, 100_000))),
            reorder_prob_ppm=draw(st.sampled_from((0, 200_000))),
        ),
    )


# --- faults that last -------------------------------------------------------------------------------------------------

_PACE_NS: Final = 100 * NS_PER_MS


def progress_bound_ns(job: Scenario) -> int:
    """Return the time within which a job commits a step while a minority of its workers has lasting faults (ruling G22)."""
    table, workers = job.peers[0].kind_config, len(job.peers) - 1
    attempt_ns = step_timeout_ns(table) + max(longest_computation_ns(table), int(table["pace_ns"]))
    return attempt_ns << (workers - 1) // 2


class _Victim:
    """Draws a fault of one worker that lasts from `at_ns` to `end_ns`."""

    def __init__(self, draw: st.DrawFn, peer: str, workers: tuple[str, ...], at_ns: int, end_ns: int) -> None:
        self.draw, self.peer, self.at_ns, self.end_ns = draw, peer, at_ns, end_ns
        self.others = tuple([worker for worker in workers if worker != peer])

    def times(self) -> range:
        """Draw when a fault repeats."""
        return range(self.at_ns, self.end_ns, self.draw(st.sampled_from((100, 60, 310))) * NS_PER_MS)

    def some_workers(self) -> tuple[str, ...]:
        """Draw all other workers, or one."""
        return self.draw(st.sampled_from([self.others, *[(other,) for other in self.others]]))

    def crash_loop(self) -> list[fault.Mutation]:
        times = self.times()
        down_ns = times.step // self.draw(st.sampled_from((3, 10)))
        return [fault.Restart(at_ns=at_ns, peers=(self.peer,), down_ns=down_ns) for at_ns in times]

    def stop_loop(self) -> list[fault.Mutation]:
        faults: list[fault.Mutation] = []
        for at_ns in self.times():
            faults.append(fault.ProcessSignal(at_ns=at_ns, peer=self.peer))
            faults.append(fault.PeerResurrect(at_ns=at_ns + NS_PER_MS, peer=self.peer))
        return faults

    def pause_loop(self) -> list[fault.Mutation]:
        times = self.times()
        return [fault.PeerPause(at_ns=at_ns, peer=self.peer, duration_ns=times.step * 2 // 3) for at_ns in times]

    def hang(self) -> list[fault.Mutation]:
        factor_x100, duration_ns = self.draw(st.sampled_from((100_000_000, 10_000))), self.end_ns - self.at_ns
        return [fault.PeerSlow(at_ns=self.at_ns, peer=self.peer, factor_x100=factor_x100, duration_ns=duration_ns)]

    def partition(self) -> list[fault.Mutation]:
        return [fault.Partition(at_ns=self.at_ns, peers_a=(self.peer,), peers_b=self.some_workers())]

    def one_way_cut(self) -> list[fault.Mutation]:
        sides = [(self.peer,), (HUB,) if self.draw(st.booleans()) else self.some_workers()]
        source, target = self.draw(st.permutations(sides))
        return [fault.OneWayCut(at_ns=self.at_ns, peers_a=source, peers_b=target)]


_LASTING: Final[tuple[Callable[[_Victim], list[fault.Mutation]], ...]] = (
    *(_Victim.crash_loop, _Victim.hang, _Victim.partition),
    *(_Victim.one_way_cut, _Victim.pause_loop, _Victim.stop_loop),
)


@st.composite
def jobs_with_faulty_minority(draw: st.DrawFn, *, strategy: str) -> Scenario:
    """Jobs of three to five workers, of which a minority has faults that never end. They last twice `progress_bound_ns`."""
    config = {"pace_ns": _PACE_NS, "compute_ns_per_sample": draw(st.sampled_from((30, 1))) * NS_PER_MS}
    job = draw(training_jobs(strategy=strategy, workers=ints(3, 5), config={"model": "linear", **config}))
    workers = tuple([peer.id for peer in job.peers if peer.id != HUB])
    faulty = draw(st.lists(st.sampled_from(workers), min_size=1, max_size=(len(workers) - 1) // 2, unique=True))
    start_ns, end_ns = draw(ints(0, 400)) * NS_PER_MS, 2 * progress_bound_ns(job)
    faults = [
        fault
        for peer in faulty
        for fault in draw(st.sampled_from(_LASTING))(_Victim(draw, peer, workers, start_ns, end_ns))
    ]
    faults.sort(key=lambda fault: fault.at_ns)
    return msgspec.structs.replace(job, duration_ns=end_ns + 2 * NS_PER_MS, mutations=tuple(faults))


@st.composite
def stopped_jobs(draw: st.DrawFn, *, strategy: str) -> Scenario:
    """Jobs that finish or are stopped in good order. Then all machines restart."""
    steps = draw(st.sampled_from((3, 0, 0)))
    config = {"model": "linear", "steps": steps, "checkpoint_every": draw(st.sampled_from((5, 1_000)))}
    job = draw(training_jobs(strategy=strategy, workers=ints(1, 4), config=config))
    peers = [peer.id for peer in job.peers]
    stopped = [] if steps else [peer for peer in peers if peer != HUB or draw(st.booleans())]
    faults: list[fault.Mutation] = [
        fault.ProcessSignal(at_ns=draw(ints(60, 140)) * NS_PER_MS, peer=peer) for peer in stopped
    ]
    faults.sort(key=lambda fault: fault.at_ns)
    faults += [fault.PeerKill(at_ns=300 * NS_PER_MS, peer=peer) for peer in peers]
    faults += [fault.PeerResurrect(at_ns=350 * NS_PER_MS, peer=peer) for peer in peers]
    # A ring rolls back only after `recover_wait_ns`, so the run must last longer.
    return msgspec.structs.replace(job, duration_ns=750 * NS_PER_MS, mutations=tuple(faults))
