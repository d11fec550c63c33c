"""Linearizability and sequential consistency of a history."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from simharness.checks.histories.models import Model, ModelState
from simharness.checks.histories.operations import Operation
from simharness.checks.histories.search import GaveUpError, Search, bits
from simharness.model.assertions import Outcome

MAX_STEPS: Final = 300_000
"""Steps of the search for each key: about half a second."""


class Judgement(NamedTuple):
    """Whether the results can be explained, and if not, the fewest operations that show it."""

    outcome: Outcome
    operations: tuple[Operation, ...] = ()
    """In the order of their starts. In every possible order, the result of at least one of them is wrong."""
    note: str = ""


def linearizable(operations: Sequence[Operation], model: Model, *, max_steps: int = MAX_STEPS) -> Judgement:
    """Judge whether each operation can have happened at one instant between its start and its end.

    Source: Herlihy and Wing, "Linearizability: A Correctness Condition for Concurrent Objects", 1990. By their theorem 1, each
    key can be judged by itself.
    """
    return _worst([_judge(part, model, max_steps, by_client=False) for part in _by_key(operations)])


def sequentially_consistent(operations: Sequence[Operation], model: Model, *, max_steps: int = MAX_STEPS) -> Judgement:
    """Judge whether all clients can have seen one order in which the operations of each client keep their own order.

    Source: Lamport, "How to Make a Multiprocessor Computer That Correctly Executes Multiprocess Programs", 1979. A key that fails
    by itself fails the history. Otherwise all keys are judged together.
    """
    parts = _by_key(operations)
    alone = _worst([_judge(part, model, max_steps, by_client=True) for part in parts])
    if alone.outcome != "Pass" or len(parts) == 1:
        return alone
    return _judge(operations, _together(model, [part[0].key for part in parts]), max_steps, by_client=True)


def _by_key(operations: Sequence[Operation]) -> list[list[Operation]]:
    parts: dict[object, list[Operation]] = {}
    for operation in operations:
        parts.setdefault(operation.key, []).append(operation)
    return list(parts.values())


def _worst(judgements: Sequence[Judgement]) -> Judgement:
    """Return the judgement with the fewest operations that fail, else one that is open, else Pass."""
    failed = [judgement for judgement in judgements if judgement.outcome == "Fail"]
    if failed:
        return min(failed, key=lambda judgement: len(judgement.operations))
    open_ones = [judgement for judgement in judgements if judgement.outcome == "Inconclusive"]
    if open_ones or judgements:
        return (open_ones or judgements)[0]
    return Judgement("Inconclusive", note="no client recorded an operation")


def _together(model: Model, keys: Sequence[object]) -> Model:
    """Return the model of one object that holds the objects of all keys."""

    def step(states: ModelState, operation: Operation) -> Sequence[ModelState]:
        index = keys.index(operation.key)
        after = model.step(states[index], operation)
        return [(*states[:index], state, *states[index + 1 :]) for state in after]

    return Model((model.initial,) * len(keys), step)


def _judge(operations: Sequence[Operation], model: Model, max_steps: int, *, by_client: bool) -> Judgement:
    search = Search(operations, by_client=by_client, model=model, max_steps=max_steps)
    ended = sum(operation.end is not None for operation in operations)
    try:
        if search.finds_order((1 << ended) - 1, [model.initial]):
            return Judgement("Pass")
    except GaveUpError:
        note = f"no order of {len(operations)} operations was found in {max_steps} steps, and none was ruled out"
        return Judgement("Inconclusive", note=note)
    shown = _smallest(search.allow(max_steps), ended, model.initial, by_client=by_client)
    return Judgement("Fail", tuple(sorted([search.operations[number] for number in bits(shown)], key=_start)))


def _start(operation: Operation) -> int:
    return operation.start


def _smallest(search: Search, ended: int, initial: ModelState, *, by_client: bool) -> int:
    """Return a small set of operations that have no valid order, even with any of the others. More steps give a smaller set."""
    shown, reached = (1 << ended) - 1, tuple(search.states)

    def fails_from_start(required: int) -> bool:
        return not search.finds_order(required, [initial])

    def fails_from_any_state(required: int) -> bool:
        return not search.finds_order(required, reached, search.before(required))

    fails = fails_from_start
    with suppress(GaveUpError):
        if not by_client:
            # The first contradiction is complete when `stuck_at` ends. A reached state replaces the operations long before it.
            count = search.stuck_at + 1
            shown = (1 << count) - 1
            for size in [1 << power for power in range(count.bit_length())]:
                window = shown & -(1 << max(0, count - size))
                if fails_from_any_state(window):
                    shown, fails = window, fails_from_any_state
                    break
        size = ended
        while size := size // 2:
            for start in range(0, ended, size):
                fewer = shown & ~((1 << size) - 1 << start)
                if fewer not in (0, shown) and fails(fewer):
                    shown = fewer
    return shown
