"""Find the few lines in the logs of a cluster's members that explain a failure: by a guess, or by a passing run.

An *instant* is a time that matters: the start or end of a fault or of an operation of the proof, or a
change of leader. Each line belongs to the nearest instant. It scores for words about elections,
errors and recovery. It loses a point for each better line of the same member at the same instant, so
a member that logs a hundred lines at one election cannot hide the others. It also loses a point for
each better line of the same kind, at any member and instant.
"""

import json
import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from simharness.processes.shared.program_events import PROGRAM_PRINTED, program_output
from simharness.report.story.record_text import limit_length
from simharness.simulator.scenario.checks import Event

_OUTPUT_KINDS: Final = (PROGRAM_PRINTED, "ProgramLogged", "ProgramEnded")
_FEW_LINES: Final = 6
"""If a member has at most this many distinct lines, keep those with a score of 0 too."""

_TOPICS: Final = (
    r"leader|master|primary|follower|replica|standby|candidate|quorum",
    r"became|elect\w*|leading|following|looking|promot\w*|failover|step\w* down",
    r"migrat\w*|reconfigur\w*|rebalanc\w*|evict\w*|orphan\w*",
    r"term|epoch|commit\w*|index",
    r"warn\w*|error|fatal|panic|exception|fail\w*|corrupt\w*|ended",
    r"lost|timed out|too long|disconnect\w*",
    r"restart\w*|recover\w*|restor\w*|replay\w*|truncat\w*|discard\w*|f?sync|synchroniz\w*",
)
# A word beside a dot or a slash is part of a name, as in `quorum.Leader`. A word before ` =` is a setting.
_TOPIC_PATTERNS: Final = tuple(
    re.compile(rf"(?<![\w./])(?:{topic})(?!\w|[./]\w| =)", re.IGNORECASE) for topic in _TOPICS
)
_PREFIXES: Final = (
    re.compile(r".{0,40}?\d\d:\d\d:\d\d\S*\s+"),
    re.compile(r".{0,100}?[\]\s](?=(?:DEBUG|INFO|WARN|WARNING|ERROR|FATAL)\b)"),
)
"""Match the server's own clock, and the name of the thread before the level."""
_PACKAGE: Final = re.compile(r"\b(?:[a-z]+\.){3,}(?=[A-Z])")
"""Matches the long package of a Java logger."""
_NUMBER: Final = re.compile(r"\w*\d\w*")
_VALUE: Final = re.compile(r"(?<![\w.:+-])(?=[\w.:+-]*\d)[\w.:+-]+")
"""Matches a word with a digit, such as a name, an address or a duration."""
_SEVERE: Final = re.compile(r"\b(warn|warning|wrn|err|error|fatal|ftl|panic|crit\w*)\b|^[WEC] \|", re.IGNORECASE)
_JSON_NOISE: Final = ("ts", "time", "timestamp", "caller")


class LogLine(NamedTuple):
    """A line of a member's log, without its prefix."""

    event: Event
    text: str
    score: int
    """How many topics it mentions."""


def rank_log_lines(events: Sequence[Event], instants_ns: Sequence[int]) -> list[LogLine]:
    """Return the lines that may explain a failure, the most likely first.

    Args:
        events: The events of the members, in the part of the run that matters.
        instants_ns: At least one time, in ascending order.
    """
    groups: dict[tuple[str | None, int], dict[str, LogLine]] = {}
    for event in events:
        if text := limit_length(_message(event)):
            group = groups.setdefault((event.host, _nearest(instants_ns, event.at_ns)), {})
            score = _score(text)
            text = _PACKAGE.sub("", text)  # after scoring, since a logger named `Leader` is not news
            # Lines that differ only in numbers are repeats.
            group.setdefault(_NUMBER.sub("", text), LogLine(event, text, score))

    line_counts = Counter(line.event.host for group in groups.values() for line in group.values())
    placed: list[tuple[int, LogLine]] = []
    for group in groups.values():
        lines = [line for line in group.values() if line.score or line_counts[line.event.host] <= _FEW_LINES]
        # Among equals, prefer a short line: a long one is usually a dump of settings or of a message.
        lines.sort(key=lambda line: (-line.score, len(line.text)))
        placed += enumerate(lines)
    repeats = Counter[str]()
    demoted = []
    for place, line in sorted(placed, key=_priority):
        kind = _VALUE.sub("", line.text)
        demoted.append((place + repeats[kind], line))
        repeats[kind] += 1
    return [line for _, line in sorted(demoted, key=_priority)]


def _score(text: str) -> int:
    return sum(pattern.search(text) is not None for pattern in (*_TOPIC_PATTERNS, _SEVERE))


def new_log_lines(
    events: Sequence[Event], passing_events: Sequence[Event], service_of: Mapping[str, str]
) -> list[tuple[LogLine, int]]:
    """Return the kinds of lines that a passing run lacks, the most telling first. Each has its first line and its count.

    Two lines are of one *kind* if they come from the same service, and differ only in words with digits.
    """
    known = {kind for kind, _ in _kinds(passing_events, service_of)}
    lines_by_kind: dict[tuple[str, str], list[Event]] = {}
    for kind, event in _kinds(events, service_of):
        if kind not in known:
            lines_by_kind.setdefault(kind, []).append(event)
    lines = []
    for first, *others in lines_by_kind.values():
        text = _message(first)
        score = _score(text) + bool(_SEVERE.search(text))
        lines.append((LogLine(first, limit_length(_PACKAGE.sub("", text)), score), 1 + len(others)))
    return sorted(lines, key=lambda line: -line[0].score)


def _kinds(events: Sequence[Event], service_of: Mapping[str, str]) -> Iterator[tuple[tuple[str, str], Event]]:
    for event in events:
        if event.host in service_of and (text := _message(event, only_fields=("error",))):
            yield (service_of[str(event.host)], " ".join(_VALUE.sub(" ", text).split())), event


def _priority(placed: tuple[int, LogLine]) -> tuple[int, int]:
    """Return the sort key of a line that follows `place` better lines in its group."""
    place, line = placed
    return place - line.score, place


def _nearest(instants_ns: Sequence[int], at_ns: int) -> int:
    after = bisect_left(instants_ns, at_ns)
    return min(instants_ns[max(0, after - 1) : after + 1], key=lambda instant_ns: abs(instant_ns - at_ns))


def _message(event: Event, only_fields: Sequence[str] | None = None) -> str:
    """Return the message of a line. It is empty for other events, and for indented lines such as stack frames.

    `only_fields` limits the further fields of a JSON line.
    """
    text = (program_output(event.event) or "") if event.kind in _OUTPUT_KINDS else ""
    if text[:1].isspace():
        return ""
    if text.startswith("{"):
        with suppress(ValueError, RecursionError):
            return _structured_message(json.loads(text), only_fields)
    for prefix in _PREFIXES:
        if match := prefix.match(text):
            text = text[match.end() :]
    return text.strip()


def _structured_message(fields: dict[str, object], only_fields: Sequence[str] | None) -> str:
    """Return the level and the message of a JSON log line, followed by its other fields."""
    words = [str(fields.pop(name)) for name in ("level", "msg", "message") if name in fields]
    names = [name for name in fields if name not in _JSON_NOISE and (only_fields is None or name in only_fields)]
    words += [f"{name}={fields[name]}" for name in names]
    return " ".join(words)
