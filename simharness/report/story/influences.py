"""Ranks the messages and events that can have led to a failure, so that reports list the best few.

A record is a message or an event. The evidence is the events that the failed check cites, and an
influence is a record that happened before the evidence in Lamport's sense.

A run can have thousands of influences, and we know nothing about its protocol. So the heuristics
look for unusual records in their printed text. For example, `Ping term=8` and `Ping term=9` have the
same words and fall into one group. A later `Ping term=7` between the same hosts starts a new group,
because its number fell. The ranking affects only what a report shows, never a verdict.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from simharness.report.story.event_meaning import Role, meaning_of
from simharness.report.story.fault_spans import faults_of
from simharness.report.story.record_text import content_of, describe_event, ends_of, request_count, tag_of
from simharness.report.story.run_report import MESSAGE_EVENTS, RunReport, calls_before
from simharness.simulator.engine.call_trace import Message
from simharness.simulator.scenario.checks import Event

_WORD: Final = re.compile(r"\b[A-Za-z_]+\b")
_NUMBER: Final = re.compile(r"(\w+)=(-?\d+)\b")
_AMOUNT: Final = re.compile(r"(^|_)(bytes|size|len|length|ticks|ms)$|_count$")
"""The names of sizes and durations. Unlike a term or a sequence number, they rise and fall all the time."""
_MAX_DECREASES: Final = 4
"""How many records are moved up because one of their numbers decreased."""
_RARE_PERCENT: Final = 5
"""A kind of event is rare if it has at most this share of the records that can have influenced the failure."""
_MAX_RARE: Final = 10
_MAX_RARE_OF_A_KIND: Final = 4


class Influence(NamedTuple):
    """A record that can have influenced the failure."""

    record: Event | Message
    decreases: Sequence[str] = ()
    """Notes such as `term fell from 9 to 8`, relative to the previous similar record of the same hosts."""

    @property
    def at_ns(self) -> int:
        """The time of an event, or of the arrival of a message."""
        return self.record.at_ns if isinstance(self.record, Event) else self.record.ended_at_ns


def rank_influences(run: RunReport, messages: Sequence[Message], events: Sequence[Event]) -> list[Influence]:
    """Return the records in the causal past of the first failure, the most important first.

    The evidence comes first, then significant messages, the message on whose arrival the last evidence
    was recorded, rare events, and a few records with a decreasing number. Ties keep the order of `_interleave_latest_first`.
    """
    members = [peer.id for peer in run.trace.scenario.peers]
    influences = _interleave_latest_first(_group_similar(_causal_past(run, messages, events), members))
    cited = [] if run.first_failure is None else run.first_failure.first_evidence
    decreasing = [influence for influence in influences if influence.decreases][:_MAX_DECREASES]
    first_fault_ns = min((fault.start_ns for fault in faults_of(run.trace, run.end_ns)), default=0)
    rare = _rare_events([influence for influence in influences if influence.record not in cited], first_fault_ns)
    failing_calls = {run.call_of[event.number] for event in cited[-1:] if event.number in run.call_of}
    has_requests = any(map(request_count, messages))

    def sort_key(influence: Influence) -> tuple[bool, ...]:  # False sorts first
        return (
            influence.record not in cited,
            not _is_significant(influence.record),
            has_requests and _is_routine(influence.record),  # routine output mostly repeats the requests
            not (isinstance(influence.record, Message) and influence.record.received_by in failing_calls),
            influence not in rare,
            influence not in decreasing,
        )

    return sorted(influences, key=sort_key)


def _group_similar(records: Iterable[Event | Message], members: Sequence[str]) -> list[list[Influence]]:
    """Group the records that have the same words, and in which the same `name=number` fields decreased."""
    previous_values: dict[tuple[object, ...], int] = {}
    groups: dict[tuple[object, ...], list[Influence]] = {}
    for record in records:
        hosts: tuple[str | None, ...]
        if isinstance(record, Event):
            hosts = (record.host,)
            text = describe_event(record)
        else:
            hosts = ends_of(record)
            text = f"{tag_of(record)} {content_of(record, members)}"
        words = frozenset(_WORD.findall(text))
        decreases = {}
        for name, digits in _NUMBER.findall(text):
            value = int(digits)
            previous = previous_values.get((hosts, words, name), value)
            if value < previous and not _AMOUNT.search(name):
                decreases[name] = f"{name} fell from {previous} to {value}"
            previous_values[hosts, words, name] = value
        groups.setdefault((words, *decreases), []).append(Influence(record, tuple(decreases.values())))
    return list(groups.values())


def _interleave_latest_first(groups: Iterable[Sequence[Influence]]) -> list[Influence]:
    """Return the last record of each group, then the second to last of each group, and so on.

    Periodic messages fall into a few groups, so they cannot bury an unusual record.
    """
    rounds: dict[int, list[Influence]] = {}
    for group in groups:
        for index, influence in enumerate(_latest_first(group)):
            rounds.setdefault(index, []).append(influence)
    return [influence for same_round in rounds.values() for influence in _latest_first(same_round)]


def _latest_first(influences: Iterable[Influence]) -> list[Influence]:
    return sorted(influences, key=lambda influence: -influence.at_ns)


def _is_significant(record: Event | Message) -> bool:
    return isinstance(record, Message) and record.reading is not None and record.reading.is_significant


def _is_routine(record: Event | Message) -> bool:
    return isinstance(record, Event) and meaning_of(record.event).role is Role.ROUTINE


def _rare_events(ranked: Sequence[Influence], first_fault_ns: int) -> list[Influence]:
    """Return a few events of each rare kind, such as elections. The kinds take turns, the rarest first.

    Only one event of a kind may precede the first fault. Otherwise the start of the peers would fill the report.
    """
    kinds: dict[str, list[Influence]] = {}
    for influence in ranked:
        if isinstance(influence.record, Event):
            kinds.setdefault(influence.record.kind, []).append(influence)
    rare = [group for group in sorted(kinds.values(), key=len) if len(group) * 100 <= len(ranked) * _RARE_PERCENT]
    rare = [_without_repeats_before(group, first_fault_ns) for group in rare]
    events: list[Influence] = []
    for index in range(_MAX_RARE_OF_A_KIND):
        events.extend(group[index] for group in rare if index < len(group))
    return events[:_MAX_RARE]


def _without_repeats_before(ranked: Sequence[Influence], at_ns: int) -> list[Influence]:
    earlier = [influence for influence in ranked if influence.at_ns < at_ns]
    return [influence for influence in ranked if influence.at_ns >= at_ns] + earlier[:1]


def _causal_past(run: RunReport, messages: Sequence[Message], events: Sequence[Event]) -> Iterator[Event | Message]:
    calls = calls_before(run)
    yield from (message for message in messages if message.received_by in calls)
    for event in events:
        if event.kind in MESSAGE_EVENTS or meaning_of(event.event).role is Role.BOOKKEEPING:
            continue
        if run.call_of.get(event.number) in calls:
            yield event
