"""Count what happened in one run: faults that had an effect, events, and verdicts.

Searches and sweeps add up these counters for their summaries, and a property can demand some of
them with `requires`. A fault only counts if it had a visible effect, such as a lost or delayed
message. A kill or a restart counts even without one, because the host loses its memory, unless it
was killed already. A plugin can rule out further faults; see `RunCoverage`.

The counters are named as follows:

- a fault kind, such as `partition`;
- `by_hand`, for those of the faults that a service test has injected itself;
- `drop:<reason>`;
- `event:<kind>` and `event:<kind>:<probe kind>`;
- `transition:<from>-><to>:<reason>`, for an event with these fields whose kind ends in `Transition`;
- `ignored:<signature> (<excuse>)`, for an error of an external host that did not fail the test;
- `precondition:<assertion kind>`, for a verdict other than Inconclusive;
- `inconclusive:<assertion kind>`, for an Inconclusive one.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from simharness.search.coverage.goals import Goals
from simharness.search.faults.effects import Effects
from simharness.simulator.engine.records import EventRecord, MutationRecord, Record
from simharness.simulator.plugins.fault_classes import ENDS, fault_class, is_fault_kind, named_faults
from simharness.simulator.plugins.hooks import Hook
from simharness.simulator.plugins.registry import assertion_table
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import InputError

_FREE_FORM_PREFIXES: Final = ("drop:", "event:", "transition:")
"""Prefixes that any name may follow, because host kinds define their own events."""

DECIDED: Final = "precondition:"
INCONCLUSIVE: Final = "inconclusive:"
"""Prefixes of the counters of verdicts, which an assertion kind follows."""
IGNORED: Final = "ignored:"
BY_HAND: Final = "by_hand"


def fixed_counters() -> tuple[str, ...]:
    """Return every counter that has a fixed name."""
    return (*named_faults(), *(f"{DECIDED}{name}" for name in assertion_table()))


def check_counter(name: str, *, file: str, field: str) -> None:
    """Check that a counter of this name can exist.

    Raises:
        InputError: If it cannot exist. The error lists the choices.
    """
    is_free_form = any(name.startswith(prefix) and name != prefix for prefix in _FREE_FORM_PREFIXES)
    if not (is_free_form or is_fault_kind(name) or name in fixed_counters()):
        choices = ", ".join((*fixed_counters(), *(f"{prefix}<name>" for prefix in _FREE_FORM_PREFIXES)))
        raise InputError(file=file, field=field, rule=f"unknown counter {name!r}; choose from {choices}")


def injected_kinds(scenario: Scenario) -> list[str]:
    """Return the kinds of the faults of a scenario, timed or triggered, in alphabetical order."""
    mutations = (*scenario.mutations, *(triggered.mutation for triggered in scenario.triggered))
    return sorted({mutation.kind for mutation in mutations if not mutation.is_command})


def needs_observer(kinds: Iterable[str]) -> bool:
    """Tell whether any of these fault kinds has an effect that only a `DeliveryObserver` sees."""
    return any(fault_class(kind).needs_observer for kind in kinds)


@dataclass
class RunCoverage:
    """The coverage that plugins report for one run."""

    by_hand: list[Mutation] = field(default_factory=list)
    """The faults that the test has injected itself. They are not part of the scenario."""
    unnoticed: list[MutationRecord] = field(default_factory=list)
    """The applied faults that count as having had no effect, whatever the records show."""
    blocks: list[range] = field(default_factory=list)
    """The periods of virtual time in which the test has allowed faults. Empty if it has no such periods."""
    ignored: Counter[str] = field(default_factory=Counter)
    """The errors that did not fail the run, by a description that says why."""
    goals: Goals = field(default_factory=dict)


COVERAGE: Final[Hook[Callable[[Sequence[Record], RunCoverage], None]]] = Hook("coverage")
"""Adds to the coverage of a run what only a plugin can read in its records."""


def coverage_of(records: Sequence[Record], scenario: Scenario) -> RunCoverage:
    """Ask the plugins of a scenario about its run."""
    coverage = RunCoverage()
    for add_coverage in COVERAGE.of_scenario(scenario):
        add_coverage(records, coverage)
    return coverage


def count(records: Sequence[Record], scenario: Scenario, verdicts: Iterable[Verdict], effects: Effects) -> Counter[str]:
    """Return the non-zero counters of one run. `records` must be in the order of emission.

    `effects` is the run's observer, which this function completes with the records.
    """
    events = [record for record in records if type(record) is EventRecord]
    counts = _count_events(events)
    for verdict in verdicts:
        prefix = INCONCLUSIVE if verdict.outcome == "Inconclusive" else DECIDED
        counts[f"{prefix}{verdict.kind}"] += 1
    coverage = coverage_of(records, scenario)
    counts.update({f"{IGNORED}{name}": occurrences for name, occurrences in coverage.ignored.items()})
    by_hand = coverage.by_hand
    effects.blocks = coverage.blocks
    effects.complete(events, (*scenario_faults(records, scenario, coverage), *by_hand))
    effects.effective = [fault for fault in effects.mutations if fault.count_effects(effects) > 0]
    counts.update(fault.kind for fault in effects.effective)
    counts[BY_HAND] = sum(fault in by_hand and fault.kind not in ENDS for fault in effects.effective)
    return +counts  # drops the zeros


def scenario_faults(records: Sequence[Record], scenario: Scenario, coverage: RunCoverage) -> tuple[Mutation, ...]:
    """Return the scenario's faults that the run applied, first the timed and then the triggered ones."""
    noticeable = [item for item in records if isinstance(item, MutationRecord) and item not in coverage.unnoticed]
    by_hand = coverage.by_hand
    # A record's index points into `scenario.mutations`, or is negative if it arose during the run.
    scheduled = [record.mutation for record in noticeable if record.index >= 0]
    unscheduled = [record.mutation for record in noticeable if record.index < 0 and record.mutation not in by_hand]
    timed = [mutation for mutation in scheduled if not mutation.is_command]

    # Steps, such as the kills and resurrections that make up a restart, are not faults of their own.
    steps = [step for fault in (*scenario.mutations, *unscheduled, *by_hand) for step in fault.steps()]
    triggered_kinds = {kind_of(entry.mutation) for entry in scenario.triggered}
    triggered = [fault for fault in unscheduled if kind_of(fault) in triggered_kinds and fault not in steps]
    return (*timed, *triggered)


def _count_events(events: Sequence[EventRecord]) -> Counter[str]:
    counts: Counter[str] = Counter()
    for kind, occurrences in Counter([record.event["kind"] for record in events]).items():
        counts[f"event:{kind}"] = occurrences
    for record in events:
        event = record.event
        kind = event["kind"]
        if kind in ("DropOnSend", "DropOnDelivery"):
            counts[f"drop:{event['reason']}"] += 1
        elif kind.endswith("Transition") and all(field in event for field in ("from", "to", "reason")):
            counts[f"transition:{event['from']}->{event['to']}:{event['reason']}"] += 1
        elif "probe_kind" in event:
            counts[f"event:{kind}:{event['probe_kind']}"] += 1
    return counts
