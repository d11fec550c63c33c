"""Lists what led to a failure, or may have prevented what never happened."""

from collections.abc import Iterator, Sequence
from heapq import nsmallest
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from simharness.model.checks import Event
from simharness.view.influences import Influence
from simharness.view.run_story import Failure, RunView, content_of, describe_event, ends_of, faults_of, tag_of
from simharness.view.sampled_states import SampledStates
from simharness.view.time_axis import seconds
from simharness.view.window import Timeline

if TYPE_CHECKING:
    from simharness.model.call_trace import Message

LISTED: Final = 20
"""How many of the influences the page lists, and highlights at first."""
_MAX_FAULTS: Final = 8
_MAX_LOST: Final = 3
_MAX_BESIDE: Final = 5
_MAX_SEARCHED: Final = 2_000
_SHORT: Final = 2
"""Texts of so few characters are hardly names."""


class Moment(NamedTuple):
    """One row of the list. Of the same time, faults are first, then messages, then events."""

    at_ns: int
    order: int
    where: str
    says: str
    style: str = ""


def failure_history(timeline: Timeline, samples: SampledStates, failure: Failure) -> Sequence[Moment]:
    """Return the rows in the order of time.

    These are the evidence, the most important events and messages that can have influenced it, and restarts. Then come the faults,
    and the lost messages of the peers concerned, that are nearest in time. They may be later: if something never happened, they may
    have prevented it.
    """
    story = timeline.story
    failed_ns = story.end_ns if failure.at_ns is None else failure.at_ns
    cited = [line for line in failure.first_evidence if line.number >= 0]
    found = {
        *(_row(timeline, each) for each in timeline.influences[:LISTED] if each.shown not in cited),
        *(Moment(line.at_ns, 0, line.host or "network", describe_event(line), "broken") for line in cited),
        *_beside(timeline, cited),
        *_lost(timeline, failure, failed_ns),
        *_faults(story, failed_ns),
    }
    found |= {Moment(at_ns, -2, peer, says, "fault") for at_ns, peer, says in samples.restarts() if at_ns <= failed_ns}
    return sorted(found)


def _row(timeline: Timeline, influence: Influence) -> Moment:
    went_back = f" ({', '.join(influence.went_back)})" if influence.went_back else ""
    if isinstance(influence.shown, Event):
        order, where, says = 0, influence.shown.host or "network", f"{describe_event(influence.shown)}{went_back}"
    else:
        order, where = -1, " to ".join(ends_of(influence.shown))
        says = f"{tag_of(influence.shown)} arrived{went_back}: {content_of(influence.shown, timeline.members)}"
    return Moment(influence.at_ns, order, where, says)


def _beside(timeline: Timeline, cited: Sequence[Event]) -> Iterator[Moment]:
    """Yield what else happened at that time to the orders, keys or jobs that the evidence names.

    It did not lead to the evidence. But if something never happened, that may be why.
    """
    hosts = {*timeline.members, *(line.host for line in cited)}
    texts = {value for line in cited for value in line.event.values() if isinstance(value, str) and value not in hosts}
    names = [text for text in sorted(texts) if len(text) > _SHORT and any(map(str.isdigit, text))]
    if not names:
        return
    end_ns = max(line.at_ns for line in cited)
    records: list[Event | Message] = [*timeline.events, *(one for one in timeline.messages if not one.lost)]
    others = [Influence(one) for one in records if not timeline.led_to_failure(one)]
    near = nsmallest(_MAX_SEARCHED, others, key=lambda each: _distance_ns(each.at_ns, end_ns, end_ns))
    rows = (_row(timeline, each) for each in near)
    yield from islice((row for row in rows if any(name in row.says for name in names)), _MAX_BESIDE)


def _lost(timeline: Timeline, failure: Failure, failed_ns: int) -> Iterator[Moment]:
    peers = {line.host for line in failure.first_evidence if line.host is not None}
    lost = [one for one in timeline.messages if one.lost and (not peers or peers & {one.source, one.target})]
    for one in nsmallest(_MAX_LOST, lost, key=lambda one: _distance_ns(failed_ns, one.sent_at_ns, one.ended_at_ns)):
        says = f"{tag_of(one)} lost, {one.lost.replace('_', ' ')}: {content_of(one, timeline.members)}"
        yield Moment(one.ended_at_ns, -1, " to ".join(ends_of(one)), says)


def _faults(story: RunView, failed_ns: int) -> Iterator[Moment]:
    faults = faults_of(story.trace, story.end_ns)
    for fault in nsmallest(_MAX_FAULTS, faults, key=lambda one: _distance_ns(failed_ns, one.start_ns, one.end_ns)):
        says = f"{fault.label}, until {seconds(fault.end_ns)}"
        yield Moment(fault.start_ns, -2, fault.peer or "network", says, "fault")


def _distance_ns(at_ns: int, start_ns: int, end_ns: int) -> int:
    """Return the time between a moment and a time span; 0 if the span contains it."""
    return max(start_ns - at_ns, at_ns - end_ns, 0)
