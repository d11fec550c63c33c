"""Compute how much extra time a service test gets for its long faults.

The timeouts of `retry`, `eventually` and the test itself allow for faults of up to ten seconds.
A longer fault, such as an outage that outlasts a lease, would exhaust them and fail correct code.
Raising the timeouts for every example would hide slow recoveries, so they are extended only by
the long faults that an example actually has.
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from simharness.simulator.process_formats.consistency import TIMEOUT_FACTOR
from simharness.simulator.scenario.fault_ends import ends
from simharness.simulator.scenario.mutations import PeerPause, ProcessSignal, Restart, Triggered
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_S

MAX_SHORT_NS: Final = 10 * NS_PER_S
MAX_SHUTDOWN_NS: Final = 60 * NS_PER_S
"""The most time that a slow shutdown without a grace period may add, for example to finish a job."""


def long_faults(entries: Sequence[Triggered], scenario: Scenario) -> dict[Triggered, int]:
    """Map each pause or outage that lasts longer than `MAX_SHORT_NS` to its length in nanoseconds."""
    lengths_ns = {entry: _length_ns(entry, entries, scenario) for entry in entries}
    return {entry: length_ns for entry, length_ns in lengths_ns.items() if length_ns > MAX_SHORT_NS}


def _length_ns(fault: Triggered, entries: Sequence[Triggered], scenario: Scenario) -> int:
    """Return how long a pause or outage lasts, or 0 if nothing in `entries` ends it."""
    if isinstance(fault.mutation, PeerPause | Restart):
        return fault.mutation.over_ns()
    # Other outages are ended by a separate mutation, with the same trigger and a longer delay.
    gaps_ns = []
    for other in entries:
        has_same_trigger = replace(other.after, delay_ns=fault.after.delay_ns) == fault.after
        gap_ns = other.after.delay_ns - fault.after.delay_ns
        if has_same_trigger and gap_ns > 0 and ends(other.mutation, fault.mutation, scenario):
            gaps_ns.append(gap_ns)
    return min(gaps_ns, default=0)


def short_shutdown_end_ns(fault: ProcessSignal) -> int:
    """Return the time at which an unfinished shutdown becomes a long fault.

    From then on its actual length counts, rather than its grace period, which may be hours.
    """
    return fault.at_ns + min(fault.grace_ns or MAX_SHORT_NS, MAX_SHORT_NS)


def with_backoff_ns(length_ns: int) -> int:
    """Return the time from the start of a long fault until its clients have retried.

    TCP and most clients back off exponentially, so after an outage they may wait as long again.
    """
    return 2 * length_ns


def timeout_ns(base: Scenario, entries: Sequence[Triggered]) -> int:
    """Return the duration that the scenario `base` needs once the faults `entries` are added."""
    if base.test is None:  # not a service test
        return base.duration_ns
    factor = TIMEOUT_FACTOR if base.test.consistency else 1
    extra_ns = sum(with_backoff_ns(length_ns) for length_ns in long_faults(entries, base).values())
    return base.duration_ns * factor + extra_ns
