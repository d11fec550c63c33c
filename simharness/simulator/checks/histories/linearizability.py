"""Linearizability and sequential consistency of a history."""

from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from simharness.simulator.checks.histories.models import Model, ModelState, resolve_model, specialize_model
from simharness.simulator.checks.histories.operations import Operation, normalize_history
from simharness.simulator.checks.histories.search import GaveUpError, Search, bits
from simharness.simulator.scenario.assertions import Outcome
from simharness.support.run_context.checker_results import current_results, mark_read, must_be_read

MAX_STEPS: Final = 300_000
"""Steps of the search for each key: about a second."""
_FIRST_ROUND_STEPS: Final = 2_000
_MAX_SHOWN: Final = 20


class Judgement(Struct, frozen=True):
    """The verdict on a history. It is truthy only for `Pass`, and `str()` explains it.

    A simulated test fails if it reads neither the truth value nor the `outcome`. If there was nothing to judge, reading it
    rejects the example, as `assume` does. In a property only the truth value does that, so an invariant can compare `outcome`.

    Example:
        >>> write = sim.checks.Operation(client="a", call="write", argument=1, start=0, end=1)
        >>> judgement = sim.checks.is_linearizable([write])
        >>> bool(judgement), judgement.outcome
        (False, 'Inconclusive')
        >>> judgement.note
        'no read was answered, so nothing was tested. Read each key at the end'
    """

    outcome: Outcome
    note: str
    """The reason, in one sentence."""
    operations: tuple[Operation, ...] = ()
    """For a `Fail`, a few operations sorted by start time. In every possible order, at least one has a wrong result."""
    is_vacuous: bool = False
    """Whether it is `Inconclusive` because there was nothing to judge."""

    def __bool__(self) -> bool:
        """Tell whether the outcome is `Pass`."""
        self._read(may_reject=True)
        return self.outcome == "Pass"

    if not TYPE_CHECKING:  # else a type checker would accept any attribute

        def __getattribute__(self, name: str) -> object:
            """Note each read of the outcome."""
            if name == "outcome":
                self._read(may_reject=not current_results().may_inspect)
            return object.__getattribute__(self, name)

    def _read(self, *, may_reject: bool) -> None:
        mark_read(self)
        if self.is_vacuous and may_reject and (rejection := current_results().rejection):
            raise rejection(self.note)

    def __str__(self) -> str:
        """Return the outcome, the reason, and a line for each of the last operations."""
        lines = [f"  {operation}  [{operation.start} to {operation.end}]" for operation in self.operations]
        if len(lines) > _MAX_SHOWN:
            lines[:-_MAX_SHOWN] = [f"  ({len(lines) - _MAX_SHOWN} earlier operations)"]
        outcome = object.__getattribute__(self, "outcome")  # printing a judgement does not check it
        return "\n".join([f"{outcome}: {self.note}", *lines])

    def __repr__(self) -> str:
        """Return the text in one line, which pytest shows for a plain `assert`."""
        return f"<{'; '.join(' '.join(line.split()) for line in str(self).splitlines())}>"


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
        TypeError: If an item is not an `Operation`, a time is not a number, or a value or state is unhashable.
        ValueError: If an operation ends before it starts, or the model or a call is unknown.

    Example:
        >>> write = sim.checks.Operation(client="a", call="write", argument=1, start=0, end=1)
        >>> stale = sim.checks.Operation(client="b", call="read", result=None, start=2, end=3)
        >>> print(sim.checks.is_linearizable([write, stale]))
        Fail: no valid order explains these operations
          a: write(1) -> None  [0 to 1]
          b: read() -> None  [2 to 3]
    """
    searches = _searches_by_key(normalize_history(history), resolve_model(model), by_client=False)
    return must_be_read(_judge(searches, max_steps, by_client=False))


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
    operations = normalize_history(history)
    searches = _searches_by_key(operations, resolve_model(model), by_client=True)
    alone = _judge(searches, max_steps, by_client=True)
    if alone.is_vacuous or not alone or len(searches) == 1:
        return must_be_read(alone)
    together = Search(operations, by_client=True, model=_together(searches))
    return must_be_read(_judge([together], max_steps, by_client=True))


def _searches_by_key(operations: Sequence[Operation], model: Model, *, by_client: bool) -> list[Search]:
    parts: dict[object, list[Operation]] = {}
    for operation in operations:
        parts.setdefault(operation.key, []).append(operation)
    return [Search(part, by_client=by_client, model=specialize_model(model, part)) for part in parts.values()]


def _together(searches: Sequence[Search]) -> Model:
    """Return the model of one object that holds the objects of all keys."""
    indices = {search.operations[0].key: index for index, search in enumerate(searches)}

    def step(states: ModelState, operation: Operation) -> Sequence[ModelState]:
        index = indices[operation.key]
        after = searches[index].model.step(states[index], operation)
        return [(*states[:index], state, *states[index + 1 :]) for state in after]

    return Model(tuple(search.model.initial for search in searches), step)


def _judge(searches: Sequence[Search], max_steps: int, *, by_client: bool) -> Judgement:
    """Search all keys in rounds, with four times the steps in each. So a hard key does not delay one that fails at once.

    Porcupine gets this effect from a thread for each key. Here each round starts again, so only one search holds memory.
    """
    undecided, steps = list(searches), 0
    while undecided and steps < max_steps:
        steps = max_steps if len(undecided) == 1 else min(max_steps, 4 * steps or _FIRST_ROUND_STEPS)
        this_round, undecided = undecided, []
        for search in this_round:
            search.steps_left = steps
            try:
                if not search.finds_order((1 << search.ended) - 1, [search.model.initial]):
                    smallest = _smallest(search, steps - search.steps_left, max_steps, by_client=by_client)
                    shown = [search.operations[number] for number in bits(smallest)]
                    note = "no valid order explains these operations"
                    return Judgement("Fail", note, tuple(sorted(shown, key=attrgetter("start"))))
            except GaveUpError:
                undecided.append(search)
    if undecided:
        note = f"{max_steps} steps neither found nor ruled out an order of {len(undecided[0].operations)} operations"
        return Judgement("Inconclusive", f"{note}. Raise max_steps, or use more keys or fewer clients")
    if not any(_could_fail(search) for search in searches):
        return Judgement(
            "Inconclusive", "no read was answered, so nothing was tested. Read each key at the end", is_vacuous=True
        )
    return Judgement("Pass", "a valid order explains all operations")


def _could_fail(search: Search) -> bool:
    """Tell whether the model would reject some answered call with a wrong result. Writes alone fit any order."""
    wrong = {one.call: replace(one, result=object()) for one in search.operations[: search.ended]}
    try:
        return not all(search.model.step(state, operation) for operation in wrong.values() for state in search.states)
    except Exception:  # noqa: BLE001  # the model has used the result, which has the wrong type
        return True


def _smallest(search: Search, steps_to_fail: int, max_steps: int, *, by_client: bool) -> int:
    """Return a small set of operations that have no valid order, even with any of the others. More steps give a smaller set."""
    shown, reached, steps_left = (1 << search.ended) - 1, tuple(search.states), max_steps

    def fails(required: int, *, from_any_state: bool) -> bool:
        # Fewer required operations can make the search much harder. Such a set must not use up the steps of all others.
        nonlocal steps_left
        search.steps_left = allowed = min(steps_left, max(_FIRST_ROUND_STEPS, 2 * steps_to_fail))
        try:
            if from_any_state:
                return not search.finds_order(required, reached, search.before(required))
            return not search.finds_order(required, [search.model.initial])
        except GaveUpError:
            return False
        finally:
            steps_left -= allowed - search.steps_left

    is_window = False
    if not by_client:
        # The first contradiction is complete when `stuck_at` ends. A reached state replaces the operations long before it.
        count = search.stuck_at + 1
        shown = (1 << count) - 1
        for size in [1 << power for power in range(count.bit_length())]:
            window = shown & -(1 << max(0, count - size))
            if fails(window, from_any_state=True):
                shown, is_window = window, True
                break
    size = search.ended
    while size := size // 2:
        for start in range(0, search.ended, size):
            fewer = shown & ~((1 << size) - 1 << start)
            if steps_left and fewer not in (0, shown) and fails(fewer, from_any_state=is_window):
                shown = fewer
    return shown
