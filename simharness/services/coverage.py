"""What a service test adds to the coverage of a run: its `world.faults` blocks, and the faults that it injects by hand."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from simharness.processes.shared.interactions import interaction_of
from simharness.processes.shared.service_events import (
    EVENTS_READ,
    FAULT_INJECTED,
    FAULTS_BEGAN,
    FAULTS_ENDED,
    TEST_PEER,
)
from simharness.search.coverage.counters import RunCoverage
from simharness.search.coverage.goals import Goal, GoalKind, Goals
from simharness.simulator.engine.records import ENGINE_EVENTS, EventRecord, MutationRecord, Record
from simharness.simulator.run import Run
from simharness.simulator.scenario.faults.custom import read_mutation
from simharness.support.units import U64_MAX


def add_coverage(records: Sequence[Record], coverage: RunCoverage) -> None:
    """Implement the hook `coverage`."""
    events = (record.event for record in records if type(record) is EventRecord and record.host_id == TEST_PEER)
    injected = [event["fault"] for event in events if event["kind"] == FAULT_INJECTED]
    coverage.by_hand += map(read_mutation, injected)
    for block in blocks_of(records):
        coverage.blocks.append(range(block.began_ns, block.ended_ns))
        # A reset of an idle connection leaves a record, and so does a restart of an idle service. But they have tested nothing.
        if not block.has_work:
            coverage.unnoticed += block.mutations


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


def goals_of_reads(run: Run) -> Goals:
    """Return whether each event kind that a service test reads has occurred.

    An assertion about all items of an empty list holds for any code. Kinds that occurred without
    being read are included too: another example may read them, and they serve as suggestions for
    misspelt names.
    """
    events = [record.event for record in run.records if isinstance(record, EventRecord)]
    read = {Goal(GoalKind.READ, event["of"]): False for event in events if event["kind"] == EVENTS_READ}
    kinds = dict.fromkeys(event["kind"] for event in events)
    # `world.events` does not return the events of the engine.
    return read | {Goal(GoalKind.READ, kind): True for kind in kinds if kind not in ENGINE_EVENTS}
