"""Shrinker passes that narrow random stalls down to the source lines that matter.

A `Stall` fault delays a program in the middle of its code, to provoke races. A *random* stall
(`line` is None) strikes anywhere with some probability. A *single* stall strikes once, at the nth
visit of one line. These passes turn the `ProgramStalled` records of the failing run into single
stalls, which the shrinker can then remove one by one.

For example, "stall anywhere for up to 1 s" may have caused forty stalls, and shrink to "stall at the
first visit of one line". A fault is active for `duration_ns` from `at_ns`. Its `delay_ns` is the
length of a single stall, or the maximum length of a random one. A triggered fault starts after an
event instead, so its own `at_ns` is 0 and its offset is in `after.delay_ns`.

The candidates are only guesses. The shrinker runs them in order, and keeps the first that is
smaller and still fails.
"""

from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.processes.faults.delays import PROGRAM_STALLED, Stall
from simharness.search.shrink.passes import removable
from simharness.search.shrink.signature import Reproduction
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.scenario.mutations import Mutation
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import Triggered

_MAX_LINES: Final = 12
"""How many lines are tried on their own, working backwards from the failure."""
_EARLY_VISITS: Final = (1, 2, 4, 8)


class _ObservedStall(NamedTuple):
    single: Stall
    """A fault that repeats exactly this stall."""
    source: Stall
    """The fault that can have caused it."""


def with_single_stalls(scenario: Scenario, failure: Reproduction) -> Iterator[Scenario]:
    """Implement `Stall.single_faults`."""
    stalled = [record for record in failure.strikes if record.event["kind"] == PROGRAM_STALLED]
    yield from _with_single_timed_stalls(scenario, stalled)
    yield from _with_single_stalls_after_events(scenario, stalled, failure.aimed)


def _with_single_timed_stalls(scenario: Scenario, stalled: Sequence[EventRecord]) -> Iterator[Scenario]:
    """Replace the timed stalls: first with just one observed stall, and finally with all of them.

    Without the other stalls, the program reaches a line at different times. So each line is also
    tried at its early visits, with the longest delay that the original fault allows.
    """
    injected = faults_of(scenario)
    removable_faults = [injected[index] for index, *_end_indices in removable(scenario)]
    faults = [fault for fault in removable_faults if isinstance(fault, Stall)]
    others = [mutation for mutation in scenario.mutations if mutation not in faults]

    def with_stalls(*stalls: Stall) -> Scenario:
        return replace(scenario, mutations=tuple(sorted([*others, *stalls], key=attrgetter("at_ns"))))

    observed = _match_records(stalled, faults)
    latest_by_line: dict[tuple[str, str | None], _ObservedStall] = {}
    for stall in reversed(observed):
        latest_by_line.setdefault((stall.single.peer, stall.single.line), stall)
    suspects = list(latest_by_line.values())[:_MAX_LINES]

    for stall in suspects:
        yield with_stalls(stall.single)
    for nth in _EARLY_VISITS:
        for stall in suspects:
            yield with_stalls(_pin_to_line(stall.source, stall.single.line, nth))
    if observed:
        yield with_stalls(*[stall.single for stall in observed])


def _with_single_stalls_after_events(
    scenario: Scenario, stalled: Sequence[EventRecord], aimed: Sequence[tuple[Triggered, Mutation]]
) -> Iterator[Scenario]:
    """In a service test, replace a triggered random stall with single stalls after the same event.

    `aimed` pairs each triggered fault with the timed fault that it became in the failing run.
    """
    if not scenario.test:
        return
    for entry, fired in aimed:
        others = [other for other in scenario.triggered if other != entry]
        for replacement in _triggered_replacements(entry, fired, stalled):
            yield replace(scenario, triggered=(*others, *replacement))


def _triggered_replacements(
    entry: Triggered, fired: Mutation, stalled: Sequence[EventRecord]
) -> Iterator[list[Triggered]]:
    """Yield lists of single stalls that could replace `entry`, if it is a random stall."""
    fault = entry.mutation
    if not (isinstance(fault, Stall) and isinstance(fired, Stall) and fault.line is None):
        return
    singles = [stall.single for stall in _match_records(stalled, [fired])]
    latest_by_line = {single.line: single for single in singles}
    suspects = list(reversed(latest_by_line.values()))[:_MAX_LINES]

    # Early visits come first: they need fewer requests, which lets the test's arguments shrink.
    for nth in _EARLY_VISITS:
        for single in suspects:
            yield [replace(entry, mutation=_pin_to_line(fault, single.line, nth))]

    exact_repeats = {}
    for single in singles:
        after = replace(entry.after, delay_ns=entry.after.delay_ns + single.at_ns - fired.at_ns)
        exact_repeats[single] = Triggered(after=after, mutation=replace(single, at_ns=0, peer=fault.peer))
    for single in suspects:
        yield [exact_repeats[single]]
    yield list(exact_repeats.values())


def _pin_to_line(fault: Stall, line: str | None, nth: int) -> Stall:
    return replace(fault, prob_ppm=None, total_ns=None, line=line, nth=nth)


def _match_records(stalled: Sequence[EventRecord], faults: Sequence[Stall]) -> list[_ObservedStall]:
    """Match each recorded stall with the first fault that can have caused it. Skip it if none can."""
    observed = []
    for record in stalled:
        at_ns = record.virtual_time_ns
        event = record.event
        for fault in faults:
            end_ns = fault.at_ns + fault.duration_ns
            if fault.peer == record.host_id and fault.at_ns <= at_ns < end_ns and event["delay_ns"] <= fault.delay_ns:
                single = Stall(
                    at_ns=at_ns,
                    peer=fault.peer,
                    duration_ns=end_ns - at_ns,
                    delay_ns=event["delay_ns"],
                    line=event["line"],
                    nth=event["nth"],
                )
                observed.append(_ObservedStall(single, fault))
                break
    return observed
