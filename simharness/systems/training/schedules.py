"""Jobs and fault schedules by the seed (training design, 17): all that a sweep draws, and a pure function of the seed.

A seed gives one job and one schedule; under the other strategy or data policy it is the same job and the same schedule.

The fault rules of properties cannot replace these schedules. Some effects need several faults in a fixed order, such as a worker
that restarts within its lease while its messages are late. 100 examples of the ring's property missed four required counters.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from simharness.simulator.rng.streams import Root
from simharness.simulator.scenario.links import LinkPolicy, LinkRef
from simharness.simulator.scenario.mutations import (
    ClockDrift,
    ClockOffset,
    DuplicateBurst,
    Heal,
    LatencySpike,
    LossBurst,
    Mutation,
    Partition,
    PeerKill,
    PeerPause,
    PeerResurrect,
    PeerSlow,
    ProcessSignal,
)
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_MS
from simharness.systems.training.assertions import TrainProgress
from simharness.systems.training.config import Policy, Strategy
from simharness.systems.training.data import Draws
from simharness.systems.training.kind_config import default_shard_sizes
from simharness.systems.training.strategies import HUB, MODELS, SIX_INVARIANTS, training_job, workers_named

T = TypeVar("T")

HORIZON_MS: Final = 2_500
RESTORED_MS: Final = 3_000
"""By then every fault is over: none begins after the horizon, none lasts longer than 500 ms."""
LEFT_AFTER_MS: Final = 300
"""So long after the last fault every worker that was told to end has ended."""
QUIET_AFTER_MS: Final = 700
QUIET_WITHIN_MS: Final = 900
MIN_STEPS: Final = 8

MAX_WORKERS: Final = 12
_WEIGHTS: Final = (6, 12, 14, 14, 10, 6, 4, 3, 2, 2, 2, 2)
"""By number of workers: a ring's messages grow with its square."""

_LINKS: Final = ((300, 0, 0), (500, 0, 0), (500, 100, 0), (1_000, 100, 200_000), (300, 0, 200_000))
"""Latency and jitter in microseconds, and the probability of a second delay in ppm."""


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
    """The space that a sweep draws from. The default is the whole space; the search for a bug can use a smaller one."""

    kinds: tuple[str, ...] = ()
    """Fault kinds that are always on; none: every kind is on with probability 1/2."""
    workers: tuple[int, ...] = ()
    """Numbers of workers to choose from; none: 1 to `max_workers`, by weight."""
    max_workers: int = MAX_WORKERS
    table: Mapping[str, Any] = {}
    """Fields that every job has."""
    start_ms: tuple[int, ...] = (0, 100, 100, 100)
    horizon_ms: int = HORIZON_MS


EVERYTHING: Final = Mix()


def scenario_of(case: JobSeed, mix: Mix = EVERYTHING, stream: Draws | None = None) -> Scenario:
    """Return the complete scenario of a case: job, faults, restoration, and what must hold. `stream` replaces the seed's."""
    draw = _Draw(stream or Root(case.seed).mutation(0))
    workers = _workers(draw, mix)
    names = workers_named(workers)
    table = _table(draw, workers, case)
    latency_us, jitter_us, reorder_ppm = draw.of(_LINKS)
    faults = _schedule(draw, names, mix)
    table["shard_sizes"] = _shards(draw, workers)
    settled_ns = (mix.horizon_ms + RESTORED_MS - HORIZON_MS) * NS_PER_MS
    after_ns, within_ns = settled_ns + QUIET_AFTER_MS * NS_PER_MS, QUIET_WITHIN_MS * NS_PER_MS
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
        mutations=(*faults, *_restoration((HUB, *names), faults, settled_ns)),
        assertions=(*SIX_INVARIANTS, TrainProgress(after_ns=after_ns, within_ns=within_ns, min_steps=MIN_STEPS)),
    )


class _Draw:
    """Draws from one stream."""

    def __init__(self, stream: Draws) -> None:
        self.stream = stream

    def below(self, bound: int) -> int:
        return self.stream.below(bound)

    def within(self, least: int, most: int) -> int:
        return least + self.stream.below(most - least + 1)

    def of(self, items: Sequence[T]) -> T:
        return items[self.stream.below(len(items))]

    def some(self, items: Sequence[T], count: int) -> tuple[T, ...]:
        """Return `count` different items, in the order of `items`."""
        left = list(range(len(items)))
        chosen = [left.pop(self.stream.below(len(left))) for _ in range(count)]
        return tuple([items[index] for index in sorted(chosen)])


