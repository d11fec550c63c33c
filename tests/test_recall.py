"""The recall benchmark counts causes, and tells a miss from a search that stopped early."""

import math
from pathlib import Path

import pytest

from properties.real.environments import CommandFailedError
from tests.benchmarks.recall import Bug, Run, confirmed_bugs, find_hits, totals

LOST, TWICE = Bug("toy/lost", "lost", Path("fix.patch")), Bug("toy/twice", "twice", None)


def test_a_hit_needs_the_symptom_and_the_fix() -> None:
    failures = ["other", "lost", "twice", "lost", "lost", "unused"]
    runs = (Run("Fail", failure, cpu_seconds=number) for number, failure in enumerate(failures, 1))
    patched = iter([Run("Fail", "lost"), Run("Abort", "limit"), Run("Pass", cpu_seconds=9)])
    twice, lost = find_hits([LOST, TWICE], runs, lambda *_: next(patched), 100, math.inf)
    assert (twice.end, twice.examples, twice.symptom_only) == ("hit", 3, True)
    assert (lost.end, lost.examples, lost.cpu_seconds, lost.unconfirmed) == ("hit", 5, 5, [2, 4])
    assert next(runs).failure == "unused"
    assert "2 of 2 (1 by symptom only" in next(totals([twice, lost]))


@pytest.mark.parametrize(
    ("examples", "cap", "end", "count"), [(10, 99, "missed", 10), (10, 4, "CPU cap", 2), (30, 99, "error", 12)]
)
def test_a_search_says_why_it_ended(examples: int, cap: int, end: str, count: int) -> None:
    def runs():
        yield from (Run("Fail", "lost", cpu_seconds=number) for number in range(1, 13))
        raise CommandFailedError

    (result,) = find_hits([LOST], runs(), lambda *_: Run("Fail", "lost", cpu_seconds=1), examples, cap)
    assert (result.end, result.examples) == (end, count)
    assert f"0 of 1 (0 by symptom only; {int(count < 10)} not searched" in next(totals([result]))


def test_a_search_without_an_example_is_an_error() -> None:
    (result,) = find_hits([LOST], [], lambda *_: Run("Pass"), 100, math.inf)
    assert result.end == "error"


def test_each_symptom_quotes_a_current_line_of_its_test() -> None:
    for search, bug in confirmed_bugs():
        file = search.test.partition("::")[0]
        assert bug.failure, bug.name
        assert bug.failure.partition(f" at {file}: ")[2] in search.entry.folder.joinpath(file).read_text(), bug.name
