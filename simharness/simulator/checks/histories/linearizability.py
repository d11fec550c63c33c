"""Check whether a history of operations is linearizable or sequentially consistent.

Tests call the two public functions directly, and `run_checks.py` calls them with the operations that
a run recorded. The history is split by key, and a `Search` looks for an order of each key's operations
that the `Model` accepts. If there is no such order, the history is minimised for the report.

As in `search.py`, a set of operations is a bit mask, and a step is one attempt to execute an operation.
"""

from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from simharness.simulator.checks.histories.judgement import Judgement
from simharness.simulator.checks.histories.models import (
    REGISTER,
    Model,
    ModelState,
    check_cas_results,
    resolve_model,
    specialize_model,
)
from simharness.simulator.checks.histories.operations import Operation, normalize_history
from simharness.simulator.checks.histories.search import GaveUpError, Search, bits
from simharness.support.checked import checked
from simharness.support.run_context.checker_results import must_be_read

MAX_STEPS: Final = 300_000
"""The default step budget for each key, which takes about a second."""
NOT_LINEARIZABLE: Final = "not linearizable: no valid order explains these operations"
NOT_SEQUENTIALLY_CONSISTENT: Final = "not sequentially consistent: no valid order explains these operations"
_FIRST_ROUND_STEPS: Final = 2_000
_GROWTH_PER_ROUND: Final = 4


@checked
def is_linearizable(
    history: Iterable[Operation], model: str | Model = "register", *, max_steps: int = MAX_STEPS
) -> Judgement:
    """Check whether each operation could have taken effect at one instant between its start and its end.

    Source: Herlihy and Wing, "Linearizability: A Correctness Condition for Concurrent Objects", 1990. By their theorem 1, each
    key can be checked independently. The check stops at the first failing key.

    Args:
        history: The operations, in any order. Two from different clients are concurrent if one starts just as the other ends.
        model: `register`, `string`, `list`, `queue`, `lock`, or a `Model`.
        max_steps: The maximum number of operations that the search tries per key.

    Returns:
        A judgement that is truthy only for `Pass`. It is `Inconclusive` if the steps run out or no read was answered.

    Raises:
        TypeError: If an item is not an `Operation`, a value or state is unhashable, or the result of a `cas` is no boolean.
        ValueError: If an operation ends before it starts, or the model or a call is unknown.

    Example:
        >>> write = sim.checks.Operation(client="a", call="write", argument=1, start=0, end=1)
        >>> stale = sim.checks.Operation(client="b", call="read", result=None, start=2, end=3)
        >>> print(sim.checks.is_linearizable([write, stale]))
        Fail: not linearizable: no valid order explains these operations
          a: write(1) -> None  [0 to 1]
          b: read() -> None  [2 to 3]
    """
    searches = _searches_by_key(_without_refused(history), resolve_model(model), by_client=False)
    return must_be_read(_judge(searches, max_steps, by_client=False))


@checked
def is_sequentially_consistent(
    history: Iterable[Operation], model: str | Model = "register", *, max_steps: int = MAX_STEPS
) -> Judgement:
    """Check whether all clients could have seen a single order that preserves each client's own order.

    Arguments, result and errors are as for `sim.checks.is_linearizable`.

    Source: Lamport, "How to Make a Multiprocessor Computer That Correctly Executes Multiprocess Programs", 1979. A key that fails
    by itself fails the history. Otherwise all keys are judged together.

    Example:
        >>> write = sim.checks.Operation(client="a", call="write", argument=1, start=0, end=1)
        >>> stale = sim.checks.Operation(client="b", call="read", result=None, start=2, end=3)
        >>> sim.checks.is_sequentially_consistent([write, stale]).outcome  # b may lag behind
        'Pass'
    """
    operations = _without_refused(history)
    searches = _searches_by_key(operations, resolve_model(model), by_client=True)
    per_key = _judge(searches, max_steps, by_client=True)
    if per_key.is_vacuous or not per_key or len(searches) == 1:
        return must_be_read(per_key)
    together = Search(operations, by_client=True, model=_combined_model(searches))
    return must_be_read(_judge([together], max_steps, by_client=True))


def _without_refused(history: Iterable[Operation]) -> list[Operation]:
    return [operation for operation in normalize_history(history) if not operation.is_refused]


def _searches_by_key(operations: Sequence[Operation], model: Model, *, by_client: bool) -> list[Search]:
    if model is REGISTER:
        check_cas_results(operations)
    parts: dict[object, list[Operation]] = {}
    for operation in operations:
        parts.setdefault(operation.key, []).append(operation)
    return [Search(part, by_client=by_client, model=specialize_model(model, part)) for part in parts.values()]


def _combined_model(searches: Sequence[Search]) -> Model:
    """Return the model of one object that holds the objects of all keys."""
    indices = {search.operations[0].key: index for index, search in enumerate(searches)}

    def step(states: ModelState, operation: Operation) -> Sequence[ModelState]:
        index = indices[operation.key]
        after = searches[index].model.step(states[index], operation)
        return [(*states[:index], state, *states[index + 1 :]) for state in after]

    return Model(tuple(search.model.initial for search in searches), step)


