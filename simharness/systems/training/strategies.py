"""Build scenarios of training jobs, and Hypothesis strategies that generate them.

`training_job` builds a plain job, and is shared with the sweeps. `training_jobs`,
`jobs_with_faulty_minority` and `stopped_jobs` feed the tests in properties/training/. Their argument
`strategy` is the training strategy, `ring` or `ps` (parameter server). `with_incidents` adds the few
combinations of faults that a property's rules and the nemesis seldom or never reach.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

import msgspec
from hypothesis import strategies as st

from simharness import NS_PER_MS, NS_PER_S, Scenario, declare_peers, fault, ints
from simharness.extension import Assertion, Number, value_of
from simharness.scenario import LinkPolicy, LinkRef, MeshDecl
from simharness.strategies import seeds
from simharness.systems.training.assertions import TRAINING_INVARIANTS
from simharness.systems.training.config import HUB_KIND, POLICIES, WORKER_KIND, longest_computation_ns, step_timeout_ns

HUB: Final = "hub"
TICK_NS: Final = 10 * NS_PER_MS
LINK: Final = LinkPolicy(latency_ns=500_000, occupancy="wire")

SIX_INVARIANTS: Final[tuple[Assertion, ...]] = tuple(invariant() for invariant in TRAINING_INVARIANTS)


def workers_named(count: int) -> tuple[str, ...]:
    """Return `count` worker ids, zero-padded so that they sort in the order of their indices."""
    width = len(str(count - 1))
    return tuple([f"w{index:0{width}}" for index in range(count)])


def training_job(
    table: Mapping[str, Any],
    *,
    workers: int,
    seed: int = 0,
    link: LinkPolicy = LINK,
    duration_ns: int = 20 * NS_PER_S,
) -> Scenario:
    """Return a fully connected job of one coordinator (the hub) and its workers, without faults or assertions.

    Args:
        table: The `[training]` table. Defaults may be left out.
        workers: The number of workers.
        seed: The scenario's seed.
        link: The link between any two peers.
        duration_ns: The length of the run.

    Raises:
        ScenarioError: If the table is invalid.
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
"""The models to draw from. The third has fewer parameters than most rings have members."""


@st.composite
def training_jobs(
    draw: st.DrawFn,
    *,
    strategy: str,
    workers: Number = 3,
    config: Mapping[str, Any] | None = None,
) -> Scenario:
    """Generate training jobs without faults, with uneven shards.

    Every worker gets a different batch size, because equal batches hide a wrong weighting. `config`
    overrides fields of the `[training]` table. Half of the parameter servers with several workers may
    close a step without one straggler.
    """
    count = value_of(draw, workers)
    overrides = config or {}
    table: dict[str, Any] = {
        "strategy": strategy,
        "data_policy": draw(st.sampled_from(POLICIES)),
        "checkpoint_every": draw(st.sampled_from((1, 2, 5))),
        "batch_size": draw(st.permutations(range(1, max(5, count) + 1)))[:count],
        "pace_ns": 20 * NS_PER_MS,
        "allow_even": True,
    }
    if "model" not in overrides:
        table.update(draw(st.sampled_from(MODELS)))
    table.update(overrides)
    if strategy == "ps" and count > 1:
        table.setdefault("backup_workers", draw(st.sampled_from((0, 1))))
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


# --- incidents that the rules and the nemesis miss --------------------------------------------------------------------

_FLAP_NS: Final = 12 * NS_PER_MS
"""How long a flapping worker is down, and then up. This is much less than a lease."""


