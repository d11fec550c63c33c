"""Count what happened in one run: faults that had an effect, events, and verdicts.

Searches and sweeps add up these counters for their summaries, and a property can demand some of
them with `requires`. A fault only counts if it had a visible effect, such as a lost or delayed
message. A kill or a restart counts even without one, because the host loses its memory, unless it
was killed already. In a service test, no fault of the search counts in a `world.faults` block whose
services were idle.

The counters are named as follows:

- a fault kind, such as `partition`;
- `by_hand`, for those of the faults that a service test has injected itself;
- `drop:<reason>`;
- `event:<kind>` and `event:<kind>:<probe kind>`;
- `transition:<from>-><to>:<reason>`, for an event with these fields whose kind ends in `Transition`;
- `ignored:<signature> (<excuse>)`, for an error in a program that did not fail the test;
- `precondition:<assertion kind>`, for a verdict other than Inconclusive;
- `inconclusive:<assertion kind>`, for an Inconclusive one.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from simharness.search.faults.allowed import ENDS
from simharness.search.faults.effects import Effects
from simharness.search.faults.kinds import FAULTS
from simharness.search.program_report import IGNORED_KINDS, ignored_errors
from simharness.simulator.engine.records import EventRecord, MutationRecord, Record
from simharness.simulator.plugins.registry import assertion_table
from simharness.simulator.process_formats.interactions import interaction_of
from simharness.simulator.process_formats.service_test import FAULT_INJECTED, FAULTS_BEGAN, FAULTS_ENDED, TEST_PEER
from simharness.simulator.scenario.assertions import Verdict
from simharness.simulator.scenario.mutations import Mutation, Restart, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.errors import InputError
from simharness.support.units import U64_MAX

_FREE_FORM_PREFIXES: Final = ("drop:", "event:", "transition:")
"""Prefixes that any name may follow, because host kinds define their own events."""

DECIDED: Final = "precondition:"
INCONCLUSIVE: Final = "inconclusive:"
"""Prefixes of the counters of verdicts, which an assertion kind follows."""
IGNORED: Final = "ignored:"
BY_HAND: Final = "by_hand"


def ignored_counts(counters: Mapping[str, int]) -> dict[str, int]:
    """Return the counts of the program errors that did not fail the test, without their prefix."""
    return {
        name.removeprefix(IGNORED): occurrences for name, occurrences in counters.items() if name.startswith(IGNORED)
    }


def fixed_counters() -> tuple[str, ...]:
    """Return every counter that has a fixed name."""
    return (*FAULTS, *(f"{DECIDED}{name}" for name in assertion_table()))


def check_counter(name: str, *, file: str, field: str) -> None:
    """Check that a counter of this name can exist.

    Raises:
        InputError: If it cannot exist. The error lists the choices.
    """
    if name not in fixed_counters() and not any(
        name.startswith(prefix) and name != prefix for prefix in _FREE_FORM_PREFIXES
    ):
        choices = ", ".join((*fixed_counters(), *(f"{prefix}<name>" for prefix in _FREE_FORM_PREFIXES)))
        raise InputError(file=file, field=field, rule=f"unknown counter {name!r}; choose from {choices}")


def injected_kinds(scenario: Scenario) -> list[str]:
    """Return the kinds of the faults of a scenario, timed or triggered, in alphabetical order."""
    mutations = (*scenario.mutations, *(triggered.mutation for triggered in scenario.triggered))
    return sorted(FAULTS.keys() & map(kind_of, mutations))


def needs_observer(kinds: Iterable[str]) -> bool:
    """Tell whether any of these fault kinds has an effect that only a `DeliveryObserver` sees."""
    return any(FAULTS[kind].needs_observer for kind in kinds if kind in FAULTS)


@dataclass
class Block:
    """One block of `world.faults` in a run. Its work and its mutations count until the next block begins."""

    peers: Sequence[str]
    """The services that its faults may hit."""
    has_work: bool
    """Whether one of `peers` took part in an interaction. Always true if only the test function can be hit."""
    mutations: list[MutationRecord]
    began_ns: int
    ended_ns: int = U64_MAX

    def is_open_at(self, at_ns: int) -> bool:
        """Return whether the test was inside the block at a time."""
        return self.began_ns <= at_ns < self.ended_ns


def blocks_of(records: Iterable[Record]) -> list[Block]:
    """Return the blocks of a service test."""
    blocks: list[Block] = []
    for record in records:
        if isinstance(record, EventRecord):
            if record.host_id == TEST_PEER and record.event["kind"] == FAULTS_BEGAN:
                peers, is_alone = record.event["peers"], record.event["is_alone"]
                blocks.append(Block(peers=peers, has_work=is_alone, mutations=[], began_ns=record.virtual_time_ns))
            elif record.host_id == TEST_PEER and record.event["kind"] == FAULTS_ENDED:
                blocks[-1].ended_ns = record.virtual_time_ns
            elif blocks and not blocks[-1].has_work:
                block = blocks[-1]
                interaction = interaction_of(record.event)
                if interaction is not None:
                    block.has_work = interaction.peer in block.peers or interaction.other_peer in block.peers
        elif blocks and isinstance(record, MutationRecord):
            blocks[-1].mutations.append(record)
    return blocks


def _noticeable_mutations(records: Sequence[Record], scenario: Scenario) -> list[MutationRecord]:
    """Return the applied mutations, without those of blocks that have no work.

    A reset of an idle connection leaves a record, and so does a restart of an idle service. But they have tested nothing.
    """
    blocks = [] if scenario.test is None else blocks_of(records)
    unnoticed = [record for block in blocks if not block.has_work for record in block.mutations]
    return [record for record in records if isinstance(record, MutationRecord) and record not in unnoticed]


def count(records: Sequence[Record], scenario: Scenario, verdicts: Iterable[Verdict], effects: Effects) -> Counter[str]:
    """Return the non-zero counters of one run. `records` must be in the order of emission.

    `effects` is the run's observer, which this function completes with the records.
    """
    events = [record for record in records if type(record) is EventRecord]
    counts = _count_events(events)
    for verdict in verdicts:
        prefix = INCONCLUSIVE if verdict.outcome == "Inconclusive" else DECIDED
        counts[f"{prefix}{verdict.kind}"] += 1
    by_hand = faults_by_hand(records, scenario)
    effects.complete(events, (*scenario_faults(records, scenario), *by_hand))
    effects.effective = [fault for fault in effects.mutations if FAULTS[fault.kind].effect(fault, effects) > 0]
    counts.update(fault.kind for fault in effects.effective)
    counts[BY_HAND] = sum(fault in by_hand and fault.kind not in ENDS for fault in effects.effective)
    return +counts  # drops the zeros


def faults_by_hand(records: Sequence[Record], scenario: Scenario) -> list[Mutation]:
    """Return the faults that a service test has injected itself, as with `world.inject` or `world.kill`."""
    if scenario.test is None:
        return []
    events = (record.event for record in records if type(record) is EventRecord and record.host_id == TEST_PEER)
    return [msgspec.convert(event["fault"], Mutation) for event in events if event["kind"] == FAULT_INJECTED]


def scenario_faults(records: Sequence[Record], scenario: Scenario) -> tuple[Mutation, ...]:
    """Return the scenario's faults that the run applied, first the timed and then the triggered ones."""
    noticeable = _noticeable_mutations(records, scenario)
    by_hand = faults_by_hand(records, scenario)
    # A record's index points into `scenario.mutations`, or is negative if it arose during the run.
    scheduled = [record.mutation for record in noticeable if record.index >= 0]
    unscheduled = [record.mutation for record in noticeable if record.index < 0 and record.mutation not in by_hand]
    timed = [mutation for mutation in scheduled if kind_of(mutation) in FAULTS]  # excludes commands

    # The kills and resurrections that make up a restart are not faults of their own.
    restarts = [fault for fault in (*scenario.mutations, *unscheduled, *by_hand) if isinstance(fault, Restart)]
    restart_steps = [step for restart in restarts for step in restart.steps()]
    triggered_kinds = {kind_of(entry.mutation) for entry in scenario.triggered}
    triggered = [fault for fault in unscheduled if kind_of(fault) in triggered_kinds and fault not in restart_steps]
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
    if any(counts[f"event:{kind}"] for kind in IGNORED_KINDS):
        for name, occurrences in ignored_errors((record.host_id, record.event) for record in events).items():
            counts[f"{IGNORED}{name}"] = occurrences
    return counts
