"""Describes the flood of messages that has made a run exceed a limit on its work: who sends what, and since when.

The *onset* is the message from which the traffic is furthest above its average rate. That is the
CUSUM estimate of a change point (Page, "Continuous Inspection Schemes", 1954).
"""

from collections.abc import Sequence
from typing import Final

from simharness.report.story.failure_history import HistoryRow
from simharness.report.story.record_text import content_of, tag_of
from simharness.report.story.timeline import Timeline
from simharness.simulator.engine.call_trace import Message
from simharness.support.units import seconds

_MIN_MESSAGES: Final = 100
"""Fewer messages cannot be the reason why a run has exceeded a limit."""
_MIN_RISE: Final = 5
"""The rate after the onset must be this many times the earlier rate. Otherwise the traffic is steady."""
_MAX_FLOWS: Final = 6


def flood_rows(timeline: Timeline, end_ns: int) -> list[HistoryRow]:
    """Return a summary, and a row for each of the busiest flows. A flow is one message type from one peer to another."""
    messages = timeline.run.messages
    if len(messages) < _MIN_MESSAGES:
        return []
    earlier_count = _onset(messages, end_ns)
    flood = messages[earlier_count:]
    start_ns = flood[0].sent_at_ns
    # Any traffic would look like a flood after a silent start, so assume some earlier messages.
    baseline_count = earlier_count or _MIN_MESSAGES
    # The two rates are compared by cross-multiplying, because a flood may take no time at all.
    has_risen = len(flood) * start_ns >= _MIN_RISE * baseline_count * (end_ns - start_ns)
    if has_risen and len(flood) >= _MIN_MESSAGES:
        before = f"{earlier_count:,} in all the time before"
        summary = f"a flood begins: {len(flood):,} messages until {seconds(end_ns)}, after {before}"
    else:
        flood = messages
        summary = f"a flood, or just a long run: {len(flood):,} messages until {seconds(end_ns)}"
    rows = [HistoryRow(flood[0].sent_at_ns, -1, "network", summary, "warning", records=0)]

    flows: dict[tuple[str, str, str], list[Message]] = {}
    for message in flood:
        flows.setdefault((message.source, message.target, tag_of(message)), []).append(message)
    for rank, flow in enumerate(sorted(flows.values(), key=len, reverse=True)[:_MAX_FLOWS], 1):
        first = flow[0]
        example = content_of(flow[len(flow) // 2], timeline.members)
        text = f"{len(flow):,} {tag_of(first)} messages from now on, such as: {example}"
        where = f"{first.source} to {first.target}"
        rows.append(HistoryRow(first.sent_at_ns, rank, where, text, records=0, rank=rank))
    return rows


def _onset(messages: Sequence[Message], end_ns: int) -> int:
    """Return the index at which the count of messages lags furthest behind a constant rate. They must be in time order."""
    return max(range(len(messages)), key=lambda index: messages[index].sent_at_ns * len(messages) - index * end_ns)