class Incident(NamedTuple):
    """Each method returns the faults of one kind of incident, from `at_ns` to about `end_ns`."""

    worker: str
    all_workers: list[str]
    at_ns: int
    end_ns: int

    @property
    def _duration_ns(self) -> int:
        return self.end_ns - self.at_ns

    @property
    def _flaps(self) -> range:
        return range(self.at_ns, self.end_ns, 2 * _FLAP_NS)

    def leave(self) -> list[fault.Mutation]:
        """Stop the worker with SIGTERM, and replace its process.

        The built-in rule ends this fault with `peer_resurrect`, which does nothing while the worker is still
        leaving. The worker would then stay down in the quiet phase.
        """
        replace = fault.Restart(at_ns=self.end_ns, peers=(self.worker,), down_ns=NS_PER_MS)
        return [fault.ProcessSignal(at_ns=self.at_ns, peer=self.worker), replace]

    def lose_all_workers(self) -> list[fault.Mutation]:
        """Restart all workers at once, so that only their checkpoints are left."""
        return [
            fault.Restart(at_ns=self.at_ns, peers=(worker,), down_ns=self._duration_ns) for worker in self.all_workers
        ]

    def flap(self) -> list[fault.Mutation]:
        """Restart the worker repeatedly behind a slow link. If it reorders, a new process overtakes an old one."""
        links = (LinkRef(source=self.worker, target=HUB),)
        delay = fault.LatencySpike(at_ns=self.at_ns, links=links, factor_x100=6_000, duration_ns=self._duration_ns)
        return [delay, *[fault.Restart(at_ns=at_ns, peers=(self.worker,), down_ns=_FLAP_NS) for at_ns in self._flaps]]

    def lose_timers(self) -> list[fault.Mutation]:
        """Kill the worker repeatedly but keep its memory, so that it loses the timer of a computation."""
        faults: list[fault.Mutation] = []
        for at_ns in self._flaps:
            faults.append(fault.PeerKill(at_ns=at_ns, peer=self.worker))
            faults.append(fault.PeerResurrect(at_ns=at_ns + _FLAP_NS, peer=self.worker, preserve_state=True))
        return faults


_INCIDENTS: Final = (Incident.leave, Incident.lose_all_workers, Incident.flap, Incident.lose_timers)


@st.composite
def with_incidents(
    draw: st.DrawFn,
    jobs: st.SearchStrategy[Scenario],
    only: Callable[[Incident], list[fault.Mutation]] | None = None,
) -> Scenario:
    """Generate jobs that contain two to four incidents, or the `only` one. Incidents begin in the first second."""
    job = draw(jobs)
    workers = [peer.id for peer in job.peers if peer.id != HUB]
    faults: list[fault.Mutation] = []
    for _ in range(1 if only else draw(ints(2, 4))):
        at_ns = draw(ints(0, 100) | ints(100, 1_000)) * NS_PER_MS  # often before the first checkpoint
        incident = Incident(draw(st.sampled_from(workers)), workers, at_ns, at_ns + draw(ints(10, 500)) * NS_PER_MS)
        faults_of = only or draw(st.sampled_from(_INCIDENTS))
        faults += faults_of(incident)
    faults.sort(key=lambda mutation: mutation.at_ns)
    return msgspec.structs.replace(job, mutations=tuple(faults))


# --- faults that last -------------------------------------------------------------------------------------------------

_PACE_NS: Final = 100 * NS_PER_MS


def progress_bound_ns(job: Scenario) -> int:
    """Return the time within which a job must commit a step while a minority of its workers is faulty.

    Each faulty worker can make one attempt at the step time out, and each timeout doubles the next.
    """
    table = job.peers[0].kind_config
    workers = len(job.peers) - 1
    attempt_ns = step_timeout_ns(table) + max(longest_computation_ns(table), int(table["pace_ns"]))
    max_faulty = (workers - 1) // 2
    return attempt_ns << max_faulty


