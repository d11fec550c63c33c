"""Replaces random stalls by single ones, each at a line, so that those that do not matter can be removed (ruling PG11)."""

from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from simharness.model.mutations import Stall
from simharness.model.records import EventRecord
from simharness.model.scenario import Scenario, faults_of
from simharness.shrink.passes import removable

_MAX_LINES: Final = 12
"""So many lines are tried alone, those that stalled last before the failure."""
_EARLY_VISITS: Final = (1, 2, 4, 8)


def count_drawn(scenario: Scenario) -> int:
    """Return the number of faults that draw their stalls."""
    return sum(isinstance(fault, Stall) and fault.line is None for fault in scenario.mutations)


def with_single_stalls(scenario: Scenario, stalled: Sequence[EventRecord]) -> Iterator[Scenario]:
    """Yield the scenario with only one of the stalls of its run, then with each of them as a fault of its own.

    Without the other stalls a program reaches a line at other times. So one stall is also tried earlier, and as long as it may be.
    """
    injected = faults_of(scenario)
    faults = [fault for first, *_ in removable(scenario) if isinstance(fault := injected[first], Stall)]
    others = [mutation for mutation in scenario.mutations if mutation not in faults]

    def having(*stalls: Stall) -> Scenario:
        return replace(scenario, mutations=tuple(sorted([*others, *stalls], key=attrgetter("at_ns"))))

    singles = [single for record in stalled for single in _as_fault(record, faults)]
    latest: dict[tuple[str, str | None], tuple[Stall, Stall]] = {}
    for single, source in reversed(singles):
        latest.setdefault((single.peer, single.line), (single, source))
    tried = [*latest.values()][:_MAX_LINES]
    yield from (having(single) for single, _ in tried)
    for nth in _EARLY_VISITS:
        yield from (
            having(replace(source, prob_ppm=None, total_ns=None, line=single.line, nth=nth)) for single, source in tried
        )
    if singles:
        yield having(*[single for single, _ in singles])


def _as_fault(record: EventRecord, faults: Sequence[Stall]) -> list[tuple[Stall, Stall]]:
    """Return the fault that repeats exactly one stall, with a fault that can have caused it. Nothing if there is none."""
    at_ns, event = record.virtual_time_ns, record.event
    return [
        (
            Stall(
                at_ns=at_ns,
                peer=fault.peer,
                duration_ns=fault.at_ns + fault.duration_ns - at_ns,
                delay_ns=event["delay_ns"],
                line=event["line"],
                nth=event["nth"],
            ),
            fault,
        )
        for fault in faults
        if fault.peer == record.host_id
        and fault.at_ns <= at_ns < fault.at_ns + fault.duration_ns
        and event["delay_ns"] <= fault.delay_ns
    ][:1]
