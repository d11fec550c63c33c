"""Read from a run of a workload how long the system takes to replace its leader.

A *failover* lasts from the start of the leader's outage until its successor is named. A guessed successor must
also have served a write. Only cuts and pauses count, because the members must notice those by a timeout.
The result only sets the length of later faults.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from operator import attrgetter
from typing import Any

from simharness.processes.shared.service_events import FAULTS_BEGAN, LEADER_NAMED, TEST_PEER
from simharness.search.faults.effects import Effects, LeaderChange
from simharness.search.nemesis.leaders import Leaders
from simharness.services.faults.planned_example import WorkloadOutline
from simharness.simulator.checks.histories.operations import EVENT, INVOKE
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.hosts.external import STATUS_EVENT
from simharness.simulator.scenario.faults.network import Cut, Heal
from simharness.simulator.scenario.faults.peers import PeerPause
from simharness.simulator.scenario.mutations import Mutation
from simharness.support.units import U63_MAX


class Writes:
    """Recognises the acknowledgements of writes among the test peer's events. Pass it each of them, in order.

    A write is a call whose result the workload ignores. If it has no such call, each success counts.
    """

    def __init__(self) -> None:
        self._has_writes = False

    def is_acknowledged_by(self, event: Mapping[str, Any]) -> bool:
        """Tell whether an event reports the success of a write."""
        if event["kind"] != EVENT or event.get("type") != "ok":
            return False
        is_write = "result" not in event
        self._has_writes |= is_write
        return is_write or not self._has_writes


def outline_of_workload(effects: Effects, cluster: Sequence[str]) -> WorkloadOutline | None:
    """Describe the workload of a baseline, if it has one. `effects` must be complete."""
    events = _events_of_test(effects)
    blocks = [record for record in events if record.event["kind"] == FAULTS_BEGAN]
    block = next((record for record in blocks if "workload" in record.event), None)
    if block is None:
        return None
    changes = _leader_changes(effects, cluster)
    slowest_call_ns = max(
        _call_times_ns(record for record in events if record.virtual_time_ns >= block.virtual_time_ns)
    )
    # In a sharded system, a group of one member would never show a failover.
    polls = [record.event for record in events if record.event["kind"] == STATUS_EVENT]
    sizes = Counter(group for group, _ in sorted({(poll["status"].get("group", ""), poll["member"]) for poll in polls}))
    leader = max(reversed(changes), key=lambda change: sizes[change.group]).peer if changes and cluster else None
    return WorkloadOutline(
        work_ns=block.event["workload"],
        slowest_call_ns=slowest_call_ns,
        leader=leader,
        subject=block.event["subject"],
        actions=tuple(block.event["actions"]),
        available_ns=block.event.get("available_ns", 0),
    )


def failovers_ns(effects: Effects, cluster: Sequence[str]) -> Iterator[int]:
    """Yield the length of each failover of a run. `effects` must be complete."""
    writes = Writes()
    writes_ns = [
        record.virtual_time_ns for record in _events_of_test(effects) if writes.is_acknowledged_by(record.event)
    ]
    changes = _leader_changes(effects, cluster)
    for old, new in pairwise(sorted(changes, key=attrgetter("group"))):
        starts_ns = [
            start_ns for start_ns, end_ns in _outages_of(old.peer, effects.mutations) if start_ns < new.at_ns < end_ns
        ]
        served_ns = next((at_ns for at_ns in writes_ns if at_ns >= new.at_ns), None) if new.is_guess else new.at_ns
        if old.group == new.group and starts_ns and served_ns is not None:
            yield served_ns - min(starts_ns)


def _events_of_test(effects: Effects) -> list[EventRecord]:
    return [record for record in effects.events if isinstance(record, EventRecord) and record.host_id == TEST_PEER]


def _call_times_ns(events: Iterable[EventRecord]) -> Iterator[int]:
    """Yield 0, and how long each successful operation has taken."""
    yield 0
    starts_ns = {}
    for record in events:
        event = record.event
        if event["kind"] == EVENT and event.get("type") == INVOKE:
            starts_ns[str(event.get("id"))] = record.virtual_time_ns
        elif event["kind"] == EVENT and event.get("type") == "ok":
            yield record.virtual_time_ns - starts_ns.get(str(event.get("id")), record.virtual_time_ns)


def _leader_changes(effects: Effects, cluster: Sequence[str]) -> list[LeaderChange]:
    """Return the leaders that the test has named, or else guess them."""
    changes: list[LeaderChange] = []
    leaders = Leaders(changes)
    for record in _events_of_test(effects):
        if record.event["kind"] == LEADER_NAMED:
            leaders.name(record.event["leader"], record.virtual_time_ns, record.event.get("group", ""))
    if not changes:
        for delivery in effects.deliveries:
            if delivery.source in cluster and delivery.target in cluster:
                leaders.guess(delivery.source, delivery.target, delivery.sent_at_ns, delivery.at_ns)
    return changes


def _outages_of(peer: str, mutations: Sequence[Mutation]) -> Iterator[tuple[int, int]]:
    """Yield the start and the end of each pause of a peer, and of each cut that separates it from others."""
    heals_ns = [mutation.at_ns for mutation in mutations if isinstance(mutation, Heal)]
    for fault in mutations:
        if isinstance(fault, PeerPause) and fault.peer == peer:
            yield fault.at_ns, fault.over_ns()
        elif isinstance(fault, Cut) and peer in fault.peers_a:
            yield fault.at_ns, min([at_ns for at_ns in heals_ns if at_ns > fault.at_ns], default=U63_MAX)