def _workers(draw: _Draw, mix: Mix) -> int:
    if mix.workers:
        return draw.of(mix.workers)
    weights = _WEIGHTS[: mix.max_workers]
    at = draw.below(sum(weights))
    count = 1
    while at >= weights[count - 1]:
        at -= weights[count - 1]
        count += 1
    return count


def _table(draw: _Draw, workers: int, case: JobSeed) -> dict[str, Any]:
    """Draw a job. Both strategies draw alike; what one has no use for is dropped."""
    model = draw.of(MODELS)
    sizes = [1 + draw.below(6) for _ in range(workers)]
    if workers > 1 and len({*sizes}) == 1:
        sizes[0] += 1  # equal batches could not show a wrong weighting
    backups = draw.of((0, 1, 1)) if workers > 1 else 0
    table: dict[str, Any] = {
        "strategy": case.strategy,
        "data_policy": case.policy,
        "batch_size": sizes,
        "allow_even": True,
        "checkpoint_every": draw.of((1, 2, 5)),
        "pace_ns": draw.of((15, 25, 25, 40)) * NS_PER_MS,
        "compute_ns_per_sample": draw.of((200_000, 1_000_000)),
        "min_workers": draw.of((1, workers // 2 + 1, workers // 2 + 1)),
        **model,
    }
    if case.strategy == "ps":
        table["backup_workers"] = backups
    return table


def _shards(draw: _Draw, workers: int) -> list[int]:
    """Draw shard sizes: uneven, and some of them empty."""
    sizes = default_shard_sizes(workers, None)
    drawn = [size if draw.below(8) else 0 for size in sizes]
    return drawn if any(drawn) else sizes


# --- faults -----------------------------------------------------------------------------------------------------------


class _Fault(_Draw):
    """Draws one fault that begins at `at_ns` and is over at `end_ns`."""

    def __init__(self, stream: Draws, workers: tuple[str, ...], at_ns: int, end_ns: int) -> None:
        super().__init__(stream)
        self.workers, self.peers = workers, (*workers, HUB)
        self.at_ns, self.end_ns, self.lasts_ns = at_ns, end_ns, end_ns - at_ns

    def links(self, most: int) -> tuple[LinkRef, ...]:
        """Draw up to so many links."""
        pairs = []
        for _ in range(most):
            source = self.of(self.peers)
            pairs.append((source, self.of([peer for peer in self.peers if peer != source])))
        return tuple([LinkRef(source=source, target=target) for source, target in dict.fromkeys(pairs)])

    def down(self, victims: Sequence[str], *, preserve_state: bool = False) -> list[Mutation]:
        """Return the deaths of some peers, and their returns."""
        kills: list[Mutation] = [PeerKill(at_ns=self.at_ns, peer=peer) for peer in victims]
        return kills + [PeerResurrect(at_ns=self.end_ns, peer=peer, preserve_state=preserve_state) for peer in victims]

    def leave(self) -> list[Mutation]:
        """Return a worker that is told to end, and its return."""
        peer, preserve_state = self.of(self.workers), bool(self.below(2))
        return [
            ProcessSignal(at_ns=self.at_ns, peer=peer),
            PeerResurrect(at_ns=self.end_ns, peer=peer, preserve_state=preserve_state),
        ]

    def cut(self, side: Sequence[str], other: Sequence[str] = ()) -> list[Mutation]:
        """Return a partition between two groups, by default between one and all others."""
        rest = other or [peer for peer in self.peers if peer not in side]
        return [Partition(at_ns=self.at_ns, peers_a=tuple(side), peers_b=tuple(rest)), Heal(at_ns=self.end_ns)]

    def pair(self) -> list[Mutation]:
        """Return a partition between two peers, though all others reach both."""
        first, other = self.some(self.peers, 2)
        return self.cut((first,), (other,))

    def flap(self) -> list[Mutation]:
        """Return a worker that dies again and again, faster than a lease runs out, while what it says to the hub comes late."""
        peer, step_ns = self.of(self.workers), 12 * NS_PER_MS
        late = (LinkRef(source=peer, target=HUB),)
        factor = self.of((2_000, 6_000))
        faults: list[Mutation] = [
            LatencySpike(at_ns=self.at_ns, links=late, factor_x100=factor, duration_ns=3 * step_ns // 2)
        ]
        for index in range(3):
            began_ns = self.at_ns + step_ns * (2 * index + 1)
            faults += [PeerKill(at_ns=began_ns, peer=peer), PeerResurrect(at_ns=began_ns + step_ns, peer=peer)]
        return faults

    def offset(self) -> list[Mutation]:
        """Return a clock that is set wrong for a while."""
        peer, offset_ms = self.of((*self.peers, HUB)), self.of((400, 150, -50, -200))
        offset_ns = max(-self.at_ns, offset_ms * NS_PER_MS)
        return [
            ClockOffset(at_ns=self.at_ns, peer=peer, offset_ns=offset_ns),
            ClockOffset(at_ns=self.end_ns, peer=peer, offset_ns=0),
        ]

    def drift(self) -> list[Mutation]:
        """Return a clock that runs too fast or too slow for a while."""
        peer, ppm = self.of(self.peers), self.of((50_000, -50_000, 300_000))
        return [
            ClockDrift(at_ns=self.at_ns, peer=peer, drift_ppm=ppm),
            ClockDrift(at_ns=self.end_ns, peer=peer, drift_ppm=0),
        ]


KINDS: Final[Mapping[str, Callable[[_Fault], Sequence[Mutation]]]] = {
    "kill": lambda f: f.down((f.of(f.workers),)),
    "preserved": lambda f: f.down((f.of(f.workers),), preserve_state=True),
    "hub": lambda f: f.down((HUB,)),
    "total": lambda f: f.down(f.workers if f.below(2) else f.some(f.workers, max(1, len(f.workers) - 1))),
    "flap": _Fault.flap,
    "pause": lambda f: [PeerPause(at_ns=f.at_ns, peer=f.of(f.peers), duration_ns=f.lasts_ns)],
    "slow": lambda f: [
        PeerSlow(at_ns=f.at_ns, factor_x100=f.of((300, 1_000, 2_000)), peer=f.of(f.workers), duration_ns=f.lasts_ns)
    ],
    "spike": lambda f: [
        LatencySpike(at_ns=f.at_ns, links=f.links(3), factor_x100=f.of((300, 3_000, 10_000)), duration_ns=f.lasts_ns)
    ],
    "cut": lambda f: f.cut(f.some(f.peers, 1 + f.below(len(f.workers)))),
    "pair": _Fault.pair,
    "loss": lambda f: [
        LossBurst(at_ns=f.at_ns, links=f.links(4), prob_ppm=f.of((100_000, 300_000, 1_000_000)), duration_ns=f.lasts_ns)
    ],
    "duplicates": lambda f: [DuplicateBurst(at_ns=f.at_ns, links=f.links(4), prob_ppm=300_000, duration_ns=f.lasts_ns)],
    "offset": _Fault.offset,
    "drift": _Fault.drift,
    "leave": _Fault.leave,
}
"""Fault kinds of a schedule, by the names that mixes use."""


def _schedule(draw: _Draw, names: tuple[str, ...], mix: Mix) -> tuple[Mutation, ...]:
    enabled = mix.kinds or tuple([kind for kind in KINDS if draw.below(2)]) or ("kill",)
    faults: list[Mutation] = []
    at_ms = draw.of(mix.start_ms)
    while at_ms < mix.horizon_ms:
        kind = draw.of(enabled)
        end_ms = at_ms + draw.within(10, 500)
        faults += KINDS[kind](_Fault(draw.stream, names, at_ms * NS_PER_MS, end_ms * NS_PER_MS))
        at_ms += draw.within(20, 400)
    return tuple(sorted(faults, key=lambda mutation: mutation.at_ns))


def _restoration(peers: tuple[str, ...], faults: Sequence[Mutation], at_ns: int) -> list[Mutation]:
    """Return what ends every fault that does not end by itself; a peer that is up is left alone by the engine's own rule."""
    dead = dict.fromkeys(peers, False) | {
        fault.peer: isinstance(fault, PeerKill) for fault in faults if isinstance(fault, PeerKill | PeerResurrect)
    }
    back: list[Mutation] = [PeerResurrect(at_ns=at_ns, peer=peer) for peer in peers if dead[peer]]
    # A worker that still lived when it was to return has left after that.
    left = dict.fromkeys([fault.peer for fault in faults if isinstance(fault, ProcessSignal)])
    late = [PeerResurrect(at_ns=at_ns + LEFT_AFTER_MS * NS_PER_MS, peer=peer) for peer in left]
    skewed = dict.fromkeys([mutation.peer for mutation in faults if isinstance(mutation, ClockOffset | ClockDrift)])
    right: list[Mutation] = [ClockDrift(at_ns=at_ns, peer=peer, drift_ppm=0) for peer in skewed]
    right += [ClockOffset(at_ns=at_ns, peer=peer, offset_ns=0) for peer in skewed]
    return [Heal(at_ns=at_ns), *back, *right, *late]
