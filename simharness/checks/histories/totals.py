"""Checks that compare what a system has acknowledged with what it holds or has done in the end."""

from collections import Counter
from collections.abc import Hashable, Iterable, Mapping
from typing import Final

from simharness.checks.histories.consistency import Judgement
from simharness.model.checker_results import must_be_read

_MAX_SHOWN: Final = 10


def total_queue(
    acknowledged: Iterable[Hashable],
    dequeued: Iterable[Hashable],
    *,
    attempted: Iterable[Hashable] = (),
    exactly_once: bool = False,
) -> Judgement:
    """Judge whether each acknowledged item has come out of a queue, and nothing else. The order does not matter.

    Source: the checker `total-queue` of Jepsen. Give each item a value of its own, or a duplicate can hide a loss.

    Args:
        acknowledged: The items that the queue has accepted. An item that is listed twice must come out twice.
        dequeued: The items that came out, or the jobs that ran, with all repetitions.
        attempted: The items that were sent, also without an answer. They may come out, but need not.
        exactly_once: Whether it fails if an item comes out more often than it was acknowledged or attempted.

    Returns:
        A judgement that is true only for `Pass`. It is `Inconclusive` if nothing was acknowledged and nothing is wrong.

    Raises:
        TypeError: If an argument is a text or a mapping, or an item cannot be hashed.

    Example:
        >>> sim.total_queue([1, 2], [2, 1, 1, 3], attempted=[3, 4]).outcome
        'Pass'
        >>> print(sim.total_queue([1, 2], [1, 1, 5], exactly_once=True))
        Fail: lost: 2; unexpected: 5; duplicated: 1
    """
    required, seen = _count(acknowledged), _count(dequeued)
    allowed = required | _count(attempted)
    wrong = {
        "lost": list(required - seen),
        "unexpected": [item for item in seen if item not in allowed],
        "duplicated": [item for item in seen - allowed if exactly_once and item in allowed],
    }
    if reasons := [f"{reason}: {_list_items(items)}" for reason, items in wrong.items() if items]:
        return must_be_read(Judgement("Fail", "; ".join(reasons)))
    if not required:
        return must_be_read(
            Judgement("Inconclusive", "nothing was acknowledged, so nothing was tested", is_vacuous=True)
        )
    return must_be_read(Judgement("Pass", f"none of {required.total()} acknowledged items is lost"))


def total_set(
    acknowledged: Iterable[Hashable], read: Iterable[Hashable], *, attempted: Iterable[Hashable] = ()
) -> Judgement:
    """Judge whether a final read has each acknowledged write, and nothing else. Repetitions do not matter.

    Arguments, result and errors are those of `sim.total_queue`.

    Source: the checker `set` of Jepsen.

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
