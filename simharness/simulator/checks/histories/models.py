"""Sequential models: how a register, string, list, queue or lock behaves without concurrency.

The linearizability search asks a model whether an order of operations is valid.

A model is an initial state and a function `step(state, operation)`. The function returns every state that may follow, and none
if the operation cannot have its result in this state. An operation without an end may have any result. States must be hashable.
A model describes the object of one key: operations on different keys do not affect each other.
"""

from collections.abc import Callable, Hashable, Sequence
from functools import cache
from typing import Any, Final, NamedTuple

from simharness.simulator.checks.histories.operations import Operation, require_hashable
from simharness.support.checked import checked
from simharness.support.code_reference import load_reference
from simharness.support.errors import ArgumentTypeError
from simharness.support.safe_repr import shown
from simharness.support.value_types import value_type

ModelState = Any
"""Anything hashable."""


@checked
class Model(NamedTuple):
    """The sequential specification of one key's object: its initial state and the effect of each operation.

    `step(state, operation)` returns every possible next state, or none if the operation's result is impossible in this state.
    An operation without an end may have any result. States must be hashable.

    Example:
        >>> def count(total, operation):  # each call adds one and returns the new total
        ...     is_possible = operation.end is None or operation.result == total + 1
        ...     return [total + 1] if is_possible else []
        >>> first = sim.checks.Operation(client="a", call="add", result=1, start=0, end=2)
        >>> lost = sim.checks.Operation(client="b", call="add", result=1, start=1, end=3)
        >>> sim.checks.is_linearizable([first, lost], sim.checks.Model(0, count)).outcome
        'Fail'
    """

    initial: Hashable
    step: Callable[[ModelState, Operation], Sequence[ModelState]]
    merge_states: Callable[[Sequence[Operation]], Callable[[ModelState], ModelState]] | None = None
    """An optional speed-up. Given a key's history, it returns a function that maps equivalent states to one representative.

    Two states are equivalent if the same sequences of these operations are possible from both.
    """


def _register(value: ModelState, operation: Operation) -> Sequence[ModelState]:
    match operation.call:
        case "read" | "get":
            return _if_result(operation, value, then=value)
        case "write" | "put":
            return (operation.argument,)
        case "delete":
            return (None,)
        case "cas":
            if not isinstance(operation.argument, tuple) or len(operation.argument) != 2:  # noqa: PLR2004  # a pair
                raise ValueError(f"{operation}: the argument of cas must be [expected, new]")
            expected, new = operation.argument
            return _if_result(operation, value == expected, then=new if value == expected else value)
    raise _unknown_call_error(operation, "read, get, write, put, delete, cas")


def check_cas_results(operations: Sequence[Operation]) -> None:
    """Raise `ArgumentTypeError` if a `cas` on a register has a result that is no boolean.

    The search would take it for an impossible result, and blame the system.
    """
    boolean = value_type(bool)
    for operation in operations:
        if operation.call == "cas" and operation.is_ok and not boolean.allows(operation.result):
            raise ArgumentTypeError(f"Operation(result) of `{operation}`", boolean.description, operation.result)


_UNREAD: Final = object()
"""The state of a string or list that no read returns, whatever is appended to it."""


def _appendable(value: ModelState, operation: Operation) -> Sequence[ModelState]:
    match operation.call:
        case "read" | "get":
            return _if_result(operation, value, then=value)
        case "write" | "put":
            return (operation.argument,)
        case "append" if value is _UNREAD:
            return (value,)
        case "append" if isinstance(value, tuple):
            return ((*value, operation.argument),)
        case "append" if isinstance(value, str) and isinstance(operation.argument, str):
            return (value + operation.argument,)
        case "append":
            raise ValueError(f"{operation}: cannot append to {shown(value)}; use the model string for strings, or list")
    raise _unknown_call_error(operation, "read, get, write, put, append")


