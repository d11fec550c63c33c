"""Operations of clients, and how a run records them.

A client records the event `Operation` when it starts an operation and when it ends one:

    {"kind": "Operation", "type": "invoke", "id": 7, "call": "put", "key": "x", "argument": 5}
    {"kind": "Operation", "type": "ok", "id": 7, "result": null}

`type` at the end is `ok`, `fail` (it has certainly not happened) or `unknown` (it may have happened, or may still happen).
`id` tells the open operations of one client apart. `key`, `argument` and `result` may be left out. The names are those of Jepsen,
whose `info` is `unknown` here.

The client is the host that records the event. A host with several clients, such as the test peer of a workload, names the `client`
in both events. It adds the `member` that it asks to the first event, and the `error`, if any, to the second.
"""

from collections.abc import Hashable, Iterable, Mapping
from numbers import Real
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from simharness.support.safe_repr import shown

EVENT: Final = "Operation"
INVOKE: Final = "invoke"
ENDS: Final = ("ok", "fail", "unknown")


Time = Any
"""A number from a clock that all clients share, in any unit. Times are only compared."""


class Operation(Struct, frozen=True, kw_only=True):
    """One operation by one client.

    Example:
        >>> timed_out = sim.checks.Operation(client="a", call="put", argument=1, start=0.0, end=None)
        >>> read = sim.checks.Operation(client="b", call="get", result=1, start=5.0, end=5.2)
        >>> sim.checks.is_linearizable([timed_out, read]).outcome  # the put took effect
        'Pass'
    """

    client: Hashable
    """The name or number of a thread or task. If its next operation starts just as this one ends, this one comes first."""
    member: str | None = None
    """The member of the cluster that the client asked. It is only for reports."""
    call: str
    key: Any = None
    argument: Any = None
    result: Any = None
    """The value that the client received. It is meaningless if `end` is None."""
    start: Time
    """A time before the request was sent."""
    end: Time | None
    """A time after the reply arrived. None if the result is unknown: the operation may take effect later, or never."""
    is_refused: bool = False
    """Whether the operation certainly had no effect, such as an aborted transaction."""

    @property
    def is_ok(self) -> bool:
        """Whether the client received a result."""
        return self.end is not None and not self.is_refused

    def __str__(self) -> str:
        """Return the operation as a call: `x: put(k1, 7) -> ok`."""
        given = ", ".join(str(value) or "''" for value in (self.key, self.argument) if value is not None)
        place = "" if self.member is None else f" at {self.member}"
        outcome = "unknown" if self.end is None else self.result
        return f"{self.client}{place}: {self.call}({given}) -> {'refused' if self.is_refused else outcome}"


def normalize_history(history: Iterable[Operation]) -> list[Operation]:
    """Validate a user's history, and return a copy in which all values are hashable.

    Raises:
        TypeError: If an item is not an `Operation`, a time is not a number, or a value is unhashable.
        ValueError: If an operation ends before it starts.
    """
    operations = []
    item: object
    for index, item in enumerate(history):
        if not isinstance(item, Operation):
            raise TypeError(f"history[{index}] is {shown(item)}; write sim.checks.Operation(client=..., call=..., ...)")
        end = item.start if item.end is None else item.end
        if not (isinstance(item.start, Real) and isinstance(end, Real)):
            raise TypeError(f"history[{index}] has the times {shown(item.start)} and {shown(item.end)}; use numbers")
        if not item.start <= end:  # NaN too
            raise ValueError(f"history[{index}] starts at {item.start} and ends at {item.end}; use one monotonic clock")
        try:
            key = frozen(item.key)
            argument = frozen(item.argument)
            result = frozen(item.result)
            require_hashable((item.client, key, argument, result))
        except TypeError as error:
            rule = "use hashable values, or lists, sets and dictionaries of them; the keys of a dictionary must be sortable"
            raise TypeError(f"history[{index}] has a value that cannot be compared ({error}); {rule}") from None
        operations.append(replace(item, key=key, argument=argument, result=result))
    return operations


def require_hashable(value: object) -> None:
    """Raise `TypeError` if a value, or one inside it, cannot be hashed."""
    dict.fromkeys([value])


def read_operations(events: Iterable[tuple[str | None, Mapping[str, Any]]]) -> list[Operation]:
    """Return the operations of a run, in the order in which they started.

    Args:
        events: The host and the event of each record, in the order of the run. Other events are skipped.
            The position of an event here is the `start` or `end` of its operation.

    Raises:
        ValueError: If an event has an unknown type, or ends an operation that has not started.
    """
    operations: dict[int, Operation] = {}
    pending_starts: dict[tuple[str, Any], int] = {}
    for position, (host, event) in enumerate(events):
        if event["kind"] != EVENT:
            continue
        client = event.get("client") or host or ""
        event_type = event.get("type")
        identity = (client, frozen(event.get("id")))
        if event_type == INVOKE:
            # A client that was restarted may use an id again. The outcome of the earlier operation stays unknown.
            pending_starts[identity] = position
            key = frozen(event.get("key"))
            argument = frozen(event.get("argument"))
            operations[position] = Operation(
                client=client,
                member=event.get("member"),
                call=event["call"],
                key=key,
                argument=argument,
                start=position,
                end=None,
            )
        elif event_type not in ENDS:
            choices = ", ".join([INVOKE, *ENDS])
            raise ValueError(f"{host}: an operation has the type {event_type!r}; choose from {choices}")
        elif identity not in pending_starts:
            raise ValueError(f"{host}: operation {event.get('id')!r} ends, but it has not started, or has ended before")
        else:
            start = pending_starts.pop(identity)
            if event_type == "ok":
                operations[start] = replace(operations[start], result=frozen(event.get("result")), end=position)
            elif event_type == "fail":
                operations[start] = replace(operations[start], end=position, is_refused=True)
    return list(operations.values())


class _Object(tuple[tuple[str, Any], ...]):
    """A JSON object as sorted pairs. It never equals an array."""

    __slots__ = ()
    __hash__ = tuple.__hash__

    def __eq__(self, other: object) -> bool:
        return type(other) is _Object and super().__eq__(other)

    def __ne__(self, other: object) -> bool:
        return not self == other


def frozen(value: Any) -> Any:
    """Return a value in a form that can be hashed: lists as tuples, dictionaries as sorted pairs, sets as frozensets."""
    if value is None or isinstance(value, (str, int)):  # fast path: the `Mapping` test is slow
        return value
    if isinstance(value, list | tuple):
        return tuple([frozen(item) for item in value])
    if isinstance(value, Mapping):
        return _Object(sorted((name, frozen(item)) for name, item in value.items()))
    return frozenset(value) if isinstance(value, set) else value
