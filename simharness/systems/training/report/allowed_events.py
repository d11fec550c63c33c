"""List the effects of faults that look alarming but are allowed, and count how often they occur.

The report shows each entry of `NOT_VIOLATIONS` with a count, as evidence that the effect really
happened in a scenario. The runner calls `counters` for each run, and the HTML page then calls
`count_occurrences` for each entry. The list follows docs/specification/training.md, section 15.

A *view* is the current set of workers. A rollback starts a new *generation* from an earlier step,
and the abandoned steps form a *dead branch*.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from simharness.simulator.engine.records import EventRecord, MutationRecord
from simharness.systems.training.checkers.job_facts import TrainingFacts
from simharness.systems.training.coverage import covered
from simharness.systems.training.report.report_schema import Pair

_EVENTS_WITH_REASON: Final = ("TrainReject", "TrainEvict", "TrainPause")
_STATE_CHANGING_EVENTS: Final = ("TrainApply", "TrainAdopt", "TrainInstall")
Line = EventRecord | MutationRecord
"""A record in a run's event log: a host's event or an injected fault."""


class AllowedEvent(NamedTuple):
    """An effect of faults that does not violate an invariant."""

    description: str
    scenario: str
    """The name of a scenario that produces the effect."""
    counters: tuple[str, ...]
    """The counters that show the effect. `TrainReject` also matches `TrainReject:<reason>`."""


NOT_VIOLATIONS: Final = (
    AllowedEvent(
        "The effective batch shrinks after a death, and the loss with it becomes noisier.",
        "one_death",
        ("view without a worker",),
    ),
    AllowedEvent("A step is given up and begun anew with other members.", "death_mid_reduce", ("abort",)),
    AllowedEvent(
        "A worker that died after it had delivered its part is in the commit: it computed the samples while it was alive.",
        "death_after_ready",
        ("death after READY or PUSH",),
    ),
    AllowedEvent(
        "A late, doubled or stale message is refused, and its sender told where it ought to be.",
        "lossy",
        ("TrainReject",),
    ),
    AllowedEvent(
        "A minority, or a group too small for min_workers, stops, and goes on without a rollback if it still has the newest state.",
        "hub_isolated",
        ("TrainPause",),
    ),
    AllowedEvent(
        "A worker that is healthy but cut off from a neighbour is put out and fetches the state.",
        "pair_cut",
        ("TrainEvict",),
    ),
    AllowedEvent("A slow replica applies a commit long after the others.", "paused_worker", ("commit applied late",)),
    AllowedEvent(
        "A worker holds the parameters of a dead branch until it hears of the new generation.",
        "hub_crash",
        ("holder of a dead branch",),
    ),
    AllowedEvent(
        "Samples whose owner was absent when the epoch closed are orphans of that epoch.", "one_death", ("orphan",)
    ),
    AllowedEvent(
        "Samples are trained on again after a rollback: the first use is no longer on the lineage.",
        "hub_crash",
        ("trained again",),
    ),
    AllowedEvent(
        "The rollback itself, when nobody who could be asked held anything newer.", "total_loss", ("TrainRollback",)
    ),
    AllowedEvent(
        "Ring and server end with weights that differ in the last bits: they add in another order.",
        "clean_own",
        ("other last weights",),
    ),
    AllowedEvent(
        "The strategies take different times for a step under one schedule.", "straggler", ("step at another time",)
    ),
    AllowedEvent("A contribution is empty: its worker's shard is used up.", "clean_own", ("empty contribution",)),
    AllowedEvent("A backup worker's part is dropped, in many steps in a row.", "straggler_backup", ("backup dropped",)),
)


def count_occurrences(allowed: AllowedEvent, pairs: Mapping[str, Pair]) -> int | None:
    """Count an effect in both runs of its scenario. Return None if the scenario was not run."""
    pair = pairs.get(allowed.scenario)
    if pair is None:
        return None
    total = 0
    for counts in (pair.ring.counters, pair.ps.counters, _count_strategy_differences(pair)):
        for name, count in counts.items():
            kind, _, _ = name.partition(":")
            if name in allowed.counters or kind in allowed.counters:
                total += count
    return total


def _count_strategy_differences(pair: Pair) -> dict[str, int]:
    """Count the differences between the ring all-reduce run and the parameter-server run."""
    step_pairs = zip(pair.ring.steps, pair.ps.steps, strict=False)
    return {
        "other last weights": int(pair.ring.last_weights != pair.ps.last_weights),
        "step at another time": sum(ring.at_ns != server.at_ns for ring, server in step_pairs),
    }


def counters(facts: TrainingFacts, events: Sequence[Line]) -> dict[str, int]:
    """Return a run's nonzero counters, sorted by name.

    These are the coverage counters, one counter per kind of training event, and two counters that
    `NOT_VIOLATIONS` needs.
    """
    counts = covered(facts, events)
    step_by_worker: dict[str, int] = {}
    for record in events:
        event = record.event
        kind = str(event["kind"])
        if not kind.startswith("Train"):
            continue
        counts[f"{kind}:{event['why']}" if kind in _EVENTS_WITH_REASON else kind] += 1
        if kind == "TrainView" and len(event["members"]) < len(facts.workers):
            counts["view without a worker"] += 1
        elif kind == "TrainRollback":
            counts["holder of a dead branch"] += sum(step > event["step"] for step in step_by_worker.values())
        elif kind in _STATE_CHANGING_EVENTS and record.host_id in facts.workers:
            step_by_worker[record.host_id] = event["step"]
    return {name: count for name, count in sorted(counts.items()) if count > 0}
