"""Search for an order of operations that explains all results.

The search is that of Wing and Gong ("Testing and Verifying Concurrent Objects", 1993) with the memory of Lowe ("Testing for
Linearizability", 2017): no set of executed operations is tried twice in the same state. Two savings are added. An operation that
is possible now and changes nothing is executed at once. Of two ways to the same state, the one that has used fewer operations
without a known outcome is enough.

The first saving is wrong for a write of the present value, which may be needed later. So before the search reports that there is no
order, it checks that no such operation could have changed a later state. If one could, it searches again without the saving for
that call.
"""

from bisect import bisect_right
from collections.abc import Collection, Hashable, Iterable, Iterator, Sequence
from itertools import accumulate
from operator import or_

from simharness.simulator.checks.histories.models import Model, ModelState
from simharness.simulator.checks.histories.operations import Operation, Time

_Visited = dict[tuple[int, ModelState], list[int]]
"""For the required operations that are done, and a state: the sets of other operations with which the search got there."""


class GaveUpError(Exception):
    """The search took more steps than it may."""


class Search:
    """A search over one history.

    Args:
        operations: The history.
        by_client: Keep the order of time among the operations of each client only, not among all.
        model: The sequential object.
    """

    def __init__(self, operations: Sequence[Operation], *, by_client: bool, model: Model) -> None:
        # The first operation to end comes first. A set of operations is an integer with a bit for each of them.
        by_start = sorted(operations, key=lambda operation: (operation.start, _last_time(operation)))
        by_end = sorted(enumerate(by_start), key=lambda item: (item[1].end is None, _last_time(item[1])))
        self.operations = [operation for _, operation in by_end]
        self.ended = sum(operation.end is not None for operation in operations)
        """The number of operations with an end."""
        self.model = model
        self.steps_left = 0
        """How often the model may still be asked. The caller sets it."""
        self.states: dict[ModelState, None] = {}
        """Every state that was reached, in the order of the search."""
        self.stuck_at = 0
        """The number of the operation that no order has got past."""
        self._early = 0
        """The operations that were executed at once, because they changed nothing."""
        self._changing_calls: set[str] = set()
        """The calls that are never executed at once."""
        groups: dict[Hashable, int] = {}
        ends: dict[tuple[Hashable, Time], int] = {}
        self._tied = [0] * len(operations)
        """For each operation, the earlier ones of its client that ended at the time of its start."""
        for number, (_, operation) in sorted(enumerate(by_end), key=lambda item: item[1][0]):
            group = operation.client if by_client else None
            groups[group] = groups.get(group, 0) | 1 << number
            self._tied[number] = ends.get((operation.client, operation.start), 0)
            ends[operation.client, operation.end] = ends.get((operation.client, operation.end), 0) | 1 << number
        self._groups = list(groups.values())
        self._before = {number: started for group in self._groups for number, started in self._started_before(group)}

    def _started_before(self, group: int) -> Iterator[tuple[int, int]]:
        """Yield, for each operation with an end, those of its group that did not start after that end."""
        by_start = sorted(bits(group), key=lambda number: self.operations[number].start)
        starts = [self.operations[number].start for number in by_start]
        first = list(accumulate((1 << number for number in by_start), or_, initial=0))
        for number in by_start:
            end = self.operations[number].end
            if end is not None:
                yield number, first[bisect_right(starts, end)]

    def before(self, numbers: int) -> int:
        """Return the operations that ended before the first of these started."""
        start = min(self.operations[number].start for number in bits(numbers))
        return sum(
            1 << number
            for number, operation in enumerate(self.operations)
            if operation.end is not None and operation.end < start
        )

    def finds_order(self, required: int, states: Collection[ModelState], done: int = 0) -> bool:
        """Tell whether all `required` operations have an order from one of the states, with any others that are not `done`.

        Raises:
            GaveUpError: If the steps are used up.
        """
        while True:
            visited: _Visited = {}
            self._early = 0
            if self._explore(required, states, done, visited):
                return True
            changing = self._changing_call(visited)
            if changing is None:
                return False
            self._changing_calls.add(changing)

    def _changing_call(self, visited: _Visited) -> str | None:
        """Return the call of an operation that was executed at once, and that changes a state in which it could still come."""
        checked: dict[ModelState, int] = {}
        for done, state in visited:
            for number in self._could_wait(done & self._early & ~checked.get(state, 0), done & ~self._early):
                checked[state] = checked.get(state, 0) | 1 << number
                if any(after != state for after in self._step(state, number)):
                    return self.operations[number].call
        return None

    def _could_wait(self, numbers: int, done: int) -> Iterator[int]:
        """Yield those of some operations that need not come before any that is `done`. The last to end comes first."""
        for group in self._groups:
            left = numbers & group
            while left and not done & group & ~self._before[last := left.bit_length() - 1]:
                yield last
                left ^= 1 << last

    def _step(self, state: ModelState, number: int) -> Sequence[ModelState]:
        if self.steps_left <= 0:
            raise GaveUpError
        self.steps_left -= 1
        return self.model.step(state, self.operations[number])

    def _explore(self, required: int, states: Collection[ModelState], done: int, visited: _Visited) -> bool:
        stack: list[tuple[int, ModelState]] = []

        def add(ways: Iterable[tuple[int, ModelState]]) -> None:
            """Add those that no earlier one replaces. The first is tried next."""
            new = []
            for done, state in ways:
                before, others = visited.setdefault((done & required, state), []), done & ~required
                if not any(fewer & others == fewer for fewer in before):
                    before.append(others)
                    new.append((done, state))
            stack.extend(reversed(new))

        add((done, state) for state in states)
        while stack:
            done, state = stack.pop()
            waiting = required & ~done
            if not waiting:
                return True
            self.states[state] = None
            next_to_end = waiting & -waiting
            self.stuck_at = max(self.stuck_at, next_to_end.bit_length() - 1)
            add(self._next(done, state, required, next_to_end))
        return False

    def _next(self, done: int, state: ModelState, required: int, next_to_end: int) -> list[tuple[int, ModelState]]:
        """Return every way to execute one more operation: first those that make the next one to end possible."""
        candidates = []
        next_operation = self.operations[next_to_end.bit_length() - 1]
        for number in bits(self._possible(done, required)):
            if self._tied[number] & required & ~done:
                continue
            after = self._step(state, number)
            if len(after) == 1 and after[0] == state:
                if not required >> number & 1:
                    continue
                if self.operations[number].call not in self._changing_calls:
                    self._early |= 1 << number
                    return [(done | 1 << number, state)]
            candidates += [(done | 1 << number, successor) for successor in after]
        if len(candidates) > 1:
            candidates.sort(key=lambda way: not (way[0] & next_to_end or self.model.step(way[1], next_operation)))
        return candidates

    def _possible(self, done: int, required: int) -> int:
        """Return the operations that may come next: no required one has ended before they started."""
        possible = 0
        for group in self._groups:
            waiting = group & required & ~done
            first = (waiting & -waiting).bit_length() - 1
            possible |= self._before[first] if waiting else group
        return possible & ~done


def _last_time(operation: Operation) -> Time:
    return operation.start if operation.end is None else operation.end


def bits(numbers: int) -> Iterator[int]:
    """Yield the numbers in a set, in ascending order."""
    while numbers:
        lowest = numbers & -numbers
        yield lowest.bit_length() - 1
        numbers ^= lowest
