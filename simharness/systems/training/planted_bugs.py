"""The planted bugs of training: what each one breaks, and the assertions of which one must find it.

If there is a schedule made for the bug, it is the first run of the search. The others are seeds of the bug's own mix of faults.
The bugs of progress and of stops are searched with their properties.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.mutations import Mutation, PeerKill, PeerResurrect, PeerSlow, RelayBuffer
from simharness.simulator.scenario.scenario import Scenario
from simharness.stateful.seeded_examples import DrawnExample
from simharness.support.units import NS_PER_MS
from simharness.sweep.planted_bugs import ABORT, PlantedBug
from simharness.sweep.scenario_targets import ExampleTarget
from simharness.sweep.target import Case, SweepTarget
from simharness.systems.training.assertions import TRAINING_INVARIANTS, TrainProgress
from simharness.systems.training.config import POLICIES, STRATEGIES, STRATEGY_OF, Strategy
from simharness.systems.training.kind import require_numpy
from simharness.systems.training.schedules import JobSeed, Mix, scenario_of
from simharness.systems.training.strategies import HUB, SIX_INVARIANTS, training_job

_PROGRESS: Final = "train_progress"
_NAMES: Final = {
    **{f"I{number}": str(kind.__struct_config__.tag) for number, kind in enumerate(TRAINING_INVARIANTS, 1)},
    "P": _PROGRESS,
}


class PlantedTrainingBug(PlantedBug, frozen=True, kw_only=True):
    """A planted bug under one strategy, and the mix of jobs and faults to search in."""

    searched_with: str = "training"
    budget: int = 200
    strategy: Strategy
    mix: Mix
    guards: bool = False
    """Whether the guards of production are on. Then an abort, or any assertion, may find the bug."""

    def target(self) -> ExampleTarget:
        """Return the jobs of the bug's mix."""
        require_numpy()
        return _JobsWithBug(self)

    def scenario(self, seed: int) -> Scenario:
        """Return a scenario of the search. The first is the schedule made for the bug, if there is one."""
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


def _mix(*kinds: str, **fields: Any) -> Mix:
    """Return a mix of few workers and short schedules."""
    horizon_ms = fields.pop("horizon_ms", 1_000)
    workers = fields.pop("workers", (3, 4))
    starts = fields.pop("start_ms", (100,))
    table = {"pace_ns": 20_000_000, **fields}
    return Mix(kinds=kinds, workers=workers, table=table, horizon_ms=horizon_ms, start_ms=starts)


_HUB: Final = _mix("hub")
_LATE: Final = _mix("slow", "spike", backup_workers=1)

_BUGS: Final = {
    "UNWEIGHTED_MEAN": ("I1", "the update is the mean of the workers' means, whatever the size of their batches"),
    "OLD_DIVISOR": ("I1", "every sum is divided by the number of samples of the first step"),
    "PLANNED_DIVISOR": ("I1", "a sum is divided by the planned number of samples, not by the number that arrived"),
    "MICRO_BATCH_MEANS": (
        "I1",
        "the mean of the micro batches counts for every sample, even if the last one is smaller",
    ),
    "CHUNK_TAIL_LOST": ("I1", "the chunk size is rounded down, so the last values are never reduced"),
    "CACHE_BY_IDS": ("I1", "a worker reuses a gradient for the same samples although the weights have changed"),
    "KEEP_OLD_PARAMS": ("I1", "a worker sometimes ignores the new weights of a step"),
    "FLOAT32_WIRE": ("I1", "gradients lose precision on the wire"),
    "STALE_CHUNK": ("I1 I2", "a chunk of an earlier step is accepted if its phase and round fit"),
    "STALE_PUSH": ("I6 I1", "the server accepts a gradient for the step before"),
    "LATE_CARRY": ("I1 I6", "a gradient that came too late is added to the next step"),
    "OLD_VIEW_PUSH": ("I6", "the server accepts a gradient from an earlier group of workers"),
    "NO_INCARNATION_CHECK": ("I6", "messages of an earlier incarnation of a worker are accepted"),
    "DOUBLE_APPLY": ("I4", "a repeated commit applies the same update again"),
    "EARLY_APPLY": ("I4", "a worker applies an update without waiting for the commit"),
    "MINORITY_TRAINS": ("I4", "a worker that is cut off from the others goes on alone"),
    "EAGER_ROLLBACK": ("I4", "the job goes back to the slowest worker's step whenever the workers differ"),
    "OLD_CHECKPOINT": ("I4", "after a restart the server finds its last checkpoint but one"),
    "DUP_PUSH": ("I5", "a gradient that arrives twice counts twice"),
    "PAD_SHORT_BATCH": ("I5", "a sample is repeated to fill a short batch"),
    "REPORT_PLANNED": ("I5", "the report names the planned samples, not those that were used"),
    "DROP_SHORT_BATCH": ("I3", "a short last batch is skipped and marked as used"),
    "MARK_ALL_CONSUMED": ("I3", "all planned samples are marked as used, even if their gradients never arrived"),
    "EPOCH_FROM_START": ("I3", "after the restart of a worker the epoch starts again from its first sample"),
    "MOMENTUM_NOT_SENT": ("I2", "a new worker gets the weights without the momentum"),
    "REJOIN_OLD_WEIGHTS": ("I6 I2", "a worker that returns keeps the weights that it had before"),
    "CHECKPOINT_NO_MOMENTUM": ("I2", "a restored server starts without momentum"),
    "CHECKPOINT_NO_CURSOR": ("I2", "a restored server starts the epoch again"),
    "CURSOR_AHEAD": ("I2", "a restored server counts prefetched samples as used"),
    "RECIPROCAL": ("I2", "half of the workers multiply by the reciprocal where the others divide"),
    "LOCAL_SCALE": ("I1 I2", "half of the workers use another loss scale"),
    "STATS_MEAN_OF_MEANS": ("I1", "the running statistics are a mean of means, whatever the size of the batches"),
    "NO_SYNC": ("P", "a state is announced before it is durable"),
    "STATE0_LOST": ("P", "after the loss of all workers the initial state is not offered for a restart"),
    "LEFT_FOR_GOOD": ("P", "a worker that has left in good order is not admitted again when it returns"),
}
"""The assertions of which one must find a bug, and what it breaks."""

