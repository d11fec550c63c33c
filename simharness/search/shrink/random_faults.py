"""Shrinker passes that narrow random faults down to the source lines that matter.

A *random* fault, such as a stall, strikes anywhere with some probability, and a failure usually needs only
one of its strikes. These passes turn the strikes that the failing run has recorded into *single* faults,
which the shrinker can then remove one by one. See `StrikingFault`.

For example, "stall anywhere for up to 1 s" may have caused forty stalls, and shrink to "stall at the
first visit of one line". A triggered fault starts after an event, so its own `at_ns` is 0 and its offset
is in `after.delay_ns`.

The candidates are only guesses. The shrinker runs them in order, and keeps the first that is
smaller and still fails.
"""

from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.search.shrink.passes import removable
from simharness.search.shrink.signature import Reproduction
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.scenario.mutations import Mutation, StrikingFault
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import Triggered

_MAX_LINES: Final = 12
"""How many lines are tried on their own, working backwards from the failure."""
_EARLY_VISITS: Final = (1, 2, 4, 8)


class _Strike(NamedTuple):
    single: StrikingFault
    """A fault that repeats exactly this strike."""
    source: StrikingFault
    """The fault that can have caused it."""


def with_single_faults(scenario: Scenario, failure: Reproduction) -> Iterator[Scenario]:
    """Yield scenarios in which single faults replace the random ones."""
    yield from _with_single_timed_faults(scenario, failure.strikes)
    yield from _with_single_faults_after_events(scenario, failure.strikes, failure.aimed)


def _with_single_timed_faults(scenario: Scenario, strikes: Sequence[EventRecord]) -> Iterator[Scenario]:
    """Replace the timed faults: first with just one observed strike, and finally with all of them.

    Without the other strikes, the program reaches a line at different times. So each line is also
    tried at its early visits, as hard as the original fault allows.
    """
    injected = faults_of(scenario)
    removable_faults = [injected[index] for index, *_end_indices in removable(scenario)]
    faults = [fault for fault in removable_faults if isinstance(fault, StrikingFault)]
    others = [mutation for mutation in scenario.mutations if mutation not in faults]

    def with_singles(*singles: StrikingFault) -> Scenario:
        return replace(scenario, mutations=tuple(sorted([*others, *singles], key=attrgetter("at_ns"))))

    observed = _match_records(strikes, faults)
    latest_by_line: dict[tuple[str, str | None], _Strike] = {}
    for strike in reversed(observed):
        latest_by_line.setdefault((strike.single.peer, strike.single.line), strike)
    suspects = list(latest_by_line.values())[:_MAX_LINES]

    for strike in suspects:
        yield with_singles(strike.single)
    for nth in _EARLY_VISITS:
        for strike in suspects:
            yield with_singles(strike.source.at_line(strike.single.line, nth))
    if observed:
        yield with_singles(*[strike.single for strike in observed])


def _with_single_faults_after_events(
    scenario: Scenario, strikes: Sequence[EventRecord], aimed: Sequence[tuple[Triggered, Mutation]]
) -> Iterator[Scenario]:
    """In a service test, replace a triggered random fault with single faults after the same event.

    `aimed` pairs each triggered fault with the timed fault that it became in the failing run.
    """
    if not scenario.test:
        return
    for entry, fired in aimed:
        others = [other for other in scenario.triggered if other != entry]
        for replacement in _triggered_replacements(entry, fired, strikes):
            yield replace(scenario, triggered=(*others, *replacement))


def _triggered_replacements(
    entry: Triggered, fired: Mutation, strikes: Sequence[EventRecord]
) -> Iterator[list[Triggered]]:
    """Yield lists of single faults that could replace `entry`, if it is a random fault."""
    fault = entry.mutation
    if not (isinstance(fault, StrikingFault) and isinstance(fired, StrikingFault) and fault.is_random):
        return
    singles = [strike.single for strike in _match_records(strikes, [fired])]
    latest_by_line = {single.line: single for single in singles}
    suspects = list(reversed(latest_by_line.values()))[:_MAX_LINES]

    # Early visits come first: they need fewer requests, which lets the test's arguments shrink.
    for nth in _EARLY_VISITS:
        for single in suspects:
            yield [replace(entry, mutation=fault.at_line(single.line, nth))]

    exact_repeats = {}
    for single in singles:
        after = replace(entry.after, delay_ns=entry.after.delay_ns + single.at_ns - fired.at_ns)
        exact_repeats[single] = Triggered(after=after, mutation=replace(single, at_ns=0, peer=fault.peer))
    for single in suspects:
        yield [exact_repeats[single]]
    yield list(exact_repeats.values())


def _match_records(strikes: Sequence[EventRecord], faults: Sequence[StrikingFault]) -> list[_Strike]:
    """Match each recorded strike with the first fault that can have caused it. Skip it if none can."""
    observed = []
    for record in strikes:
        for fault in faults:
            if fault.peer == record.host_id and (single := fault.repeating(record.event, record.virtual_time_ns)):
                observed.append(_Strike(single, fault))
                break
    return observed
