"""The time that a long fault adds to the limits of a service test (ruling SV19).

The limits of `retry`, `eventually` and the test allow for faults of ten seconds. A fault that outlasts a lease would use them
up, and fail correct code. Higher limits would hide slow recoveries in all examples. So the limits stay, and only the time of
a long fault does not count. That includes its backoff: TCP and most clients double their pauses, so their next attempt may
come as long after an outage as the outage has lasted.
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
"""A slow shutdown is a long fault too, since it may finish a job. Without a grace period it adds at most this time."""


def long_faults(entries: Sequence[Triggered], scenario: Scenario) -> dict[Triggered, int]:
    """Return the pauses and outages that last longer than `MAX_SHORT_NS`, each with its length in nanoseconds."""

    def length_ns(entry: Triggered) -> int:
        if isinstance(entry.mutation, PeerPause | Restart):
            return entry.mutation.over_ns()
        delays_ns = [
            other.after.delay_ns - entry.after.delay_ns
            for other in entries
            if replace(other.after, delay_ns=entry.after.delay_ns) == entry.after
            and ends(other.mutation, entry.mutation, scenario)
        ]
        return min([delay_ns for delay_ns in delays_ns if delay_ns > 0], default=0)

    return {entry: lasts_ns for entry in entries if (lasts_ns := length_ns(entry)) > MAX_SHORT_NS}


def short_shutdown_end_ns(fault: ProcessSignal) -> int:
    """Return until when a shutdown is a short fault. After that its actual length counts, since a grace period may be hours."""
    return fault.at_ns + min(fault.grace_ns or MAX_SHORT_NS, MAX_SHORT_NS)


def with_backoff_ns(length_ns: int) -> int:
    """Return the time from the start of a long fault until its clients have tried again."""
    return 2 * length_ns


def timeout_ns(base: Scenario, entries: Sequence[Triggered]) -> int:
    """Return the duration that a scenario without faults needs once it has these. Only that of a service test grows."""
    lengths_ns = long_faults(entries, base).values() if base.test else ()
    factor = TIMEOUT_FACTOR if base.test and base.test.consistency else 1
    return base.duration_ns * factor + sum(map(with_backoff_ns, lengths_ns))
