"""The catalogue of planted training bugs: how to search for each, and which assertion must find it.

A planted bug is a deliberate mistake (see `bugs/`) that shows whether the checkers work. `BUGS` is
registered with the plugin, and has two kinds of entry:

- Most bugs are searched for in seeded fault schedules, drawn from a `Mix` that suits the bug. If random
  schedules rarely trigger the bug, a handwritten scenario from `DIRECTED` runs first.
- Bugs that need a permanent fault or an orderly stop are left to the tests in properties/training/.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from simharness.simulator.scenario.faults.network import RelayBuffer
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect, PeerSlow
from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.stateful.seeded_examples import DrawnExample
from simharness.support.units import NS_PER_MS
from simharness.sweep.planted_bugs import ABORT, PlantedBug
from simharness.sweep.scenario_targets import ExampleTarget
from simharness.sweep.target import Case, SweepTarget
from simharness.systems.training.assertions import TrainProgress
from simharness.systems.training.config import POLICIES, STRATEGIES, STRATEGY_OF, Strategy
from simharness.systems.training.kind import require_numpy
from simharness.systems.training.schedules import JobSeed, Mix, scenario_of
from simharness.systems.training.strategies import HUB, SIX_INVARIANTS, training_job

_UPDATE: Final = "train_update_matches_reference"
_REPLICAS: Final = "train_replicas_identical"
_SAMPLES: Final = "train_sample_accounting"
_ORDER: Final = "train_step_order"
_WEIGHTS: Final = "train_weights"
_PROVENANCE: Final = "train_provenance"
_PROGRESS: Final = "train_progress"
_ANY_FAILURE: Final = (ABORT, _UPDATE, _REPLICAS, _SAMPLES, _ORDER, _WEIGHTS, _PROVENANCE, _PROGRESS)


class PlantedTrainingBug(PlantedBug, frozen=True, kw_only=True):
    """A planted bug under one strategy, and the mix of jobs and faults to search in."""

    searched_with: str = "training"
    budget: int = 200
    strategy: Strategy
    mix: Mix
    guards: bool = False
    """Whether the job's internal consistency checks are on. If so, an abort or any assertion counts."""

    def target(self) -> ExampleTarget:
        """Return the jobs of the bug's mix."""
        require_numpy()
        return _JobsWithBug(self)

    def scenario(self, seed: int) -> Scenario:
        """Return the scenario for a seed. Seed 0 is the bug's handwritten scenario, if it has one."""
        fields = {"bugs": [self.name], "guards": self.guards}
        if self.name in DIRECTED:
            if seed == 0:
                return DIRECTED[self.name](fields)
            seed -= 1
        mix = msgspec.structs.replace(self.mix, table={**self.mix.table, **fields})
        return scenario_of(JobSeed(seed, self.strategy, POLICIES[seed % len(POLICIES)]), mix)


class _JobsWithBug(ExampleTarget):
    """The scenarios in which one bug is searched for."""

    max_shrink_runs = 60  # there are over a hundred searches, and a run takes up to a second

    def __init__(self, bug: PlantedTrainingBug) -> None:
        super().__init__(bug.title)
        self._bug = bug

    def draw(self, seed: int, case: Case) -> DrawnExample:
        del case
        return DrawnExample(self._bug.scenario(seed))


def _mix(*kinds: str, workers: tuple[int, ...] = (3, 4), start_ms: tuple[int, ...] = (100,), **fields: Any) -> Mix:
    """Return a mix of small, short jobs with these `schedules.KINDS` and `[training]` fields."""
    table = {"pace_ns": 20 * NS_PER_MS, **fields}
    return Mix(kinds=kinds, workers=workers, table=table, horizon_ms=1_000, start_ms=start_ms)


_WORKER_CRASHES: Final = _mix("kill")
_HUB_CRASHES: Final = _mix("hub")
_STRAGGLERS: Final = _mix("slow", "spike", backup_workers=1)

