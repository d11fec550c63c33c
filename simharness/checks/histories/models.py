"""Models: what an object does if operations come one after the other.

A model is an initial state and a function `step(state, operation)`. The function returns every state that may follow, and none
if the operation cannot have its result in this state. An operation without an end may have any result. States must be hashable.
A model describes the object of one key: operations on different keys do not affect each other.
"""

from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final, NamedTuple

from simharness.checks.histories.operations import Operation

ModelState = Any
"""Anything hashable."""


class Model(NamedTuple):
    """A sequential object: its first state, and the effect of each operation."""

    initial: Hashable
    step: Callable[[ModelState, Operation], Sequence[ModelState]]


def _register(value: ModelState, operation: Operation) -> Sequence[ModelState]:
    match operation.call:
        case "read" | "get":
            return _if_result(operation, value, then=value)
        case "write" | "put":
            return (operation.argument,)
        case "delete":
            return (None,)
        case "cas":
            expected, new = operation.argument
            return _if_result(operation, value == expected, then=new if value == expected else value)
    raise _unknown(operation, "read, get, write, put, delete, cas")


def _queue(items: ModelState, operation: Operation) -> Sequence[ModelState]:
    match operation.call:
        case "enqueue":
            return ((*items, operation.argument),)
        case "dequeue":
            return _if_result(operation, items[0] if items else None, then=items[1:])
    raise _unknown(operation, "enqueue, dequeue")


def _lock(holder: ModelState, operation: Operation) -> Sequence[ModelState]:
    match operation.call:
        case "acquire":
            return (operation.client,) if holder is None else ()
        case "release":
            return (None,) if holder == operation.client else ()
    raise _unknown(operation, "acquire, release")


def _if_result(operation: Operation, result: Any, *, then: ModelState) -> Sequence[ModelState]:
    """Return the next state if the client got this result, or got none."""
    return (then,) if operation.end is None or operation.result == result else ()


def _unknown(operation: Operation, known: str) -> ValueError:
    return ValueError(f"{operation.client}: the model does not know the call {operation.call!r}; it knows {known}")


REGISTER: Final = Model(None, _register)
"""A value: `read`, `write`, `delete`, and `cas` with the argument [expected, new] and the result true or false.

With keys it is a key-value map; `get` and `put` are other names of `read` and `write`. Before the first write the value is null.
"""
QUEUE: Final = Model((), _queue)
"""First in, first out: `enqueue`, and `dequeue`, whose result is null if the queue is empty."""
LOCK: Final = Model(None, _lock)
"""`acquire` and `release`, each with the end `ok` only if it succeeded."""

MODELS: Final = {"register": REGISTER, "queue": QUEUE, "lock": LOCK}
