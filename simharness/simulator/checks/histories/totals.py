"""Checks that compare what a system has acknowledged with what it holds or has done in the end."""

from collections import Counter
from collections.abc import Hashable, Iterable, Mapping
from typing import Final

from simharness.simulator.checks.histories.judgement import Judgement
from simharness.support.checked import checked
from simharness.support.run_context.checker_results import must_be_read

_MAX_SHOWN: Final = 10


@checked
def total_queue(
    acknowledged: Iterable[Hashable],
    dequeued: Iterable[Hashable],
    *,
    attempted: Iterable[Hashable] = (),
    exactly_once: bool = False,
) -> Judgement:
    """Check that a queue delivered every acknowledged item and nothing else, in any order.

    Source: Jepsen's `total-queue` checker. Give each item a unique value, or a duplicate can hide a loss.

    Args:
        acknowledged: The items that the queue accepted. An item listed twice must come out twice.
        dequeued: The items that came out, or the jobs that ran, including duplicates.
        attempted: The items that were sent, acknowledged or not. They may come out, but need not.
        exactly_once: Fail if an item comes out more often than it was acknowledged or attempted.

    Returns:
        A judgement that is truthy only for `Pass`. It is `Inconclusive` if nothing was acknowledged and nothing is wrong.

    Raises:
        TypeError: If an argument is a string or a mapping, or an item is unhashable.

    Example:
        >>> sim.total_queue([1, 2], [2, 1, 1, 3], attempted=[3, 4]).outcome
        'Pass'
        >>> print(sim.total_queue([1, 2], [1, 1, 5], exactly_once=True))
        Fail: lost: 2; unexpected: 5; duplicated: 1
    """
    required = _count(acknowledged)
    seen = _count(dequeued)
    allowed = required | _count(attempted)
    wrong = {
        "lost": list(required - seen),
        "unexpected": [item for item in seen if item not in allowed],
        "duplicated": [item for item in seen - allowed if exactly_once and item in allowed],
    }
    if reasons := [f"{reason}: {_list_items(items)}" for reason, items in wrong.items() if items]:
        return must_be_read(Judgement("Fail", "; ".join(reasons)))
    if not required:
        note = "nothing was acknowledged, so nothing was tested"
        next_step = "Check that writes succeed without faults, and retry those that fail"
        return must_be_read(Judgement("Inconclusive", note, next_step=next_step, is_vacuous=True))
    return must_be_read(Judgement("Pass", f"none of {required.total()} acknowledged items is lost"))


def total_set(
    acknowledged: Iterable[Hashable], read: Iterable[Hashable], *, attempted: Iterable[Hashable] = ()
) -> Judgement:
    """Check that a final read contains every acknowledged write and nothing else. Duplicates are ignored.

    Arguments, result and errors are as for `sim.total_queue`.

    Source: Jepsen's `set` checker.

    Example:
        >>> print(sim.total_set([1, 2, 2], [1, 3], attempted=[3]))
        Fail: lost: 2
    """
    return total_queue(_count(acknowledged).keys(), read, attempted=attempted)


def _count(items: Iterable[Hashable]) -> Counter[Hashable]:
    if isinstance(items, str | bytes):
        raise TypeError(f"{items!r} is a text, not a collection of items. Put it in a list, or split it")
    if isinstance(items, Mapping):
        raise TypeError("the values of a mapping would be ignored. Pass its `items()`, `keys()` or `elements()`")
    return Counter(items)


def _list_items(items: list[Hashable]) -> str:
    """Return the first items, in an order that does not depend on hashes. Short ones come first, so 9 precedes 10."""
    texts = sorted(map(repr, items), key=lambda text: (len(text), text))
    more = f" and {len(texts) - _MAX_SHOWN} more" if len(texts) > _MAX_SHOWN else ""
    return ", ".join(texts[:_MAX_SHOWN]) + more