class _Victim:
    """A faulty worker. Each method in `_LASTING_FAULTS` draws a fault that lasts from `at_ns` to `end_ns`."""

    def __init__(self, draw: st.DrawFn, peer: str, workers: tuple[str, ...], at_ns: int, end_ns: int) -> None:
        self.draw = draw
        self.peer = peer
        self.at_ns = at_ns
        self.end_ns = end_ns
        self.others = tuple([worker for worker in workers if worker != peer])

    def draw_times(self) -> range:
        """Draw a period, and return the times at which a repeating fault strikes."""
        return range(self.at_ns, self.end_ns, self.draw(st.sampled_from((100, 60, 310))) * NS_PER_MS)

    def draw_other_workers(self) -> tuple[str, ...]:
        """Draw either all other workers or a single one."""
        return self.draw(st.sampled_from([self.others, *[(other,) for other in self.others]]))

    def crash_loop(self) -> list[fault.Mutation]:
        times = self.draw_times()
        down_ns = times.step // self.draw(st.sampled_from((3, 10)))
        return [fault.Restart(at_ns=at_ns, peers=(self.peer,), down_ns=down_ns) for at_ns in times]

    def stop_loop(self) -> list[fault.Mutation]:
        faults: list[fault.Mutation] = []
        for at_ns in self.draw_times():
            faults.append(fault.ProcessSignal(at_ns=at_ns, peer=self.peer))
            faults.append(fault.PeerResurrect(at_ns=at_ns + NS_PER_MS, peer=self.peer))
        return faults

    def pause_loop(self) -> list[fault.Mutation]:
        times = self.draw_times()
        return [fault.PeerPause(at_ns=at_ns, peer=self.peer, duration_ns=times.step * 2 // 3) for at_ns in times]

    def hang(self) -> list[fault.Mutation]:
        factor_x100 = self.draw(st.sampled_from((100_000_000, 10_000)))
        duration_ns = self.end_ns - self.at_ns
        return [fault.PeerSlow(at_ns=self.at_ns, peer=self.peer, factor_x100=factor_x100, duration_ns=duration_ns)]

    def partition(self) -> list[fault.Mutation]:
        return [fault.Partition(at_ns=self.at_ns, peers_a=(self.peer,), peers_b=self.draw_other_workers())]

    def one_way_cut(self) -> list[fault.Mutation]:
        sides = [(self.peer,), (HUB,) if self.draw(st.booleans()) else self.draw_other_workers()]
        source, target = self.draw(st.permutations(sides))
        return [fault.OneWayCut(at_ns=self.at_ns, peers_a=source, peers_b=target)]


_LASTING_FAULTS: Final[tuple[Callable[[_Victim], list[fault.Mutation]], ...]] = (
    _Victim.crash_loop,
    _Victim.hang,
    _Victim.partition,
    _Victim.one_way_cut,
    _Victim.pause_loop,
    _Victim.stop_loop,
)


@st.composite
def jobs_with_faulty_minority(draw: st.DrawFn, *, strategy: str) -> Scenario:
    """Generate jobs of three to five workers, a minority of which stays faulty to the end of the run.

    The run lasts about twice `progress_bound_ns`.
    """
    config = {"pace_ns": _PACE_NS, "compute_ns_per_sample": draw(st.sampled_from((30, 1))) * NS_PER_MS}
    job = draw(training_jobs(strategy=strategy, workers=ints(3, 5), config={"model": "linear", **config}))
    workers = tuple([peer.id for peer in job.peers if peer.id != HUB])
    faulty = draw(st.lists(st.sampled_from(workers), min_size=1, max_size=(len(workers) - 1) // 2, unique=True))
    start_ns = draw(ints(0, 400)) * NS_PER_MS
    end_ns = 2 * progress_bound_ns(job)
    faults: list[fault.Mutation] = []
    for peer in faulty:
        draw_fault = draw(st.sampled_from(_LASTING_FAULTS))
        faults += draw_fault(_Victim(draw, peer, workers, start_ns, end_ns))
    faults.sort(key=lambda mutation: mutation.at_ns)
    return msgspec.structs.replace(job, duration_ns=end_ns + 2 * NS_PER_MS, mutations=tuple(faults))


@st.composite
def stopped_jobs(draw: st.DrawFn, *, strategy: str) -> Scenario:
    """Generate jobs that either finish or are stopped with SIGTERM, after which all peers restart."""
    # A job with `steps = 0` never finishes, so its workers get a signal, and sometimes the hub does too.
    steps = draw(st.sampled_from((3, 0, 0)))
    config = {"model": "linear", "steps": steps, "checkpoint_every": draw(st.sampled_from((5, 1_000)))}
    job = draw(training_jobs(strategy=strategy, workers=ints(1, 4), config=config))
    peers = [peer.id for peer in job.peers]
    stopped: list[str] = []
    if steps == 0:
        stopped = [peer for peer in peers if peer != HUB or draw(st.booleans())]
    faults: list[fault.Mutation] = [
        fault.ProcessSignal(at_ns=draw(ints(60, 140)) * NS_PER_MS, peer=peer) for peer in stopped
    ]
    faults.sort(key=lambda mutation: mutation.at_ns)
    faults += [fault.PeerKill(at_ns=300 * NS_PER_MS, peer=peer) for peer in peers]
    faults += [fault.PeerResurrect(at_ns=350 * NS_PER_MS, peer=peer) for peer in peers]
    # A ring rolls back only after `recover_wait_ns`, so the run must last longer.
    return msgspec.structs.replace(job, duration_ns=750 * NS_PER_MS, mutations=tuple(faults))
