"""Search for a sequential order of concurrent operations that explains all their results.

`linearizability.py` uses this. It is the depth-first search of Wing and Gong ("Testing and Verifying
Concurrent Objects", 1993), with Lowe's cache of visited nodes ("Testing for Linearizability", 2017).
A node is a set of executed ("done") operations together with a state of the model.

Operations are numbered in the order in which they ended, and those that never ended come last. A set
of operations is a bit mask, so its lowest bit, `mask & -mask`, is the operation that ended first.
An order must contain all *required* operations. The rest are *optional*, such as those that timed out.

For example, `write(1)` runs from time 0 to 5, and `read() -> 1` from 2 to 3. The read ends first, so it
is operation 0. The search goes from the node (0b00, None) through (0b10, 1) to (0b11, 1). It cannot
begin with the read, because `model.step(state, operation)` returns no next state for a wrong result.

Two optimisations prune the search:

1. A node is skipped if an otherwise equal node was reached with a subset of its optional operations.
2. A required operation that leaves the state unchanged, such as a read, is executed *eagerly*,
   without trying any alternative.

The second is unsound for a write of the current value, which may be needed later. So before giving
a negative answer, the search checks whether an eager operation could have changed a later state. If
so, it starts again, and no longer executes that kind of call eagerly.
"""

from bisect import bisect_right
from collections.abc import Collection, Hashable, Iterable, Iterator, Sequence
from itertools import accumulate
from operator import or_

from simharness.simulator.checks.histories.models import Model, ModelState
from simharness.simulator.checks.histories.operations import Operation, Time

_Node = tuple[int, ModelState]
"""The executed operations and the resulting state. A plain tuple, because the search makes very many."""
_Visited = dict[_Node, list[int]]
"""Maps the executed required operations and the state to each set of optional operations that led there."""


class GaveUpError(Exception):
    """The search has used up its step budget."""


class _RealTimeOrder:
    """Numbers the operations, and knows which of them may precede which. It never changes during a search.

    Within a *group*, an operation must precede all operations that start after its end.
    """

    def __init__(self, operations: Sequence[Operation], *, by_client: bool) -> None:
        by_start = sorted(operations, key=lambda operation: (operation.start, _last_time(operation)))
        end_keys = [(operation.end is None, _last_time(operation)) for operation in by_start]
        # For each operation number, the position of that operation in `by_start`.
        start_ranks = sorted(range(len(by_start)), key=end_keys.__getitem__)
        self.operations = [by_start[rank] for rank in start_ranks]
        """The history, indexed by operation number."""
        self.tied_predecessors = [0] * len(operations)
        """For each operation, the same client's operations that ended just as it started. They must precede it."""

        groups: dict[Hashable, int] = {}
        by_client_and_end: dict[tuple[Hashable, Time], int] = {}
        numbers_by_start = sorted(range(len(by_start)), key=start_ranks.__getitem__)
        for number in numbers_by_start:
            operation = self.operations[number]
            group_key = operation.client if by_client else None
            groups[group_key] = groups.get(group_key, 0) | (1 << number)
            self.tied_predecessors[number] = by_client_and_end.get((operation.client, operation.start), 0)
            end_key = (operation.client, operation.end)
            by_client_and_end[end_key] = by_client_and_end.get(end_key, 0) | (1 << number)
        self._groups = list(groups.values())
        """The sets within which real-time order applies: one per client, or one for the whole history."""
        self._started_by_end: dict[int, int] = {}
        """For each completed operation, the members of its group that had started by its end, and so may precede it."""
        for group in self._groups:
            self._started_by_end.update(self._started_by_each_end(group))

    def _started_by_each_end(self, group: int) -> Iterator[tuple[int, int]]:
        """Yield the entries of `_started_by_end` for one group."""
        by_start = sorted(bits(group), key=lambda number: self.operations[number].start)
        starts = [self.operations[number].start for number in by_start]
        prefix_masks = list(accumulate((1 << number for number in by_start), or_, initial=0))
        for number in by_start:
            end = self.operations[number].end
            if end is not None:
                yield number, prefix_masks[bisect_right(starts, end)]

    def postponable(self, candidates: int, done: int) -> Iterator[int]:
        """Yield the candidates that real-time order allows to come after everything in `done`."""
        for group in self._groups:
            remaining = candidates & group
            while remaining:
                last_to_end = remaining.bit_length() - 1
                if done & group & ~self._started_by_end[last_to_end]:
                    break  # the other candidates ended even earlier
                yield last_to_end
                remaining ^= 1 << last_to_end

    def ready_operations(self, done: int, required: int) -> int:
        """Return the operations that may come next, because no waiting operation ended before they started."""
        possible = 0
        for group in self._groups:
            waiting = group & required & ~done
            if waiting:
                first_to_end = (waiting & -waiting).bit_length() - 1
                possible |= self._started_by_end[first_to_end]
            else:
                possible |= group
        return possible & ~done


