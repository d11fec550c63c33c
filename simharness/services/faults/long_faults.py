"""Compute how much extra time a service test gets for its long faults.

The timeouts of `retry`, `eventually` and the test itself allow for faults of up to ten seconds.
A longer fault, such as an outage that outlasts a lease, would exhaust them and fail correct code, and
so would a series of short faults. Raising the timeouts for every example would hide slow recoveries,
so they are extended only by the faults that an example actually has.
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from simharness.processes.outages import MAX_SHORT_NS
from simharness.services.shared.service_table import TIMEOUT_FACTOR, pace_of, table_of
from simharness.simulator.scenario.fault_ends import ends
from simharness.simulator.scenario.faults.custom import CustomFault
from simharness.simulator.scenario.faults.peers import Restart
from simharness.simulator.scenario.mutations import TimedFault
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario.triggers import Triggered
from simharness.support.units import NS_PER_S

MAX_SHUTDOWN_NS: Final = 60 * NS_PER_S
"""The most time that a slow shutdown without a grace period may add, for example to finish a job."""


def fault_lengths_ns(entries: Sequence[Triggered], scenario: Scenario) -> dict[Triggered, int]:
    """Map each entry to how long it lasts. That is 0 for a repair, and for a fault that nothing ends."""
    return {entry: _length_ns(entry, entries[index + 1 :], scenario) for index, entry in enumerate(entries)}


def _length_ns(fault: Triggered, later_entries: Sequence[Triggered], scenario: Scenario) -> int:
    if isinstance(fault.mutation, TimedFault | Restart | CustomFault):
        return fault.mutation.over_ns()
    if fault.mutation.is_end(scenario):
        return 0
    # Other faults are ended by a separate mutation, with the same trigger and a longer delay. Take the
    # one that was added with the fault. A replay knows later ones in advance, but a search does not.
    for other in later_entries:
        has_same_trigger = replace(other.after, delay_ns=fault.after.delay_ns) == fault.after
        gap_ns = other.after.delay_ns - fault.after.delay_ns
        if has_same_trigger and gap_ns > 0 and ends(other.mutation, fault.mutation, scenario):
            return gap_ns
    return 0


def with_backoff_ns(length_ns: int) -> int:
    """Return the time from the start of a long fault until its clients have retried.

    TCP and most clients back off exponentially, so after an outage they may wait as long again.
    """
    return 2 * length_ns


def timeout_ns(base: Scenario, entries: Sequence[Triggered]) -> int:
    """Return the duration that the scenario `base` needs once the faults `entries` are added, and for the pace of its workload."""
    factor = TIMEOUT_FACTOR if table_of(base).consistency else 1
    total_ns = sum(fault_lengths_ns(entries, base).values())
    extra_ns = with_backoff_ns(total_ns) if total_ns > MAX_SHORT_NS else 0
    return base.duration_ns * factor + extra_ns + pace_of(base).length_ns
