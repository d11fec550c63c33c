"""Replaces random stalls by single ones, each at a line, so that those that do not matter can be removed (ruling PG11)."""

from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from simharness.search.shrink.passes import removable
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.scenario.mutations import Mutation, Stall, Triggered
from simharness.simulator.scenario.scenario import Scenario, faults_of

_MAX_LINES: Final = 12
"""So many lines are tried alone, those that stalled last before the failure."""
_EARLY_VISITS: Final = (1, 2, 4, 8)


def count_drawn(scenario: Scenario) -> int:
    """Return the number of faults that draw their stalls."""
    # Outside a service test, a fault that follows an event gets a fixed time before its stalls become single ones.
    after_events = [entry.mutation for entry in scenario.triggered] if scenario.test else []
    return sum(isinstance(fault, Stall) and fault.line is None for fault in (*scenario.mutations, *after_events))


def with_single_stalls(scenario: Scenario, stalled: Sequence[EventRecord]) -> Iterator[Scenario]:
    """Yield the scenario with only one of the stalls of its run, then with each of them as a separate fault.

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


def with_single_stalls_after_events(
    scenario: Scenario, stalled: Sequence[EventRecord], aimed: Sequence[tuple[Triggered, Mutation]]
) -> Iterator[Scenario]:
    """Yield a service test with one stall in place of a fault that follows an event. It follows the same event.

    The first visits of a line are tried first: fewer requests have them too, so the arguments can shrink.
    """
    for entry, source in aimed if scenario.test else ():
        drawn = entry.mutation
        if not (isinstance(drawn, Stall) and isinstance(source, Stall) and drawn.line is None):
            continue
        singles = [single for record in stalled for single, _ in _as_fault(record, [source])]
        latest = [*{single.line: single for single in singles}.values()][::-1][:_MAX_LINES]
        early = [
            replace(entry, mutation=replace(drawn, prob_ppm=None, total_ns=None, line=single.line, nth=nth))
            for nth in _EARLY_VISITS
            for single in latest
        ]
        exact = {
            single: Triggered(
                after=replace(entry.after, delay_ns=entry.after.delay_ns + single.at_ns - source.at_ns),
                mutation=replace(single, at_ns=0, peer=drawn.peer),
            )
            for single in singles
        }
        others = [other for other in scenario.triggered if other != entry]
        for stalls in [[one] for one in (*early, *map(exact.__getitem__, latest))] + [[*exact.values()]]:
            yield replace(scenario, triggered=(*others, *stalls))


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