def _merge_unread(operations: Sequence[Operation]) -> Callable[[ModelState], ModelState]:
    """Return a function that maps a value to `_UNREAD` unless it is a prefix of some result.

    Without this, each of the n! orders of n concurrent appends would be a separate state.
    """
    trie: dict[Any, Any] = {}
    for result in dict.fromkeys(operation.result for operation in operations):
        node = trie
        for item in result if isinstance(result, str | tuple) else ():
            node = node.setdefault(item, {})

    @cache
    def merge(value: ModelState) -> ModelState:
        if not isinstance(value, str | tuple):
            return value
        node = trie
        for item in value:
            if item not in node:
                return _UNREAD
            node = node[item]
        return value

    return merge


def _queue(items: ModelState, operation: Operation) -> Sequence[ModelState]:
    match operation.call:
        case "enqueue":
            return ((*items, operation.argument),)
        case "dequeue":
            return _if_result(operation, items[0] if items else None, then=items[1:])
    raise _unknown_call_error(operation, "enqueue, dequeue")


def _lock(holder: ModelState, operation: Operation) -> Sequence[ModelState]:
    match operation.call:
        case "acquire":
            return (operation.client,) if holder is None else ()
        case "release":
            return (None,) if holder == operation.client else ()
    raise _unknown_call_error(operation, "acquire, release")


def _if_result(operation: Operation, result: Any, *, then: ModelState) -> Sequence[ModelState]:
    """Return the next state if the client got this result, or got none."""
    return (then,) if operation.end is None or operation.result == result else ()


def _unknown_call_error(operation: Operation, known: str) -> ValueError:
    return ValueError(f"{operation.client}: the model does not know the call {operation.call!r}; it knows {known}")


REGISTER: Final = Model(None, _register)
"""A value: `read`, `write`, `delete`, and `cas` with the argument [expected, new] and the result true or false.

With keys it is a key-value map; `get` and `put` are other names of `read` and `write`. Before the first write the value is null.
"""
STRING: Final = Model("", _appendable, _merge_unread)
"""A string, at first empty: `read`, `write`, and `append`, which concatenates."""
LIST: Final = Model((), _appendable, _merge_unread)
"""A list, at first empty: `read`, `write`, and `append`, which adds one item."""
QUEUE: Final = Model((), _queue)
"""First in, first out: `enqueue`, and `dequeue`, whose result is null if the queue is empty."""
LOCK: Final = Model(None, _lock)
"""`acquire` and `release`, each with the end `ok` only if it succeeded."""

MODELS: Final = {"register": REGISTER, "string": STRING, "list": LIST, "queue": QUEUE, "lock": LOCK}


def resolve_model(model: str | Model) -> Model:
    """Return a built-in model by its name, or a user's model, which may be named as `module:NAME`.

    Raises:
        ValueError: If it is neither.
    """
    resolved: object = model
    if isinstance(model, str):
        if model in MODELS:
            return MODELS[model]
        if ":" in model:
            resolved = load_reference(model)
    if not isinstance(resolved, Model):
        message = f"model: {shown(model)} is unknown; choose from {', '.join(MODELS)}, or give a sim.checks.Model"
        raise ValueError(message)  # noqa: TRY004  # usually a misspelt name
    return _validated(resolved)


def _validated(model: Model) -> Model:
    """Wrap a user's model so that an unhashable state raises a clear error, and not one deep in the search."""

    def check(given: Sequence[ModelState], where: Operation | str) -> Sequence[ModelState]:
        try:
            states = tuple(given)
            require_hashable(states)
        except TypeError:
            rule = "a step returns a list of states, and a state is hashable: use tuples and frozensets"
            raise TypeError(f"model: {where} gives {shown(given)}; {rule}") from None
        return states

    check([model.initial], "the initial state")
    return model._replace(step=lambda state, operation: check(model.step(state, operation), operation))


def specialize_model(model: Model, operations: Sequence[Operation]) -> Model:
    """Return the model for the history of one key, with equivalent states merged."""
    if model.merge_states is None:
        return model
    merge = model.merge_states(operations)
    step = model.step
    return Model(model.initial, lambda state, operation: [merge(after) for after in step(state, operation)])
