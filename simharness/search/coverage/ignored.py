"""The counters of errors that did not fail a test. `simharness run` imports this module, so it must not import Hypothesis."""

from collections.abc import Mapping
from typing import Final

IGNORED: Final = "ignored:"


def ignored_counts(counters: Mapping[str, int]) -> dict[str, int]:
    """Return the counts of the errors that did not fail the test, without their prefix."""
    return {
        name.removeprefix(IGNORED): occurrences for name, occurrences in counters.items() if name.startswith(IGNORED)
    }


def ignored_lines(counts: Mapping[str, int]) -> list[str]:
    """Return a line for each of the `ignored_counts`, the most frequent first."""
    return [f"{counts[name]} x {name}" for name in sorted(counts, key=lambda name: (-counts[name], name))]