_MIXES: Final = {
    "MICRO_BATCH_MEANS": _mix("kill", micro_batch_size=3),
    "CACHE_BY_IDS": _mix("hub", "slow"),
    "STALE_CHUNK": _mix("spike", "kill", "duplicates"),
    "STALE_PUSH": _LATE,
    "LATE_CARRY": _LATE,
    "OLD_VIEW_PUSH": _mix("spike", "kill"),
    "NO_INCARNATION_CHECK": _mix("flap", "kill"),
    "DOUBLE_APPLY": _mix("duplicates", "loss"),
    "MINORITY_TRAINS": _mix("cut"),
    "EAGER_ROLLBACK": _mix("kill", "total"),
    "OLD_CHECKPOINT": _HUB,
    "DUP_PUSH": _mix("duplicates", "slow"),
    "REPORT_PLANNED": _LATE,
    "MARK_ALL_CONSUMED": _LATE,
    "CHECKPOINT_NO_MOMENTUM": _HUB,
    "CHECKPOINT_NO_CURSOR": _HUB,
    "CURSOR_AHEAD": _HUB,
    "STATS_MEAN_OF_MEANS": _mix("kill", track_stats=True),
    "NO_SYNC": _HUB,
    "STATE0_LOST": _mix("total", start_ms=(0,), checkpoint_every=5, workers=(2, 3)),
    "LEFT_FOR_GOOD": _mix("leave", workers=(2, 3)),
}
"""The jobs and faults to search in, if deaths of workers do not show a bug."""


def _bugs(name: str) -> Iterator[PlantedTrainingBug]:
    """Yield the searches for a bug."""
    found_by, breaks = _BUGS[name]
    for strategy in STRATEGIES:
        if STRATEGY_OF.get(name, strategy) != strategy or (name, strategy) == ("NO_SYNC", "ps"):
            continue  # a server whose journal forgets commits goes back to its checkpoint anyway
        for guards in (False, True):
            yield PlantedTrainingBug(
                name=name,
                breaks=breaks,
                variant=f"{strategy}, guards" if guards else strategy,
                strategy=strategy,
                found_by=(ABORT, *_NAMES.values()) if guards else tuple([_NAMES[kind] for kind in found_by.split()]),
                mix=_MIXES.get(name) or _mix("kill"),
                guards=guards,
            )


SWEPT_BUGS: Final = tuple([bug for name in _BUGS for bug in _bugs(name)])
"""Each bug of `_BUGS` under each strategy that has it, without and with the guards of production."""

