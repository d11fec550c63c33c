"""Generate a training job and its fault schedule from a seed, for sweeps and planted-bug searches.

A scenario has three periods. Faults start until the horizon. Once they have all ended, the cluster is
restored and given time to recover. Finally, the job must commit `MIN_STEPS` steps within a window.

A seed gives the same job and schedule under each strategy and data policy. Everything is drawn from one
stream, so adding or reordering a draw changes the scenario of every seed.

The generic fault rules of property tests cannot replace these schedules. Some situations need several
faults in a fixed order, such as a worker that restarts within its lease while its messages are delayed.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from simharness.simulator.rng.streams import Root
from simharness.simulator.scenario.faults.network import DuplicateBurst, Heal, LatencySpike, LossBurst, Partition
from simharness.simulator.scenario.faults.peers import (
    ClockDrift,
    ClockOffset,
    PeerKill,
    PeerPause,
    PeerResurrect,
    PeerSlow,
    ProcessSignal,
)
from simharness.simulator.scenario.links import LinkPolicy, LinkRef
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_MS
from simharness.systems.training.assertions import TrainProgress
from simharness.systems.training.config import Policy, Strategy
from simharness.systems.training.data import Draws
from simharness.systems.training.kind_config import default_shard_sizes
from simharness.systems.training.strategies import HUB, MODELS, SIX_INVARIANTS, training_job, workers_named

T = TypeVar("T")

HORIZON_MS: Final = 2_500
_MAX_FAULT_MS: Final = 500
_MAX_SHUTDOWN_MS: Final = 300
"""This long after the last fault, every worker that was asked to stop has done so."""
_RECOVERY_MS: Final = 700
_PROGRESS_WINDOW_MS: Final = 900
MIN_STEPS: Final = 8

MAX_WORKERS: Final = 12
_WORKER_COUNT_WEIGHTS: Final = (6, 12, 14, 14, 10, 6, 4, 3, 2, 2, 2, 2)
"""The relative frequency of jobs with 1, 2, ... workers. Large rings are costly: messages grow as N**2."""

_LINKS: Final = ((300, 0, 0), (500, 0, 0), (500, 100, 0), (1_000, 100, 200_000), (300, 0, 200_000))
"""Latency and jitter in microseconds, and the probability of reordering in ppm."""


class JobSeed(NamedTuple):
    """The seed of a job, with its strategy and data policy."""

    seed: int
    strategy: Strategy
    policy: Policy

    @property
    def name(self) -> str:
        """The name of its scenario."""
        return f"training_{self.seed}_{self.strategy}_{self.policy}"


class Mix(msgspec.Struct, frozen=True, kw_only=True):
    """The jobs and faults to draw from. The search for a particular bug narrows the defaults."""

    kinds: tuple[str, ...] = ()
    """The keys of `KINDS` to use. If empty, each is enabled with probability 1/2."""
    workers: tuple[int, ...] = ()
    """The worker counts to choose from. If empty, any count up to `max_workers`."""
    max_workers: int = MAX_WORKERS
    table: Mapping[str, Any] = {}
    """Fields of the `[training]` table that override the drawn values."""
    start_ms: tuple[int, ...] = (0, 100, 100, 100)
    """The choices for the time of the first fault. Repeating a value makes it more likely."""
    horizon_ms: int = HORIZON_MS
    """All faults start before this time."""


EVERYTHING: Final = Mix()


def scenario_of(case: JobSeed, mix: Mix = EVERYTHING, stream: Draws | None = None) -> Scenario:
    """Return the job, faults and assertions for a seed. If given, `stream` supplies the draws instead."""
    draw = _Draw(stream or Root(case.seed).mutation(0))
    workers = _draw_worker_count(draw, mix)
    names = workers_named(workers)
    table = _draw_table(draw, workers, case)
    latency_us, jitter_us, reorder_ppm = draw.choice(_LINKS)
    faults = _draw_faults(draw, names, mix)
    table["shard_sizes"] = _draw_shard_sizes(draw, workers)
    settled_ns = (mix.horizon_ms + _MAX_FAULT_MS) * NS_PER_MS
    after_ns = settled_ns + _RECOVERY_MS * NS_PER_MS
    within_ns = _PROGRESS_WINDOW_MS * NS_PER_MS
    job = training_job(
        {**table, **mix.table},
        workers=workers,
        seed=case.seed,
        link=LinkPolicy(
            latency_ns=latency_us * 1_000,
            jitter_stddev_ns=jitter_us * 1_000,
            reorder_prob_ppm=reorder_ppm,
            occupancy="wire",
        ),
        duration_ns=after_ns + within_ns,
    )
    return msgspec.structs.replace(
        job,
        name=case.name,
        mutations=(*faults, *_restore_cluster((HUB, *names), faults, settled_ns)),
        assertions=(*SIX_INVARIANTS, TrainProgress(after_ns=after_ns, within_ns=within_ns, min_steps=MIN_STEPS)),
    )


class _Draw:
    """Convenience methods on a stream of random integers."""

    def __init__(self, stream: Draws) -> None:
        self.stream = stream

    def below(self, bound: int) -> int:
        return self.stream.below(bound)

    def between(self, least: int, most: int) -> int:
        return least + self.stream.below(most - least + 1)

    def choice(self, items: Sequence[T]) -> T:
        return items[self.stream.below(len(items))]

    def sample(self, items: Sequence[T], count: int) -> tuple[T, ...]:
        """Return `count` different items, in the order of `items`."""
        remaining = list(range(len(items)))
        chosen = [remaining.pop(self.stream.below(len(remaining))) for _ in range(count)]
        return tuple([items[index] for index in sorted(chosen)])


def _draw_worker_count(draw: _Draw, mix: Mix) -> int:
    if mix.workers:
        return draw.choice(mix.workers)
    weights = _WORKER_COUNT_WEIGHTS[: mix.max_workers]
    roll = draw.below(sum(weights))
    count = 1
    while roll >= weights[count - 1]:
        roll -= weights[count - 1]
        count += 1
    return count


def _draw_table(draw: _Draw, workers: int, case: JobSeed) -> dict[str, Any]:
    """Draw the `[training]` table, except for the shard sizes."""
    model = draw.choice(MODELS)
    sizes = [1 + draw.below(6) for _ in range(workers)]
    if workers > 1 and len({*sizes}) == 1:
        sizes[0] += 1  # equal batches could not show a wrong weighting
    # A ring has no backup workers, but must make the same draws as a parameter server.
    backups = draw.choice((0, 1, 1)) if workers > 1 else 0
    table: dict[str, Any] = {
        "strategy": case.strategy,
        "data_policy": case.policy,
        "batch_size": sizes,
        "allow_even": True,
        "checkpoint_every": draw.choice((1, 2, 5)),
        "pace_ns": draw.choice((15, 25, 25, 40)) * NS_PER_MS,
        "compute_ns_per_sample": draw.choice((200_000, 1_000_000)),
        "min_workers": draw.choice((1, workers // 2 + 1, workers // 2 + 1)),
        **model,
    }
    if case.strategy == "ps":
        table["backup_workers"] = backups
    return table


def _draw_shard_sizes(draw: _Draw, workers: int) -> list[int]:
    """Draw uneven shard sizes. One shard in eight is empty, but never all of them."""
    sizes = default_shard_sizes(workers, None)
    drawn = [size if draw.below(8) else 0 for size in sizes]
    return drawn if any(drawn) else sizes


# --- faults -----------------------------------------------------------------------------------------------------------


class _Fault(_Draw):
    """Draws the mutations of one fault from `at_ns` to `end_ns`. `KINDS` lists the entry points."""

    def __init__(self, stream: Draws, workers: tuple[str, ...], at_ns: int, end_ns: int) -> None:
        super().__init__(stream)
        self.workers = workers
        self.peers = (*workers, HUB)
        self.at_ns = at_ns
        self.end_ns = end_ns
        self.duration_ns = end_ns - at_ns

    def draw_links(self, most: int) -> tuple[LinkRef, ...]:
        """Draw `most` directed links, and drop the duplicates."""
        pairs = []
        for _ in range(most):
            source = self.choice(self.peers)
            pairs.append((source, self.choice([peer for peer in self.peers if peer != source])))
        return tuple([LinkRef(source=source, target=target) for source, target in dict.fromkeys(pairs)])

    def take_down(self, victims: Sequence[str], *, preserve_state: bool = False) -> list[Mutation]:
        """Kill these peers, and resurrect them at the end of the fault."""
        kills: list[Mutation] = [PeerKill(at_ns=self.at_ns, peer=peer) for peer in victims]
        return kills + [PeerResurrect(at_ns=self.end_ns, peer=peer, preserve_state=preserve_state) for peer in victims]

    def kill_worker(self) -> list[Mutation]:
        return self.take_down((self.choice(self.workers),))

    def kill_worker_preserving_state(self) -> list[Mutation]:
        return self.take_down((self.choice(self.workers),), preserve_state=True)

    def kill_hub(self) -> list[Mutation]:
        return self.take_down((HUB,))

    def kill_most_workers(self) -> list[Mutation]:
        """Kill all workers, or all but one."""
        if self.below(2):
            return self.take_down(self.workers)
        return self.take_down(self.sample(self.workers, max(1, len(self.workers) - 1)))

    def pause_peer(self) -> list[Mutation]:
        return [PeerPause(at_ns=self.at_ns, peer=self.choice(self.peers), duration_ns=self.duration_ns)]

    def slow_worker(self) -> list[Mutation]:
        factor_x100 = self.choice((300, 1_000, 2_000))
        peer = self.choice(self.workers)
        return [PeerSlow(at_ns=self.at_ns, factor_x100=factor_x100, peer=peer, duration_ns=self.duration_ns)]

    def delay_messages(self) -> list[Mutation]:
        links = self.draw_links(3)
        factor_x100 = self.choice((300, 3_000, 10_000))
        return [LatencySpike(at_ns=self.at_ns, links=links, factor_x100=factor_x100, duration_ns=self.duration_ns)]

    def lose_messages(self) -> list[Mutation]:
        links = self.draw_links(4)
        prob_ppm = self.choice((100_000, 300_000, 1_000_000))
        return [LossBurst(at_ns=self.at_ns, links=links, prob_ppm=prob_ppm, duration_ns=self.duration_ns)]

    def duplicate_messages(self) -> list[Mutation]:
        return [
            DuplicateBurst(at_ns=self.at_ns, links=self.draw_links(4), prob_ppm=300_000, duration_ns=self.duration_ns)
        ]

    def stop_worker(self) -> list[Mutation]:
        """Ask a worker to stop gracefully, and bring it back at the end of the fault."""
        peer = self.choice(self.workers)
        preserve_state = bool(self.below(2))
        return [
            ProcessSignal(at_ns=self.at_ns, peer=peer),
            PeerResurrect(at_ns=self.end_ns, peer=peer, preserve_state=preserve_state),
        ]

    def partition(self, side: Sequence[str], other: Sequence[str]) -> list[Mutation]:
        return [Partition(at_ns=self.at_ns, peers_a=tuple(side), peers_b=tuple(other)), Heal(at_ns=self.end_ns)]

    def split_cluster(self) -> list[Mutation]:
        side = self.sample(self.peers, self.between(1, len(self.peers) - 1))
        return self.partition(side, [peer for peer in self.peers if peer not in side])

    def separate_pair(self) -> list[Mutation]:
        """Separate two peers, while all others can still reach both."""
        first, other = self.sample(self.peers, 2)
        return self.partition((first,), (other,))

    def flap_worker(self) -> list[Mutation]:
        """Restart a worker three times, faster than its lease expires, while delaying its messages to the hub."""
        peer = self.choice(self.workers)
        step_ns = 12 * NS_PER_MS
        link_to_hub = (LinkRef(source=peer, target=HUB),)
        factor = self.choice((2_000, 6_000))
        faults: list[Mutation] = [
            LatencySpike(at_ns=self.at_ns, links=link_to_hub, factor_x100=factor, duration_ns=3 * step_ns // 2)
        ]
        for index in range(3):
            began_ns = self.at_ns + step_ns * (2 * index + 1)
            faults += [PeerKill(at_ns=began_ns, peer=peer), PeerResurrect(at_ns=began_ns + step_ns, peer=peer)]
        return faults

    def offset_clock(self) -> list[Mutation]:
        """Set a clock wrong for a while, but never below zero. The hub is twice as likely to be hit."""
        peer = self.choice((*self.peers, HUB))
        offset_ms = self.choice((400, 150, -50, -200))
        offset_ns = max(-self.at_ns, offset_ms * NS_PER_MS)
        return [
            ClockOffset(at_ns=self.at_ns, peer=peer, offset_ns=offset_ns),
            ClockOffset(at_ns=self.end_ns, peer=peer, offset_ns=0),
        ]

    def drift_clock(self) -> list[Mutation]:
        """Make a clock run too fast or too slow for a while."""
        peer = self.choice(self.peers)
        ppm = self.choice((50_000, -50_000, 300_000))
        return [
            ClockDrift(at_ns=self.at_ns, peer=peer, drift_ppm=ppm),
            ClockDrift(at_ns=self.end_ns, peer=peer, drift_ppm=0),
        ]


KINDS: Final[Mapping[str, Callable[[_Fault], Sequence[Mutation]]]] = {
    "kill": _Fault.kill_worker,
    "preserved": _Fault.kill_worker_preserving_state,
    "hub": _Fault.kill_hub,
    "total": _Fault.kill_most_workers,
    "flap": _Fault.flap_worker,
    "pause": _Fault.pause_peer,
    "slow": _Fault.slow_worker,
    "spike": _Fault.delay_messages,
    "cut": _Fault.split_cluster,
    "pair": _Fault.separate_pair,
    "loss": _Fault.lose_messages,
    "duplicates": _Fault.duplicate_messages,
    "offset": _Fault.offset_clock,
    "drift": _Fault.drift_clock,
    "leave": _Fault.stop_worker,
}
"""Fault kinds of a schedule, by the names that mixes use."""


def _draw_faults(draw: _Draw, names: tuple[str, ...], mix: Mix) -> tuple[Mutation, ...]:
    """Draw faults, which may overlap, and return their mutations in time order."""
    enabled = mix.kinds
    if not enabled:
        enabled = tuple([kind for kind in KINDS if draw.below(2)])
    if not enabled:
        enabled = ("kill",)
    faults: list[Mutation] = []
    at_ms = draw.choice(mix.start_ms)
    while at_ms < mix.horizon_ms:
        kind = draw.choice(enabled)
        end_ms = at_ms + draw.between(10, _MAX_FAULT_MS)
        faults += KINDS[kind](_Fault(draw.stream, names, at_ms * NS_PER_MS, end_ms * NS_PER_MS))
        at_ms += draw.between(20, 400)
    return tuple(sorted(faults, key=lambda mutation: mutation.at_ns))


def _restore_cluster(peers: tuple[str, ...], faults: Sequence[Mutation], at_ns: int) -> list[Mutation]:
    """Return the mutations that heal the network, bring every peer back and correct the clocks."""
    repairs: list[Mutation] = [Heal(at_ns=at_ns)]

    is_dead = dict.fromkeys(peers, False)
    for fault in faults:
        if isinstance(fault, PeerKill | PeerResurrect):
            is_dead[fault.peer] = isinstance(fault, PeerKill)
    repairs += [PeerResurrect(at_ns=at_ns, peer=peer) for peer in peers if is_dead[peer]]

    skewed = dict.fromkeys([fault.peer for fault in faults if isinstance(fault, ClockOffset | ClockDrift)])
    repairs += [ClockDrift(at_ns=at_ns, peer=peer, drift_ppm=0) for peer in skewed]
    repairs += [ClockOffset(at_ns=at_ns, peer=peer, offset_ns=0) for peer in skewed]

    # The engine ignores the resurrection of a live peer. A worker that was still shutting down at the
    # end of its fault has therefore stayed down, and needs a second resurrection.
    signalled = dict.fromkeys([fault.peer for fault in faults if isinstance(fault, ProcessSignal)])
    repairs += [PeerResurrect(at_ns=at_ns + _MAX_SHUTDOWN_MS * NS_PER_MS, peer=peer) for peer in signalled]
    return repairs