_SWEPT_CATALOGUE: Final = {
    "UNWEIGHTED_MEAN": ([_UPDATE], "the update is the mean of the workers' means, whatever the size of their batches"),
    "OLD_DIVISOR": ([_UPDATE], "every sum is divided by the number of samples of the first step"),
    "PLANNED_DIVISOR": ([_UPDATE], "a sum is divided by the planned number of samples, not by the number that arrived"),
    "MICRO_BATCH_MEANS": (
        [_UPDATE],
        "the mean of the micro batches counts for every sample, even if the last one is smaller",
    ),
    "CHUNK_TAIL_LOST": ([_UPDATE], "the chunk size is rounded down, so the last values are never reduced"),
    "CACHE_BY_IDS": ([_UPDATE], "a worker reuses a gradient for the same samples although the weights have changed"),
    "KEEP_OLD_PARAMS": ([_UPDATE], "a worker sometimes ignores the new weights of a step"),
    "FLOAT32_WIRE": ([_UPDATE], "gradients lose precision on the wire"),
    "STALE_CHUNK": ([_UPDATE, _REPLICAS], "a chunk of an earlier step is accepted if its phase and round fit"),
    "STALE_PUSH": ([_PROVENANCE, _UPDATE], "the server accepts a gradient for the step before"),
    "LATE_CARRY": ([_UPDATE, _PROVENANCE], "a gradient that came too late is added to the next step"),
    "OLD_VIEW_PUSH": ([_PROVENANCE], "the server accepts a gradient from an earlier group of workers"),
    "NO_INCARNATION_CHECK": ([_PROVENANCE], "messages of an earlier incarnation of a worker are accepted"),
    "DOUBLE_APPLY": ([_ORDER], "a repeated commit applies the same update again"),
    "EARLY_APPLY": ([_ORDER], "a worker applies an update without waiting for the commit"),
    "MINORITY_TRAINS": ([_ORDER], "a worker that is cut off from the others goes on alone"),
    "EAGER_ROLLBACK": ([_ORDER], "the job goes back to the slowest worker's step whenever the workers differ"),
    "OLD_CHECKPOINT": ([_ORDER], "after a restart the server finds its last checkpoint but one"),
    "DUP_PUSH": ([_WEIGHTS], "a gradient that arrives twice counts twice"),
    "PAD_SHORT_BATCH": ([_WEIGHTS], "a sample is repeated to fill a short batch"),
    "REPORT_PLANNED": ([_WEIGHTS], "the report names the planned samples, not those that were used"),
    "DROP_SHORT_BATCH": ([_SAMPLES], "a short last batch is skipped and marked as used"),
    "MARK_ALL_CONSUMED": ([_SAMPLES], "all planned samples are marked as used, even if their gradients never arrived"),
    "EPOCH_FROM_START": ([_SAMPLES], "after the restart of a worker the epoch starts again from its first sample"),
    "MOMENTUM_NOT_SENT": ([_REPLICAS], "a new worker gets the weights without the momentum"),
    "REJOIN_OLD_WEIGHTS": ([_PROVENANCE, _REPLICAS], "a worker that returns keeps the weights that it had before"),
    "CHECKPOINT_NO_MOMENTUM": ([_REPLICAS], "a restored server starts without momentum"),
    "CHECKPOINT_NO_CURSOR": ([_REPLICAS], "a restored server starts the epoch again"),
    "CURSOR_AHEAD": ([_REPLICAS], "a restored server counts prefetched samples as used"),
    "RECIPROCAL": ([_REPLICAS], "half of the workers multiply by the reciprocal where the others divide"),
    "LOCAL_SCALE": ([_UPDATE, _REPLICAS], "half of the workers use another loss scale"),
    "STATS_MEAN_OF_MEANS": ([_UPDATE], "the running statistics are a mean of means, whatever the size of the batches"),
    "NO_SYNC": ([_PROGRESS], "a state is announced before it is durable"),
    "STATE0_LOST": ([_PROGRESS], "after the loss of all workers the initial state is not offered for a restart"),
    "LEFT_FOR_GOOD": ([_PROGRESS], "a worker that has left in good order is not admitted again when it returns"),
}
"""For each bug, the assertions of which at least one must fail, and a description."""