def _judge(searches: Sequence[Search], max_steps: int, *, by_client: bool) -> Judgement:
    """Search all keys in rounds with a growing budget, so that a hard key cannot delay an easy failure.

    The Porcupine checker gets this effect from one thread per key. Here each round starts from
    scratch, so only one search holds memory at a time.
    """
    undecided = list(searches)
    budget = 0
    while undecided and budget < max_steps:
        budget = max(_FIRST_ROUND_STEPS, _GROWTH_PER_ROUND * budget)
        if budget > max_steps or len(undecided) == 1:
            budget = max_steps
        this_round = undecided
        undecided = []
        for search in this_round:
            search.steps_left = budget
            try:
                has_order = search.finds_order(_range_mask(0, search.completed_count), [search.model.initial])
            except GaveUpError:
                undecided.append(search)
                continue
            if not has_order:
                minimiser = _Minimiser(search, steps_to_fail=budget - search.steps_left, max_steps=max_steps)
                operations = minimiser.minimise(by_client=by_client)
                return Judgement("Fail", NOT_SEQUENTIALLY_CONSISTENT if by_client else NOT_LINEARIZABLE, operations)
    if undecided:
        note = f"{max_steps} steps neither found nor ruled out an order of {len(undecided[0].operations)} operations"
        return Judgement("Inconclusive", note, next_step="Raise max_steps, or use more keys or fewer clients")
    if not any(_could_fail(search) for search in searches):
        note = "no read was answered, so nothing was tested"
        return Judgement("Inconclusive", note, next_step="Read each key at the end", is_vacuous=True)
    return Judgement("Pass", "a valid order explains all operations")


def _could_fail(search: Search) -> bool:
    """Tell whether the model would have noticed a wrong result. A history of writes fits any order."""
    completed = search.operations[: search.completed_count]
    wrong_by_call = {operation.call: replace(operation, result=object()) for operation in completed}
    try:
        return not all(search.model.step(state, wrong) for wrong in wrong_by_call.values() for state in search.states)
    except Exception:  # noqa: BLE001  # the model tripped over the dummy result, so it does read results
        return True


class _Minimiser:
    """Reduces a failed history to a few operations that have no valid order.

    Removed operations become optional instead of disappearing. Otherwise a correct read would look
    wrong as soon as its write was removed.

    Args:
        search: A search that has just failed to find an order.
        steps_to_fail: The number of steps that this took.
        max_steps: The budget for all attempts together.
    """

    def __init__(self, search: Search, *, steps_to_fail: int, max_steps: int) -> None:
        self._search = search
        self._reached_states = tuple(search.states)
        self._steps_left = max_steps
        # Requiring fewer operations can make the search much harder, and one such attempt must not
        # use up the whole budget.
        self._steps_per_attempt = max(_FIRST_ROUND_STEPS, 2 * steps_to_fail)

    def minimise(self, *, by_client: bool) -> tuple[Operation, ...]:
        """Return the operations to report, sorted by start time."""
        if by_client:
            failing = self._remove_chunks(_range_mask(0, self._search.completed_count), from_any_state=False)
        else:
            failing = self._minimise_first_violation()
        operations = [self._search.operations[number] for number in bits(failing)]
        return tuple(sorted(operations, key=attrgetter("start")))

    def _minimise_first_violation(self) -> int:
        # The history is already contradictory when the operation `stuck_at` ends. Try windows of
        # 1, 2, 4, ... operations that end there. The reached states stand in for what came before.
        # A window takes those that started last. One long operation would reach back over many
        # others, which would all be optional and make the search explode.
        stuck_at = self._search.stuck_at
        end = stuck_at + 1
        operations = self._search.operations
        latest_first = sorted(range(stuck_at), key=lambda number: operations[number].start, reverse=True)
        size = 1
        while size <= end:
            window = sum(1 << number for number in (stuck_at, *latest_first[: size - 1]))
            if self._still_fails(window, from_any_state=True):
                return self._remove_chunks(window, from_any_state=True)
            size *= 2
        return self._remove_chunks(_range_mask(0, end), from_any_state=False)

    def _remove_chunks(self, failing: int, *, from_any_state: bool) -> int:
        """Try to remove halves, then quarters and so on, as in delta debugging."""
        count = self._search.completed_count
        size = count // 2
        while size:
            for start in range(0, count, size):
                candidate = failing & ~_range_mask(start, start + size)
                if not self._steps_left or candidate in (0, failing):
                    continue
                if self._still_fails(candidate, from_any_state=from_any_state):
                    failing = candidate
            size //= 2
        return failing

    def _still_fails(self, required: int, *, from_any_state: bool) -> bool:
        search = self._search
        budget = min(self._steps_left, self._steps_per_attempt)
        search.steps_left = budget
        try:
            if from_any_state:
                return not search.finds_order(required, self._reached_states, search.ended_before(required))
            return not search.finds_order(required, [search.model.initial])
        except GaveUpError:
            return False
        finally:
            self._steps_left -= budget - search.steps_left


def _range_mask(start: int, stop: int) -> int:
    """Return the set of operations whose numbers are in `range(start, stop)`."""
    return (1 << stop) - (1 << start)
