"""Ranks what can have influenced the first failure: the last record of each kind, the last but one of each, and so on.

Periodic messages are of few kinds, so an election, or a message that was sent again, does not disappear among them.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from simharness.model.call_trace import Message
from simharness.model.checks import Event
from simharness.view.run_story import (
    MESSAGE_EVENTS,
    RunView,
    calls_before,
    content_of,
    describe_event,
    ends_of,
    tag_of,
)

_WORD: Final = re.compile(r"\b[A-Za-z_]+\b")
_NUMBER: Final = re.compile(r"(\w+)=(-?\d+)\b")
_MAX_SURPRISING: Final = 4


class Influence(NamedTuple):
    """A record that can have influenced the failure."""

    shown: Event | Message
    went_back: Sequence[str] = ()
    """The numbers that are smaller than in the last record of the same hosts with the same words, as text."""

    @property
    def at_ns(self) -> int:
        """The time of an event, or of the arrival of a message."""
        return self.shown.at_ns if isinstance(self.shown, Event) else self.shown.ended_at_ns


def rank_influences(story: RunView, messages: Sequence[Message], events: Sequence[Event]) -> list[Influence]:
    """Return the evidence of the first failure, then a few records whose numbers went back, then the last record of each kind.

    Records are of one kind if they have the same words, and the same numbers went back.
    """
    members = [peer.id for peer in story.trace.scenario.peers]
    last: dict[tuple[object, ...], int] = {}
    kinds: dict[tuple[object, ...], list[Influence]] = {}
    for each in _past(story, messages, events):
        hosts: tuple[str | None, ...]
        if isinstance(each.shown, Event):
            hosts, says = (each.shown.host,), describe_event(each.shown)
        else:
            hosts, says = ends_of(each.shown), f"{tag_of(each.shown)} {content_of(each.shown, members)}"
        words, went_back = frozenset(_WORD.findall(says)), {}
        for name, digits in _NUMBER.findall(says):
            value, stream = int(digits), (hosts, words, name)
            if value < last.get(stream, value):
                went_back[name] = f"{name} fell from {last[stream]} to {value}"
            last[stream] = value
        kinds.setdefault((words, *went_back), []).append(each._replace(went_back=tuple(went_back.values())))

    cited = [] if story.first_failure is None else story.first_failure.first_evidence
    rounds = [
        (place, -each.at_ns, each)
        for alike in kinds.values()
        for place, each in enumerate(sorted(alike, key=lambda each: -each.at_ns))
    ]
    ranked = [each for _, _, each in sorted(rounds, key=lambda each: each[:2])]
    surprising = [each for each in ranked if each.went_back][:_MAX_SURPRISING]
    return sorted(ranked, key=lambda each: (each.shown not in cited, each not in surprising))


def _past(story: RunView, messages: Sequence[Message], events: Sequence[Event]) -> Iterator[Influence]:
    before = calls_before(story)
    yield from (Influence(one) for one in messages if one.received_by in before)
    for line in events:
        if story.call_of.get(line.number) in before and line.kind not in MESSAGE_EVENTS:
            yield Influence(line)
