"""The catalogue of planted training bugs: how to search for each, and which assertion must find it.

A planted bug is a deliberate mistake (see `bugs/`) that shows whether the checkers work. `BUGS` is
registered with the plugin, and has two kinds of entry:

- Most bugs are searched for with the properties `ring_under_faults` and `server_under_faults`, in small
  jobs that have the bug. Each is searched for without and with the job's internal checks (guards).
- Bugs that need a permanent fault or an orderly stop are left to the other properties in properties/training/.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from simharness import fault, ints
from simharness.simulator.plugins.overrides import Overrides
from simharness.stateful.machine import SimulationMachine
from simharness.stateful.seeded_examples import property_named
from simharness.sweep.planted_bugs import ABORT, PlantedBug
from simharness.sweep.scenario_targets import LoadedTest, PropertyTarget
from simharness.systems.training.config import STRATEGIES, STRATEGY_OF, Strategy
from simharness.systems.training.kind import require_numpy
from simharness.systems.training.strategies import Incident, training_jobs, with_incidents

_UPDATE: Final = "train_update_matches_reference"
_REPLICAS: Final = "train_replicas_identical"
_SAMPLES: Final = "train_sample_accounting"
_ORDER: Final = "train_step_order"
_WEIGHTS: Final = "train_weights"
_PROVENANCE: Final = "train_provenance"
_PROGRESS: Final = "train_progress"
_ANY_FAILURE: Final = (ABORT, _UPDATE, _REPLICAS, _SAMPLES, _ORDER, _WEIGHTS, _PROVENANCE, _PROGRESS)

_PROPERTY_PREFIXES: Final = {"ring": "ring", "ps": "server"}


class _BugOfProperty(PlantedBug, frozen=True, kw_only=True):
    """A planted bug that a property must find."""

    budget: int = 200

    def target(self) -> PropertyTarget:
        """Return the property's examples, with the bug in their jobs."""
        require_numpy()
        target = PropertyTarget(self.searched_with, Overrides.parse((self.name,)), LoadedTest(self._machine()))
        target.max_shrink_runs = 60  # there are over a hundred searches, and a run takes up to a second
        return target

    def _machine(self) -> type[SimulationMachine]:
        return property_named(self.searched_with)


class PlantedTrainingBug(_BugOfProperty, frozen=True, kw_only=True):
    """A planted bug under one strategy, which random faults in jobs of three or four workers must expose."""

    strategy: Strategy
    guards: bool = False
    """Whether the job's internal consistency checks are on. If so, an abort or any assertion counts."""

    def _machine(self) -> type[SimulationMachine]:
        config = {**_SETTINGS.get(self.name, {}), "guards": self.guards}
        jobs = training_jobs(strategy=self.strategy, workers=ints(3, 4), config=config)
        if self.name in _INCIDENTS:
            jobs = with_incidents(jobs, only=_INCIDENTS[self.name])
        machine = super()._machine()
        attributes: dict[str, Any] = {"scenarios": jobs}
        if self.name in _NEED_LATE_MESSAGES:
            attributes["faults"] = msgspec.structs.replace(machine.faults, kinds=_LATE_MESSAGE_KINDS)
        return type("JobsWithBug", (machine,), attributes)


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

_SETTINGS: Final[Mapping[str, Mapping[str, Any]]] = {
    "MICRO_BATCH_MEANS": {"micro_batch_size": 3},
    "STATS_MEAN_OF_MEANS": {"track_stats": True},
    "LATE_CARRY": {"backup_workers": 1},
    "STATE0_LOST": {"checkpoint_every": 5},
    "LEFT_FOR_GOOD": {"min_workers": 3},
}
"""The `[training]` fields that a bug needs in order to show."""

_INCIDENTS: Final = {"STATE0_LOST": Incident.lose_all_workers, "LEFT_FOR_GOOD": Incident.leave}
"""The incidents for the bugs that the rules and the nemesis alone do not expose."""

_NEED_LATE_MESSAGES: Final = ("STALE_CHUNK", "OLD_VIEW_PUSH", "LATE_CARRY")
"""The bugs that need a message to arrive just after its step or view. Among all kinds of faults, that is too rare."""
_LATE_MESSAGE_KINDS: Final = (fault.PeerKill.kind, fault.PeerResurrect.kind, fault.LatencySpike.kind)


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
                searched_with=f"{_PROPERTY_PREFIXES[strategy]}_under_faults",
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


def _property_searches() -> Iterator[PlantedBug]:
    for name, (properties, breaks) in _PROPERTY_CATALOGUE.items():
        for strategy, prefix in _PROPERTY_PREFIXES.items():
            if STRATEGY_OF.get(name, strategy) == strategy:
                yield _BugOfProperty(
                    name=name,
                    breaks=breaks,
                    variant=strategy,
                    searched_with=f"{prefix}_{properties.suffix}",
                    found_by=(properties.assertion,),
                )


BUGS: Final[tuple[PlantedBug, ...]] = (*SWEPT_BUGS, *_property_searches())
