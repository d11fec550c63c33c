"""Ranks the requests of a failed run by the tables, keys and paths that they touch.

Three kinds of requests are suspects: the last one of the peer that failed, those that fail, and those that race. Other requests
are relevant if they touch what a suspect touches.
"""

from collections.abc import Collection, Iterator, Sequence
from enum import IntEnum, auto
from typing import Final, NamedTuple

from simharness.report.story.requests import Group
from simharness.simulator.process_formats.interactions import RequestEffect

_MAX_RIVALS: Final = 8
"""A request is compared with so many earlier ones that are still running. All pairs could take quadratic time."""


class Relevance(IntEnum):
    """Why a row is listed. If not all rows fit, those of a lower value come first."""

    LAST = auto()
    """The last request of the peer that failed. It probably returned the wrong value."""
    WRITES_LAST = auto()
    """It writes what that request touches."""
    RACES = auto()
    """Two overlap in time on different connections, and one writes what the other touches."""
    FAILS = auto()
    WARNING = auto()
    """Not a request, but a warning, an error or an event of a program."""
    LAST_POLL = auto()
    """It shows what a client waits for, and until when."""
    WRITES_SUSPECT = auto()
    READS_SUSPECT = auto()
    WRITES = auto()
    READS = auto()
    POLLS = auto()


class Ranked(NamedTuple):
    """One transaction or request, or two that race."""

    relevance: Relevance
    groups: Sequence[Group]
    contested: Sequence[str] = ()
    """The contested resource. A longer path means a closer race: they share a row, and not only its table."""


def rank_requests(groups: Sequence[Group], failed_peers: Collection[str | None]) -> Iterator[Ranked]:
    """Yield each group with its relevance, and each pair that races. `groups` are in the order of their start."""
    own = [group for group in groups if group.requests[0].client in failed_peers]
    last = max(own, key=lambda group: group.times[-1], default=None)
    polls = sorted((group for group in groups if group.is_polling), key=lambda group: group.times[-1])
    last_polls = {group.requests[0].client: group for group in polls}
    races = list(_races(groups))
    read_last = set(last.touches if last else ())
    suspect = {
        *read_last,
        *(name for race in races for name in race.contested),
        *(name for group in groups for request in group.requests if request.has_failed for name in request.touches),
    }
    yield from (race._replace(groups=[_only(suspect, group) for group in race.groups]) for race in races)
    for group in groups:
        reasons = {
            Relevance.LAST: group is last,
            Relevance.WRITES_LAST: not read_last.isdisjoint(group.writes),
            Relevance.FAILS: any(request.has_failed for request in group.requests),
            Relevance.LAST_POLL: group is last_polls.get(group.requests[0].client),
            Relevance.WRITES_SUSPECT: not suspect.isdisjoint(group.writes),
            Relevance.READS_SUSPECT: not suspect.isdisjoint(group.touches) and not group.is_polling,
            Relevance.WRITES: any(request.effect.can_write for request in group.requests),
            Relevance.READS: not group.is_polling,
        }
        relevance = next((relevance for relevance, holds in reasons.items() if holds), Relevance.POLLS)
        yield Ranked(relevance, [_only(suspect, group)])


def _races(groups: Sequence[Group]) -> Iterator[Ranked]:
    """Yield the pairs that race. Polls and single reads do not count: they overlap with many writes, and do no harm by that."""
    running: list[Group] = []
    for group in groups:
        if not group.is_polling and not group.is_one_read:
            first = group.requests[0]
            running = [other for other in running if other.end_ns is None or first.sent_at_ns < other.end_ns]
            for other in running[-_MAX_RIVALS:]:
                if other.requests[0].connection != first.connection and (contested := _contested(other, group)):
                    yield Ranked(Relevance.RACES, (other, group), contested)
            running.append(group)


def _contested(one: Group, other: Group) -> list[str]:
    """Return what one of two groups writes and the other touches."""
    return sorted((set(one.writes) & set(other.touches)) | (set(other.writes) & set(one.touches)))


def _only(suspect: set[str], group: Group) -> Group:
    """Return a transaction without its reads of other tables, such as those of a permission check."""
    if suspect.isdisjoint(group.touches):
        return group
    kept = [
        request
        for request in group.requests
        if request.effect is not RequestEffect.READ
        or request.has_failed
        or not request.touches
        or suspect & set(request.touches)
    ]
    return group._replace(requests=kept)
