"""Coverage counters: how many faults of each kind had a visible effect in a run, and how often each event occurred (ruling K8).

A fault that was injected without effect does not count. Effects are refused sends, cancelled deliveries, delays, and host calls
that came late, early or not at all. A kill or a restart always counts, unless its block of a service test
has no work. The names of the counters are:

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
from dataclasses import dataclass
from typing import Final

from simharness.search.faults.effects import Effects
from simharness.search.faults.kinds import FAULTS
from simharness.search.program_report import IGNORED_KINDS, ignored_errors
from simharness.simulator.engine.records import EventRecord, MutationRecord, Record
from simharness.simulator.plugins.registry import assertion_table
from simharness.simulator.process_formats.interactions import interaction_of
from simharness.simulator.process_formats.service_test import FAULTS_BEGAN, TEST_PEER
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.mutations import Restart, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import InputError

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


def injected_kinds(scenario: Scenario) -> list[str]:
    """Return the kinds of the faults of a scenario, timed or triggered, in alphabetical order."""
    mutations = (*scenario.mutations, *(triggered.mutation for triggered in scenario.triggered))
    return sorted(FAULTS.keys() & map(kind_of, mutations))


def needs_observer(kinds: Iterable[str]) -> bool:
    """Tell whether any of these fault kinds has an effect that only a `DeliveryObserver` sees."""
    return any(FAULTS[kind].in_delays for kind in kinds if kind in FAULTS)


@dataclass
class Block:
    """One block of `world.faults` in a run, until the next one begins."""

    peers: Sequence[str]
    """The services that its faults may hit."""
    has_work: bool
    """Whether one of them has visited a site. A test function that is all there is to hit needs none."""
    mutations: list[MutationRecord]


def blocks_of(records: Iterable[Record]) -> list[Block]:
    """Return the blocks of a service test."""
    blocks: list[Block] = []
    for record in records:
        if isinstance(record, EventRecord):
            if record.host_id == TEST_PEER and record.event["kind"] == FAULTS_BEGAN:
                blocks.append(Block(record.event["peers"], record.event["is_alone"], []))
            elif blocks and not blocks[-1].has_work and (visit := interaction_of(record.event)) is not None:
                blocks[-1].has_work = visit.peer in blocks[-1].peers or visit.other_peer in blocks[-1].peers
        elif blocks and isinstance(record, MutationRecord):
            blocks[-1].mutations.append(record)
    return blocks


def noticeable_mutations(records: Sequence[Record], scenario: Scenario) -> list[MutationRecord]:
    """Return the applied mutations, without those of blocks that have no work.

    A reset of an idle connection leaves a record, and so does a restart of an idle service. But they have tested nothing.
    """
    blocks = [] if scenario.test is None else blocks_of(records)
    unnoticed = [record for block in blocks if not block.has_work for record in block.mutations]
    return [record for record in records if isinstance(record, MutationRecord) and record not in unnoticed]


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
    noticeable = noticeable_mutations(records, scenario)
    later = [record.mutation for record in noticeable if record.index < 0]
    steps = [step for fault in (*scenario.mutations, *later) if isinstance(fault, Restart) for step in fault.steps()]
    waited = {kind_of(triggered.mutation) for triggered in scenario.triggered}
    applied = [record.mutation for record in noticeable if record.index >= 0]
    timed = [mutation for mutation in applied if kind_of(mutation) in FAULTS]  # a command is not a fault
    mutations = (*timed, *(triggered for triggered in later if kind_of(triggered) in waited and triggered not in steps))
    effects.complete(events, mutations)
    for mutation in mutations:
        counts[kind_of(mutation)] += FAULTS[kind_of(mutation)].effect(mutation, effects) > 0
    return +counts
