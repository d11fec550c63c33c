"""Ranks the requests of a failed run by the tables, keys and paths that they touch.

We call these resources. A resource is suspect if the failed peer's last request touches it, if a failed
request touches it, or if two requests race on it. Other requests are relevant if they touch a suspect
resource. The unit of ranking is a `Group`: a transaction or a standalone request, with its repetitions.
`request_rows.py` uses the ranking to decide which requests a report lists.
"""

from collections.abc import Collection, Iterator, Sequence
from enum import IntEnum, auto
from typing import Final, NamedTuple

from simharness.processes.report.requests import Group
from simharness.processes.shared.interactions import RequestEffect

_MAX_RIVALS: Final = 8
"""Compare each group with at most this many concurrent groups, to avoid quadratic time."""


class Relevance(IntEnum):
    """Why a row is listed, from the most to the least relevant."""

    LAST = auto()
    """The last request of the peer that failed. It probably returned the wrong value."""
    WRITES_LAST = auto()
    """A write to a resource that the `LAST` request touches."""
    RACES = auto()
    """Two groups overlap in time on different connections, and one writes what the other touches."""
    FAILS = auto()
    WARNING = auto()
    """Not a request, but a warning, an error or an event of a program."""
    LAST_POLL = auto()
    """A client's last poll, which shows what the client was waiting for."""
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
    """The resources of a race. More of them mean a closer race, such as on a row as well as its table."""


def rank_requests(groups: Sequence[Group], failed_peers: Collection[str | None]) -> Iterator[Ranked]:
    """Yield each group with its relevance, and each pair that races. `groups` are in the order of their start."""
    failed_peer_groups = [group for group in groups if group.requests[0].client in failed_peers]
    last_group = max(failed_peer_groups, key=lambda group: group.times[-1], default=None)
    last_resources = set(last_group.touches if last_group else ())
    polls = sorted((group for group in groups if group.is_polling), key=lambda group: group.times[-1])
    last_polls = {group.requests[0].client: group for group in polls}
    races = list(_find_races(groups))
    suspects = last_resources | _contested_or_failed(races, groups)

    for race in races:
        yield race._replace(groups=[_without_unrelated_reads(group, suspects) for group in race.groups])
    for group in groups:
        reasons = {
            Relevance.LAST: group is last_group,
            Relevance.WRITES_LAST: not last_resources.isdisjoint(group.writes),
            Relevance.FAILS: group.has_failed,
            Relevance.LAST_POLL: group is last_polls.get(group.requests[0].client),
            Relevance.WRITES_SUSPECT: not suspects.isdisjoint(group.writes),
            Relevance.READS_SUSPECT: not suspects.isdisjoint(group.touches) and not group.is_polling,
            Relevance.WRITES: group.can_write,
            Relevance.READS: not group.is_polling,
            Relevance.POLLS: group.is_polling,
        }
        best_reason = min(reason for reason, applies in reasons.items() if applies)
        yield Ranked(best_reason, [_without_unrelated_reads(group, suspects)])


def _contested_or_failed(races: Sequence[Ranked], groups: Sequence[Group]) -> set[str]:
    """Return the resources of all races and of all failed requests."""
    resources = {name for race in races for name in race.contested}
    for group in groups:
        for request in group.requests:
            if request.has_failed:
                resources.update(request.touches)
    return resources


def _find_races(groups: Sequence[Group]) -> Iterator[Ranked]:
    running: list[Group] = []
    for group in groups:
        if group.is_polling or group.is_one_read:
            continue  # these overlap harmlessly with many writes
        first = group.requests[0]
        running = [earlier for earlier in running if earlier.end_ns is None or first.sent_at_ns < earlier.end_ns]
        for earlier in running[-_MAX_RIVALS:]:
            if earlier.requests[0].connection == first.connection:
                continue
            if contested := _contested(earlier, group):
                yield Ranked(Relevance.RACES, (earlier, group), contested)
        running.append(group)


def _contested(earlier: Group, later: Group) -> list[str]:
    """Return the resources that both groups touch and that at least one of them writes."""
    shared = set(earlier.touches) & set(later.touches)
    return sorted(shared & {*earlier.writes, *later.writes})


def _without_unrelated_reads(group: Group, suspects: set[str]) -> Group:
    """If a transaction touches a suspect, drop its reads of other resources, such as a permission check."""
    if suspects.isdisjoint(group.touches):
        return group
    kept = []
    for request in group.requests:
        is_successful_read = request.effect is RequestEffect.READ and not request.has_failed
        is_unrelated = bool(request.touches) and suspects.isdisjoint(request.touches)
        if not (is_successful_read and is_unrelated):
            kept.append(request)
    return group._replace(requests=kept)
