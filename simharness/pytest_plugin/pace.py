"""Estimate how long a search and its list will still take, for the progress line."""

from collections import deque
from typing import Final, NamedTuple

from simharness.search.result import MAX_LIST_SECONDS, SearchResult
from simharness.support.child_process import real_seconds

_MAX_SECONDS: Final = 90
_MAX_MINUTES: Final = 120
_MAX_HOURS: Final = 48
"""Longer times are shown in the next larger unit."""


class _Sample(NamedTuple):
    at_s: float
    examples: int


class Pace:
    """The speed of one search loop. Call `describe_time_left` after its examples.

    The speed is measured over the latest half of the examples. Early examples are several times
    slower, because they include the setup, the serial runs and most reports.

    Args:
        limit_s: The value of `--sim-seconds`.
        stats: The result so far, which may already count the examples of known failures.
    """

    def __init__(self, limit_s: int | None, stats: SearchResult) -> None:
        self._began_s = real_seconds()
        self._deadline_s = self._began_s + limit_s if limit_s else None
        self._examples_before = stats.counts.examples
        self._samples: deque[_Sample] = deque()

    def examples(self, stats: SearchResult) -> int:
        """Return the number of examples in this loop."""
        return stats.counts.examples - self._examples_before

    def describe_time_left(self, max_examples: int | None, stats: SearchResult) -> str:
        """Return a phrase such as `about 40 s left, 12 min for the list`, or nothing before there is an estimate.

        This also sets `stats.list_seconds`.
        """
        now_s = real_seconds()
        examples = self.examples(stats)
        self._samples.append(_Sample(now_s, examples))
        while len(self._samples) > 1 and self._samples[1].examples <= examples // 2:
            self._samples.popleft()
        oldest = self._samples[0]
        position = stats.list_progress()
        examples_left = position.examples_left if position else 0
        if examples <= oldest.examples:
            stats.list_seconds = round(examples_left * (now_s - self._began_s) / max(1, examples))
            return ""
        example_s = (now_s - oldest.at_s) / (examples - oldest.examples)

        search_s = None
        if self._deadline_s is not None:
            search_s = self._deadline_s - now_s
        elif max_examples is not None:
            search_s = (max_examples - examples) * example_s
        list_s = examples_left * example_s
        stats.list_seconds = round(list_s)

        ends_with_list = position is not None and position.ends_search
        if search_s is None or (ends_with_list and list_s < search_s):
            return f"about {_format_duration(list_s)} left" if list_s else ""
        text = f"about {_format_duration(search_s)} left"
        if 0 < list_s <= MAX_LIST_SECONDS:
            text += f", about {_format_duration(list_s)} for the list"
        return text


def _format_duration(seconds: float) -> str:
    if seconds <= _MAX_SECONDS:
        return f"{max(1, round(seconds))} s"
    minutes = round(seconds / 60)
    if minutes <= _MAX_MINUTES:
        return f"{minutes} min"
    hours = round(minutes / 60)
    return f"{hours} h" if hours <= _MAX_HOURS else f"{round(hours / 24)} days"
