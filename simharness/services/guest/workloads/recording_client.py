"""Record the operations of a workload's clients, both in a list for the judge and as events for the report."""

import itertools
import threading
import time
from collections.abc import Callable, Iterable
from copy import deepcopy
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from simharness.services.guest.peer_channel import record
from simharness.services.guest.workloads.calls import Call
from simharness.services.guest.workloads.connection import Connection, NoResultError
from simharness.simulator.checks.histories.operations import EVENT, INVOKE, Operation


class CallError(NamedTuple):
    """A call without a result."""

    start_ns: int
    end_ns: int
    text: str
    is_timeout: bool
    is_abandoned: bool
    """Both are as in `NoResultError`."""


class Recorder:
    """The history of one run, which all clients share. The `id` of an operation is its index in `operations`."""

    def __init__(self) -> None:
        self.operations: list[Operation] = []
        """In the order of their start. An operation has no end until it has an outcome."""
        self.last_errors: dict[str, dict[str, str]] = {}
        """For each call, the latest error at each member. The most recent is last."""
        self.errors: dict[int, CallError] = {}
        """By the id of each operation without a result."""
        self.values = itertools.count(1)
        self._lock = threading.Lock()

    def begin(self, client: str, member: str, call: Call, arguments: tuple[object, ...]) -> int:
        """Record the start of an operation, and return its id."""
        key = None
        if call.parameters[:1] == ("key",):
            key = arguments[0]
            arguments = arguments[1:]
        argument = arguments[0] if len(arguments) == 1 else arguments or None
        request: dict[str, Any] = {
            "client": client,
            "member": member,
            "call": call.name,
            "key": key,
            "argument": argument,
        }
        with self._lock:
            number = len(self.operations)
            self.operations.append(Operation(**request, start=time.monotonic_ns(), end=None))
        record(EVENT, type=INVOKE, id=number, **request)
        return number

    def succeed(self, number: int, call: Call, result: object) -> None:
        """Record the result of an operation. The event has none if the workload ignores it."""
        operation = self.operations[number]
        self.operations[number] = replace(operation, result=deepcopy(result), end=time.monotonic_ns())
        fields = {} if call.returns is None else {"result": result}
        record(EVENT, type="ok", id=number, client=operation.client, **fields)

    def fail(self, number: int, error: NoResultError) -> None:
        """Record that an operation was refused, or that its outcome stays unknown."""
        operation = self.operations[number]
        self.errors[number] = CallError(
            operation.start, time.monotonic_ns(), str(error), error.is_timeout, error.is_abandoned
        )
        if error.is_refused:
            self.operations[number] = replace(operation, is_refused=True, end=time.monotonic_ns())
        errors = self.last_errors.setdefault(operation.call, {})
        errors.pop(str(operation.member), None)
        errors[str(operation.member)] = str(error)
        outcome = "fail" if error.is_refused else "unknown"
        record(EVENT, type=outcome, id=number, client=operation.client, error=str(error))

    def ids_of(self, operations: Iterable[Operation]) -> list[int]:
        """Return the ids of operations that a checker cites.

        A checker may cite copies with other values, but it must keep `client`, `start` and `end`.

        Raises:
            ValueError: If an operation is not part of the history.
        """
        ids = {(known.client, known.start, known.end): number for number, known in enumerate(self.operations)}
        identities = [(operation.client, operation.start, operation.end) for operation in operations]
        if not all(identity in ids for identity in identities):
            raise ValueError(
                "the judgement cites an operation that is not in the history. Keep its client and its times"
            )
        return [ids[identity] for identity in identities]


class RecordingClient:
    """The client that a workload gets. It has a method for each of the workload's calls, which also records the operation.

    Example:
        >>> def step(self, client: sim.workloads.RecordingClient):
        ...     client.write("x", client.unique_value())
    """

    name: str
    """Its name in `Operation.client`, such as `c1`."""
    member: str
    """The member that it asks."""

    def __init__(self, name: str, connection: Connection, recorder: Recorder) -> None:
        self.name = name
        self.member = connection.member
        self._connection = connection
        self._recorder = recorder

    @property
    def history(self) -> list[Operation]:
        """The operations of all clients so far."""
        return list(self._recorder.operations)

    def unique_value(self) -> int:
        """Return a positive integer that no client has had yet, so that a read shows which write it has seen.

        Example:
            >>> def step(self, client):
            ...     client.add(client.unique_value())
        """
        return next(self._recorder.values)

    def __getattr__(self, name: str) -> Callable[..., Any]:
        """Return the method for a call of the workload."""
        calls = self._connection.client_class.calls
        if name not in calls:
            raise AttributeError(f"the client has no call {name!r}; the workload's `calls` give it {', '.join(calls)}")
        return partial(self._perform, calls[name])

    def _perform(self, call: Call, *arguments: object) -> Any:
        if len(arguments) != len(call.parameters):
            raise TypeError(f"the workload declares `{call}`, but passes {len(arguments)} arguments")
        number = self._recorder.begin(self.name, self.member, call, arguments)
        try:
            result = self._connection.call(call, *arguments)
        except NoResultError as error:
            self._recorder.fail(number, error)
            raise
        self._recorder.succeed(number, call, result)
        return result