_MIXES: Final = {
    "MICRO_BATCH_MEANS": _mix("kill", micro_batch_size=3),
    "CACHE_BY_IDS": _mix("hub", "slow"),
    "STALE_CHUNK": _mix("spike", "kill", "duplicates"),
    "STALE_PUSH": _STRAGGLERS,
    "LATE_CARRY": _STRAGGLERS,
    "OLD_VIEW_PUSH": _mix("spike", "kill"),
    "NO_INCARNATION_CHECK": _mix("flap", "kill"),
    "DOUBLE_APPLY": _mix("duplicates", "loss"),
    "MINORITY_TRAINS": _mix("cut"),
    "EAGER_ROLLBACK": _mix("kill", "total"),
    "OLD_CHECKPOINT": _HUB_CRASHES,
    "DUP_PUSH": _mix("duplicates", "slow"),
    "REPORT_PLANNED": _STRAGGLERS,
    "MARK_ALL_CONSUMED": _STRAGGLERS,
    "CHECKPOINT_NO_MOMENTUM": _HUB_CRASHES,
    "CHECKPOINT_NO_CURSOR": _HUB_CRASHES,
    "CURSOR_AHEAD": _HUB_CRASHES,
    "STATS_MEAN_OF_MEANS": _mix("kill", track_stats=True),
    "NO_SYNC": _HUB_CRASHES,
    "STATE0_LOST": _mix("total", start_ms=(0,), checkpoint_every=5, workers=(2, 3)),
    "LEFT_FOR_GOOD": _mix("leave", workers=(2, 3)),
}
"""The jobs and faults to search in, for the bugs that worker crashes alone do not expose."""


def _sweep_searches(name: str) -> Iterator[PlantedTrainingBug]:
    """Yield a search for each strategy that has the bug, without and with guards."""
    found_by, breaks = _SWEPT_CATALOGUE[name]
    for strategy in STRATEGIES:
        if STRATEGY_OF.get(name, strategy) != strategy:
            continue
        if name == "NO_SYNC" and strategy == "ps":
            continue  # a server whose journal forgets commits goes back to its checkpoint anyway
        for guards in (False, True):
            yield PlantedTrainingBug(
                name=name,
                breaks=breaks,
                variant=f"{strategy}, guards" if guards else strategy,
                strategy=strategy,
                found_by=_ANY_FAILURE if guards else tuple(found_by),
                mix=_MIXES.get(name, _WORKER_CRASHES),
                guards=guards,
            )


SWEPT_BUGS: Final = tuple([bug for name in _SWEPT_CATALOGUE for bug in _sweep_searches(name)])


class _PropertyPair(NamedTuple):
    """The properties `ring_<suffix>` and `server_<suffix>`, and their assertion that must fail."""

    suffix: str
    assertion: str


_LASTING: Final = _PropertyPair("with_faulty_minority", _PROGRESS)
_STOPS: Final = _PropertyPair("stops", "event_count")
_PROPERTY_CATALOGUE: Final = {
    "NO_STEP_DEADLINE": (_LASTING, "a step waits for a worker that hangs as long as its heartbeats arrive"),
    "INSTANT_REJOIN": (_LASTING, "each new process of a worker in a crash loop aborts the step"),
    "ACCUSER_TRUSTED": (_LASTING, "a worker that is cut off from the others has them evicted in its place"),
    "LAST_STEP_UNSAVED": (_STOPS, "the last step of a job gets no checkpoint"),
    "STOP_UNSAVED": (_STOPS, "an orderly stop writes no checkpoint"),
}


class _BugOfProperty(PlantedBug, frozen=True, kw_only=True):
    """A planted bug that a property must find."""

    def target(self) -> SweepTarget:
        require_numpy()
        target = super().target()
        assert isinstance(target, ExampleTarget)
        target.max_shrink_runs = _JobsWithBug.max_shrink_runs
        return target


def _property_searches() -> Iterator[PlantedBug]:
    for name, (properties, breaks) in _PROPERTY_CATALOGUE.items():
        for strategy, prefix in (("ring", "ring"), ("ps", "server")):
            if STRATEGY_OF.get(name, strategy) == strategy:
                yield _BugOfProperty(
                    name=name,
                    breaks=breaks,
                    variant=strategy,
                    searched_with=f"{prefix}_{properties.suffix}",
                    found_by=(properties.assertion,),
                    budget=200,
                )