_LASTING: Final = ("with_faulty_minority", _PROGRESS)
_STOPS: Final = ("stops", "event_count")
_OF_PROPERTIES: Final = {
    "NO_STEP_DEADLINE": (*_LASTING, "a step waits for a worker that hangs as long as its heartbeats arrive"),
    "INSTANT_REJOIN": (*_LASTING, "each new process of a worker in a crash loop aborts the step"),
    "ACCUSER_TRUSTED": (*_LASTING, "a worker that is cut off from the others has them evicted in its place"),
    "LAST_STEP_UNSAVED": (*_STOPS, "the last step of a job gets no checkpoint"),
    "STOP_UNSAVED": (*_STOPS, "an orderly stop writes no checkpoint"),
}
"""The end of the name of the property that must find a bug, its assertion, and what the bug breaks."""


class _BugOfProperty(PlantedBug, frozen=True, kw_only=True):
    """A planted bug that a property must find."""

    def target(self) -> SweepTarget:
        require_numpy()
        target = super().target()
        assert isinstance(target, ExampleTarget)
        target.max_shrink_runs = _JobsWithBug.max_shrink_runs
        return target


BUGS: Final[tuple[PlantedBug, ...]] = (
    *SWEPT_BUGS,
    *[
        _BugOfProperty(
            name=name,
            breaks=breaks,
            variant=strategy,
            searched_with=f"{prefix}_{suffix}",
            found_by=(assertion,),
            budget=200,
        )
        for name, (suffix, assertion, breaks) in _OF_PROPERTIES.items()
        for strategy, prefix in (("ring", "ring"), ("ps", "server"))
        if STRATEGY_OF.get(name, strategy) == strategy
    ],
)


# --- schedules made for one bug ------------------------------------------------------------------------------------

_PACE_MS: Final = 40
_SETTLED_MS: Final = 500
_END_MS: Final = 1_000


def _scenario(strategy: str, mutations: Sequence[Mutation], table: Mapping[str, Any]) -> Scenario:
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


def _towards(source: str, target: str, at_ms: int, floor_ms: int, lasting_ms: int) -> RelayBuffer:
    links = (LinkRef(source=source, target=target),)
    return RelayBuffer(
        at_ns=at_ms * NS_PER_MS, links=links, floor_ns=floor_ms * NS_PER_MS, duration_ns=lasting_ms * NS_PER_MS
    )


def chunk_tail_lost(table: Mapping[str, Any]) -> Scenario:
    """Five parameters on four workers: chunks of the size rounded down leave one parameter that is not reduced."""
    return _scenario("ring", (), {"features": 4, **table})


def old_view_push(table: Mapping[str, Any]) -> Scenario:
    """A push under way while the view changes, and its batch and base still fit.

    w1 dies before step 6 opens at 240 ms, so the step waits for its lease. Messages from w0 to the hub then take 62 ms, less
    than a lease: its push for the old view arrives behind the new view, before the one for the new view does.
    """
    faults: list[Mutation] = [
        PeerKill(at_ns=215 * NS_PER_MS, peer="w1"),
        _towards("w0", HUB, 240, 62, 100),
        PeerResurrect(at_ns=400 * NS_PER_MS, peer="w1"),
    ]
    return _scenario("ps", faults, table)


def stale_chunk(table: Mapping[str, Any]) -> Scenario:
    """A chunk of an older view comes into the same round of the new one, of the same size and place.

    w3 dies before step 6, so the ring waits for its lease. The chunk that w1 sends w2 takes 57 ms and arrives behind the new view;
    in `reshard` the smaller view gives w1 other samples. It is the only stale one, since w0 is slow and has sent nothing yet. With
    two parameters a chunk has one number in a ring of four as in one of three.
    """
    faults: list[Mutation] = [
        PeerKill(at_ns=215 * NS_PER_MS, peer="w3"),
        PeerSlow(at_ns=235 * NS_PER_MS, peer="w0", factor_x100=1_500, duration_ns=20 * NS_PER_MS),
        _towards("w1", "w2", 244, 57, 3),
        PeerResurrect(at_ns=400 * NS_PER_MS, peer="w3"),
    ]
    return _scenario("ring", faults, {"features": 1, "data_policy": "reshard", **table})


DIRECTED: Final[Mapping[str, Callable[[Mapping[str, Any]], Scenario]]] = {
    "CHUNK_TAIL_LOST": chunk_tail_lost,
    "OLD_VIEW_PUSH": old_view_push,
    "STALE_CHUNK": stale_chunk,
}
"""Schedules made for one bug each, which a random schedule meets seldom (training design, 18). A run without the bug passes."""
