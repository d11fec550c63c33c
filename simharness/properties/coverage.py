"""Coverage counters: how many faults of each kind had a visible effect in a run, and how often each event occurred (ruling K8).

A fault that was injected without effect does not count. Effects are refused sends, cancelled deliveries, delays, and host calls
that came late, early or not at all. A kill or a restart always counts. The names of the counters are:

- a fault kind, such as `partition`;
- `drop:<reason>`;
- `event:<kind>` and `event:<kind>:<probe kind>`;
- `transition:<from>-><to>:<reason>`, for an event with these fields whose kind ends in `Transition`;
- `ignored:<signature> (<excuse>)`, for an error of a program that has failed nothing;
- `precondition:<assertion kind>`, for a verdict other than Inconclusive;
- `inconclusive:<assertion kind>`, for an Inconclusive one.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from simharness.model.assertions import Verdict
from simharness.model.errors import InputError
from simharness.model.mutations import Restart, kind_of
from simharness.model.program_events import IGNORED_KINDS, ignored_errors
from simharness.model.records import EventRecord, MutationRecord, Record
from simharness.model.scenario import Scenario
from simharness.properties.effects import Effects
from simharness.properties.faults.kinds import FAULTS
from simharness.registry import assertion_table

_OPEN: Final = ("drop:", "event:", "transition:")
"""Prefixes that any name may follow, because host kinds define their own events."""

DECIDED: Final = "precondition:"
INCONCLUSIVE: Final = "inconclusive:"
"""Prefixes of the counters of verdicts, which an assertion kind follows."""
IGNORED: Final = "ignored:"


def ignored_counts(counters: Mapping[str, int]) -> dict[str, int]:
    """Return the counters of the errors that have failed nothing, without their prefix."""
    return {name.removeprefix(IGNORED): seen for name, seen in counters.items() if name.startswith(IGNORED)}


def fixed_counters() -> tuple[str, ...]:
    """Return every counter that has a fixed name."""
    return (*FAULTS, *(f"{DECIDED}{name}" for name in assertion_table()))


def check_counter(name: str, *, file: str, field: str) -> None:
    """Check that a counter of this name can exist.

    Raises:
        InputError: If it cannot exist. The error lists the choices.
    """
    if name not in fixed_counters() and not any(name.startswith(prefix) and name != prefix for prefix in _OPEN):
        choices = ", ".join((*fixed_counters(), *(f"{prefix}<name>" for prefix in _OPEN)))
        raise InputError(file=file, field=field, rule=f"unknown counter {name!r}; choose from {choices}")


def needs_observer(kinds: Iterable[str]) -> bool:
    """Tell whether any of these fault kinds has an effect that only a `DeliveryObserver` sees."""
    return any(FAULTS[kind].in_delays for kind in kinds if kind in FAULTS)


def count(records: Sequence[Record], scenario: Scenario, verdicts: Iterable[Verdict], effects: Effects) -> Counter[str]:
    """Return the counters of one run, including those of `effects`. `records` are in the order of emission.

    Kills and resurrections that are a part of another fault, such as a restart, do not count.
    """
    events = [record for record in records if type(record) is EventRecord]
    counts: Counter[str] = Counter()
    for kind, seen in Counter([record.event["kind"] for record in events]).items():
        counts[f"event:{kind}"] = seen
    for record in events:
        event = record.event
        kind = event["kind"]
        if kind in ("DropOnSend", "DropOnDelivery"):
            counts[f"drop:{event['reason']}"] += 1
        elif kind.endswith("Transition") and all(field in event for field in ("from", "to", "reason")):
            counts[f"transition:{event['from']}->{event['to']}:{event['reason']}"] += 1
        elif "probe_kind" in event:
            counts[f"event:{kind}:{event['probe_kind']}"] += 1
    if any(counts[f"event:{kind}"] for kind in IGNORED_KINDS):
        for name, seen in ignored_errors((record.host_id, record.event) for record in events).items():
            counts[f"{IGNORED}{name}"] = seen
    for verdict in verdicts:
        prefix = INCONCLUSIVE if verdict.outcome == "Inconclusive" else DECIDED
        counts[f"{prefix}{verdict.kind}"] += 1
    later = [record.mutation for record in records if isinstance(record, MutationRecord) and record.index < 0]
    steps = [step for fault in (*scenario.mutations, *later) if isinstance(fault, Restart) for step in fault.steps()]
    waited = {kind_of(triggered.mutation) for triggered in scenario.triggered}
    applied = [record.mutation for record in records if isinstance(record, MutationRecord) and record.index >= 0]
    timed = [mutation for mutation in applied if kind_of(mutation) in FAULTS]  # a command is not a fault
    mutations = (*timed, *(triggered for triggered in later if kind_of(triggered) in waited and triggered not in steps))
    effects.complete(events, mutations)
    for mutation in mutations:
        counts[kind_of(mutation)] += FAULTS[kind_of(mutation)].effect(mutation, effects) > 0
    return +counts