BUGS: Final[tuple[PlantedBug, ...]] = (*SWEPT_BUGS, *_property_searches())


# Handwritten scenarios. They have four workers, and step n starts at n * _PACE_MS.

_PACE_MS: Final = 40
_SETTLED_MS: Final = 500
_END_MS: Final = 1_000


def _directed_scenario(strategy: str, mutations: Sequence[Mutation], table: Mapping[str, Any]) -> Scenario:
    job = training_job(
        {"strategy": strategy, "model": "linear", "pace_ns": _PACE_MS * NS_PER_MS, **table},
        workers=4,
        duration_ns=_END_MS * NS_PER_MS,
    )
    within_ns = (_END_MS - _SETTLED_MS) * NS_PER_MS
    return msgspec.structs.replace(
        job,
        name="training_directed",
        mutations=tuple(mutations),
        assertions=(
            *SIX_INVARIANTS,
            TrainProgress(after_ns=_SETTLED_MS * NS_PER_MS, within_ns=within_ns, min_steps=8),
        ),
    )


def _delay_link(source: str, target: str, *, at_ms: int, floor_ms: int, duration_ms: int) -> RelayBuffer:
    links = (LinkRef(source=source, target=target),)
    return RelayBuffer(
        at_ns=at_ms * NS_PER_MS, links=links, floor_ns=floor_ms * NS_PER_MS, duration_ns=duration_ms * NS_PER_MS
    )


def chunk_tail_lost(table: Mapping[str, Any]) -> Scenario:
    """Divide five parameters among four workers, so that rounding the chunk size down loses one."""
    return _directed_scenario("ring", (), {"features": 4, **table})


def old_view_push(table: Mapping[str, Any]) -> Scenario:
    """Delay a gradient across a change of members (a view), while its batch and weights stay valid.

    w1 dies before step 6 opens at 240 ms, so the step waits until w1's lease expires. Meanwhile, messages
    from w0 to the hub take 62 ms, which is less than a lease. Its push for the old view thus arrives after
    the view change, but before its push for the new view.
    """
    faults: list[Mutation] = [
        PeerKill(at_ns=215 * NS_PER_MS, peer="w1"),
        _delay_link("w0", HUB, at_ms=240, floor_ms=62, duration_ms=100),
        PeerResurrect(at_ns=400 * NS_PER_MS, peer="w1"),
    ]
    return _directed_scenario("ps", faults, table)


def stale_chunk(table: Mapping[str, Any]) -> Scenario:
    """Deliver a chunk of the old ring into the same round of the new ring, with a matching size and index.

    w3 dies before step 6, so the ring waits until w3's lease expires. The chunk from w1 to w2 takes 57 ms
    and arrives after the view change. Its values are then wrong, because `reshard` gives w1 other samples.
    No other chunk is stale, since w0 is slow and has sent nothing yet. With two parameters, the chunk
    holds one number whether the ring has four members or three.
    """
    faults: list[Mutation] = [
        PeerKill(at_ns=215 * NS_PER_MS, peer="w3"),
        PeerSlow(at_ns=235 * NS_PER_MS, peer="w0", factor_x100=1_500, duration_ns=20 * NS_PER_MS),
        _delay_link("w1", "w2", at_ms=244, floor_ms=57, duration_ms=3),
        PeerResurrect(at_ns=400 * NS_PER_MS, peer="w3"),
    ]
    return _directed_scenario("ring", faults, {"features": 1, "data_policy": "reshard", **table})


DIRECTED: Final[Mapping[str, Callable[[Mapping[str, Any]], Scenario]]] = {
    "CHUNK_TAIL_LOST": chunk_tail_lost,
    "OLD_VIEW_PUSH": old_view_push,
    "STALE_CHUNK": stale_chunk,
}
"""The handwritten scenarios by bug. Each takes extra `[training]` fields, and passes without its bug."""
