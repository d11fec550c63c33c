"""Keep event-triggered faults out of the quiet phase, the fault-free end of a run.

Take the fault "pause the peer that records the third `Elected` event, for 2 s". Once the user has
changed the code, that event may occur later or at another peer. The saved scenario would then pause
a peer while the system is expected to recover, and fail correct code.

`Simulation.heal_all` prevents this by planning for every peer that could record the event, and by
giving each trigger a deadline (`until_ns`) after which its event is ignored. If the quiet phase
begins at 10 s, the deadline of this pause is at most 8 s.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import msgspec

from simharness.simulator.engine.records import EventRecord, Record
from simharness.simulator.scenario.fault_ends import ends
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import Triggered, resolve_targets


@dataclass(frozen=True, kw_only=True)
class TriggeredFaults:
    """A read-only view of a run's triggered mutations, both faults and repairs."""

    triggered: tuple[Triggered, ...]
    """The event of each mutation must already be in `records`, though its delay may not be over."""
    records: Sequence[Record]
    base: Scenario
    exposed: tuple[str, ...]
    """The peers that faults may hit."""

    def due_times(self) -> dict[Triggered, int]:
        """Return when each triggered mutation fires."""
        event_times: dict[tuple[str, tuple[str, ...] | None], list[int]] = {}
        due_times = {}
        for entry in self.triggered:
            after = entry.after
            key = (after.event, after.peers)
            if key not in event_times:
                event_times[key] = self._event_times(after.event, after.peers)
            due_times[entry] = event_times[key][after.nth - 1] + after.delay_ns
        return due_times

    def _event_times(self, kind: str, peers: tuple[str, ...] | None) -> list[int]:
        return [
            record.virtual_time_ns
            for record in self.records
            if type(record) is EventRecord
            and record.event["kind"] == kind
            and record.kind_tag != "engine"
            and (peers is None or record.host_id in peers)
        ]

    def max_duration_ns(self, entry: Triggered) -> int:
        """Return the longest time that a mutation takes to expire, whichever peer triggers it."""
        return max([fault.over_ns() for fault in self._possible_faults(entry)], default=0)

    def missing_repairs(self, at_ns: int) -> Iterator[Mutation]:
        """Yield repairs for the triggered faults that have none, whichever peer triggers them."""
        repairs = [entry.mutation for entry in self.triggered if entry.mutation.is_end(self.base)]
        for entry in self.triggered:
            if entry.mutation in repairs or any(ends(repair, entry.mutation, self.base) for repair in repairs):
                continue
            for fault in self._possible_faults(entry):
                yield from fault.end(at_ns, self.base)

    def with_deadlines(self, *, repaired_ns: int, quiet_from_ns: int) -> tuple[Triggered, ...]:
        """Return copies whose `until_ns` ensures that each fires before the repairs and expires before the quiet phase."""
        # Mutations with the same trigger share the earliest deadline, so that all or none fire.
        deadlines: dict[tuple[str, int], int] = {}
        for entry in self.triggered:
            last_start_ns = min(repaired_ns - 1, quiet_from_ns - self.max_duration_ns(entry))
            last_event_ns = max(0, last_start_ns - entry.after.delay_ns)
            trigger = (entry.after.event, entry.after.nth)
            deadlines[trigger] = min(last_event_ns, deadlines.get(trigger, last_event_ns))
        limited = []
        for entry in self.triggered:
            after = msgspec.structs.replace(entry.after, until_ns=deadlines[entry.after.event, entry.after.nth])
            limited.append(msgspec.structs.replace(entry, after=after))
        return tuple(limited)

    def _possible_faults(self, entry: Triggered) -> list[Mutation]:
        """Resolve a triggered mutation at time 0, once for each peer that might record its event."""
        kinds = {peer.id: peer.kind for peer in self.base.peers}
        return [fault for peer in self.exposed for fault in resolve_targets(entry.mutation, 0, peer, kinds)]
