"""Finds the faults of a service test that its blocks of `world.faults` do not allow (ruling SV3).

A search injects only allowed faults. But shrinking can move a fault into another block, and a saved fault can outlive an edit of
its block. Blocks are ordinary code, so the scenario alone cannot show this. The events of a run do.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from simharness.search.service_rules.long_faults import long_faults
from simharness.simulator.engine.records import EventRecord, Record
from simharness.simulator.process_formats.interactions import INTERACTION, Site, interaction_of
from simharness.simulator.process_formats.service_test import FAULTS_BEGAN, FAULTS_ENDED, TEST_PEER
from simharness.simulator.scenario.mutations import (
    RECORDER,
    Mutation,
    ProcessExit,
    ProcessSignal,
    Stall,
    Triggered,
    kind_of,
)
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_MS

BLOCK_EVENTS: Final = frozenset((FAULTS_BEGAN, FAULTS_ENDED, INTERACTION))
"""The event kinds that `forbidden_faults` reads."""
STALL_AS_CLIENT_NS: Final = 100 * NS_PER_MS
"""The longest stall of the test function in a block that also hits services."""


def forbidden_faults(scenario: Scenario, records: Iterable[Record], end_ns: int) -> Iterator[Mutation | Triggered]:
    """Yield the faults that occurred in a run although their block does not allow their kind, target or length."""
    if scenario.test is None or scenario.test.max_stall_ns is not None:
        return
    edges: list[EventRecord] = []
    block: Mapping[str, Any] = {"faults": (), "peers": ()}
    visits: defaultdict[str | Site, list[tuple[str | None, Mapping[str, Any]]]] = defaultdict(list)
    for record in records:
        if not isinstance(record, EventRecord):
            continue
        if (visit := interaction_of(record.event)) is not None:
            visits[visit.site].append((record.host_id, block))
        elif record.host_id == TEST_PEER and record.event["kind"] in (FAULTS_BEGAN, FAULTS_ENDED):
            edges.append(record)
            if record.event["kind"] == FAULTS_BEGAN:
                block = record.event
                visits[FAULTS_BEGAN].append((TEST_PEER, block))
    yield from (fault for fault in scenario.mutations if fault.at_ns <= end_ns and not _may_hit_function(fault, edges))
    lengths_ns = long_faults(scenario.triggered, scenario)
    for entry in scenario.triggered:
        after, fault = entry.after, entry.mutation
        if after.nth > len(visits[after.counted]) or fault.is_end(scenario):
            continue
        recorder, block = visits[after.counted][after.nth - 1]
        targets = [recorder if peer == RECORDER else peer for peer in fault.peers_hit()]
        # A network fault has two ends, and the block needs to allow only one.
        is_allowed = _has_allowed_kind(fault, block) and any(peer in block["peers"] for peer in targets)
        if not is_allowed or (entry in lengths_ns and lengths_ns[entry] > block["outage_ns"]):
            yield entry


def _has_allowed_kind(fault: Mutation, block: Mapping[str, Any]) -> bool:
    may_kill = isinstance(fault, ProcessSignal) and fault.grace_ns is not None
    return kind_of(fault) in block["faults"] and (not may_kill or ProcessExit.kind in block["faults"])


def _may_hit_function(fault: Mutation, edges: Sequence[EventRecord]) -> bool:
    """Tell whether a fault at a fixed time is allowed. A search aims those only at the test function."""
    if isinstance(fault, Stall):  # it spans all blocks, and the peer ignores it in those without stalls
        alone = [edge.event["is_alone"] for edge in edges if Stall.kind in edge.event.get("own_faults", ())]
        return not alone or any(alone) or fault.delay_ns <= STALL_AS_CLIENT_NS
    earlier = [edge.event for edge in edges if edge.virtual_time_ns < fault.at_ns]
    return bool(earlier) and kind_of(fault) in earlier[-1].get("own_faults", ())
