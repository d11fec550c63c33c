"""Find the faults in a run of a service test that the test does not allow.

A service test allows faults inside `with world.faults(...)` blocks, each of which names fault kinds
and target services. A search injects only allowed faults. However, shrinking can move a fault into
another block, and a known failure can outlive an edit of its block. Such a fault could fail
correct code, so both call `forbidden_faults`.

Blocks are ordinary Python code, so the scenario does not describe them. We read them from the
`FAULTS_BEGAN` events of the run, which have these fields:

- `faults` and `peers`: the allowed fault kinds, and the service peers that they may hit;
- `outage_ns`: the longest allowed pause or outage;
- `max_corrupted`: how many peers may be corrupted, if not a minority of one service;
- `own_faults`: the kinds that may hit the test function itself;
- `is_alone`: whether the test function is the only target.

A *triggered* fault waits for an event, such as the third request of some type, and is checked
against the block that began last before that event. A *timed* fault is checked against the block
that is open at its time, except for stalls. Faults whose event or time never came are not reported.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from simharness.processes.faults.delays import Stall
from simharness.processes.shared.interactions import interaction_of
from simharness.processes.shared.service_events import FAULTS_BEGAN, FAULTS_ENDED, TEST_PEER
from simharness.search.nemesis.minority import Minority
from simharness.services.faults.long_faults import fault_lengths_ns
from simharness.services.shared.operator_faults import OperatorAction
from simharness.services.shared.service_table import table_of
from simharness.simulator.engine.records import EventRecord, Record
from simharness.simulator.scenario.faults.disks import DiskCorruption
from simharness.simulator.scenario.faults.peers import ProcessExit, ProcessSignal
from simharness.simulator.scenario.mutations import Mutation, TimedFault, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import RECORDER, Site, Triggered
from simharness.support.units import NS_PER_MS

STALL_AS_CLIENT_NS: Final = 100 * NS_PER_MS
"""The longest stall of the test function in a block that also hits services."""


class _Trigger(NamedTuple):
    """One occurrence of an event that can trigger a fault."""

    recorder: str | None
    """The peer that recorded the event."""
    block: Mapping[str, Any]
    """The `FAULTS_BEGAN` event of the latest block at that time."""


class _BlockHistory(NamedTuple):
    boundaries: list[EventRecord]
    """The beginnings and ends of the blocks, in order."""
    triggers: dict[str | Site, list[_Trigger]]
    """The occurrences of `FAULTS_BEGAN`, and the interactions at each site (a type of request or reply)."""


def forbidden_faults(scenario: Scenario, records: Iterable[Record], end_ns: int) -> Iterator[Mutation | Triggered]:
    """Yield the faults that occurred although their block does not allow their kind, target, length or number."""
    if scenario.test is None or table_of(scenario).max_stall_ns is not None:
        return  # properties and tests under `--simulate` do not declare blocks
    history = _read_block_history(records)
    for fault in scenario.mutations:
        if fault.at_ns <= end_ns and not _is_timed_fault_allowed(fault, history.boundaries):
            yield fault

    lengths_ns = fault_lengths_ns(scenario.triggered, scenario)
    corrupted = Minority(table_of(scenario).service_by_peer())
    for entry in scenario.triggered:
        triggers = history.triggers.get(entry.after.counted, [])
        has_fired = entry.after.nth <= len(triggers)
        if not has_fired or entry.mutation.is_end(scenario):
            continue
        trigger = triggers[entry.after.nth - 1]
        is_allowed = _has_allowed_kind(entry.mutation, trigger.block) and _has_allowed_target(entry.mutation, trigger)
        if isinstance(entry.mutation, DiskCorruption):
            corrupted.limit = trigger.block.get("max_corrupted")
            is_allowed &= corrupted.redirect(entry.mutation.peer) == entry.mutation.peer
        # A delay that begins at the last moment of a fault does not count towards the limit.
        length_ns = entry.mutation.duration_ns if isinstance(entry.mutation, TimedFault) else lengths_ns[entry]
        if not is_allowed or length_ns > trigger.block["outage_ns"]:
            yield entry


def _read_block_history(records: Iterable[Record]) -> _BlockHistory:
    boundaries = []
    triggers: defaultdict[str | Site, list[_Trigger]] = defaultdict(list)
    block: Mapping[str, Any] = {"faults": (), "peers": ()}  # nothing is allowed before the first block
    for record in records:
        if not isinstance(record, EventRecord):
            continue
        interaction = interaction_of(record.event)
        if interaction is not None:
            triggers[interaction.site].append(_Trigger(record.host_id, block))
        elif record.host_id == TEST_PEER and record.event["kind"] in (FAULTS_BEGAN, FAULTS_ENDED):
            boundaries.append(record)
            if record.event["kind"] == FAULTS_BEGAN:
                block = record.event
                triggers[FAULTS_BEGAN].append(_Trigger(TEST_PEER, block))
    return _BlockHistory(boundaries, triggers)


def _has_allowed_target(fault: Mutation, trigger: _Trigger) -> bool:
    targets = [trigger.recorder if peer == RECORDER else peer for peer in fault.peers_hit()]
    # A network fault hits both ends of a link, and the block needs to allow only one of them.
    return any(peer in trigger.block["peers"] for peer in targets)


def _has_allowed_kind(fault: Mutation, block: Mapping[str, Any]) -> bool:
    # A signal with a grace period kills the process when that period expires.
    may_kill = isinstance(fault, ProcessSignal) and fault.grace_ns is not None
    if isinstance(fault, OperatorAction) and (
        fault.name not in block.get("actions", ()) or fault.peer not in block["members"]
    ):
        return False
    return kind_of(fault) in block["faults"] and (not may_kill or ProcessExit.kind in block["faults"])


def _is_timed_fault_allowed(fault: Mutation, boundaries: Sequence[EventRecord]) -> bool:
    """Check a fault with a fixed time. A search aims such faults only at the test function itself."""
    if isinstance(fault, Stall):
        # One stall fault spans all blocks, and has no effect in blocks that do not allow stalls.
        blocks = [record.event for record in boundaries if Stall.kind in record.event.get("own_faults", ())]
        if not blocks or any(block["is_alone"] for block in blocks):
            return True
        return fault.delay_ns <= STALL_AS_CLIENT_NS
    earlier = [record.event for record in boundaries if record.virtual_time_ns < fault.at_ns]
    if not earlier:
        return False
    # Between blocks, the latest boundary is a `FAULTS_ENDED` event, which allows nothing.
    return kind_of(fault) in earlier[-1].get("own_faults", ())