class Search:
    """A search over one history. Set `steps_left`, then call `finds_order`; both may be repeated.

    Args:
        operations: The history.
        by_client: Respect real-time order only within each client, as sequential consistency does.
        model: The sequential object.
    """

    def __init__(self, operations: Sequence[Operation], *, by_client: bool, model: Model) -> None:
        self._order = _RealTimeOrder(operations, by_client=by_client)
        self.operations = self._order.operations
        """The history, indexed by operation number."""
        self.completed_count = sum(operation.end is not None for operation in operations)
        self.model = model
        self.steps_left = 0
        """How many more times the search may try to execute an operation."""
        self.states: dict[ModelState, None] = {}
        """Every state that any call of `finds_order` has expanded, as an ordered set."""
        self.stuck_at = 0
        """After a failed search, the number of the first operation that no order got past."""
        self._eager = 0
        """The operations that the current exploration has executed eagerly."""
        self._mutating_calls: set[str] = set()
        """Call names, such as `write`, that have proved unsafe to execute eagerly."""

    def ended_before(self, numbers: int) -> int:
        """Return the operations that ended before any operation in `numbers` started."""
        start = min(self.operations[number].start for number in bits(numbers))
        return sum(
            1 << number
            for number, operation in enumerate(self.operations)
            if operation.end is not None and operation.end < start
        )

    def finds_order(self, required: int, states: Collection[ModelState], done: int = 0) -> bool:
        """Tell whether some valid order contains all `required` operations.

        The order may start from any of `states`, and may use any optional operation not in `done`.

        Raises:
            GaveUpError: If the steps are used up.
        """
        while True:
            visited: _Visited = {}
            self._eager = 0
            if self._explore(required, states, done, visited):
                return True
            mutating_call = self._find_mutating_call(visited)
            if mutating_call is None:
                return False
            self._mutating_calls.add(mutating_call)

    def _find_mutating_call(self, visited: _Visited) -> str | None:
        """Return the call name of an eager operation that would have changed a state if postponed."""
        checked: dict[ModelState, int] = {}
        for done, state in visited:
            unchecked = done & self._eager & ~checked.get(state, 0)
            for number in self._order.postponable(unchecked, done & ~self._eager):
                checked[state] = checked.get(state, 0) | (1 << number)
                if any(after != state for after in self._step(state, number)):
                    return self.operations[number].call
        return None

    def _step(self, state: ModelState, number: int) -> Sequence[ModelState]:
        if self.steps_left <= 0:
            raise GaveUpError
        self.steps_left -= 1
        return self.model.step(state, self.operations[number])

    def _explore(self, required: int, states: Collection[ModelState], done: int, visited: _Visited) -> bool:
        """Run one depth-first search, fill in `visited`, and tell whether an order was found."""
        stack: list[_Node] = []

        def push(nodes: Iterable[_Node]) -> None:
            """Push the nodes that no visited node subsumes, with the first on top."""
            new_nodes = []
            for done, state in nodes:
                optional = done & ~required
                earlier_sets = visited.setdefault((done & required, state), [])
                is_subsumed = any(earlier & optional == earlier for earlier in earlier_sets)
                if not is_subsumed:
                    earlier_sets.append(optional)
                    new_nodes.append((done, state))
            stack.extend(reversed(new_nodes))

        push((done, state) for state in states)
        while stack:
            done, state = stack.pop()
            waiting = required & ~done
            if not waiting:
                return True
            self.states[state] = None
            next_to_end = waiting & -waiting
            self.stuck_at = max(self.stuck_at, next_to_end.bit_length() - 1)
            push(self._successors(done, state, required, next_to_end))
        return False

    def _successors(self, done: int, state: ModelState, required: int, next_to_end: int) -> list[_Node]:
        """Return the nodes that one more operation leads to.

        `next_to_end` is the bit of the most urgent required operation. Nodes that execute or enable
        that operation come first.
        """
        candidates = []
        next_operation = self.operations[next_to_end.bit_length() - 1]
        for number in bits(self._order.ready_operations(done, required)):
            if self._order.tied_predecessors[number] & required & ~done:
                continue
            bit = 1 << number
            next_states = self._step(state, number)
            changes_nothing = len(next_states) == 1 and next_states[0] == state
            if changes_nothing:
                if not required & bit:
                    continue
                if self.operations[number].call not in self._mutating_calls:
                    self._eager |= bit
                    return [(done | bit, state)]
            candidates += [(done | bit, next_state) for next_state in next_states]
        if len(candidates) > 1:

            def makes_no_progress(node: _Node) -> bool:
                executed, next_state = node
                return not (executed & next_to_end or self.model.step(next_state, next_operation))

            candidates.sort(key=makes_no_progress)
        return candidates


def _last_time(operation: Operation) -> Time:
    return operation.start if operation.end is None else operation.end


def bits(numbers: int) -> Iterator[int]:
    """Yield the positions of the set bits in a mask, in ascending order."""
    while numbers:
        lowest = numbers & -numbers
        yield lowest.bit_length() - 1
        numbers ^= lowest
