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
from typing import Annotated, Any, Final

from msgspec.structs import replace

from simharness.support.checked_struct import CheckedStruct
from simharness.support.safe_repr import shown

EVENT: Final = "Operation"
INVOKE: Final = "invoke"
ENDS: Final = ("ok", "fail", "unknown")
TRANSACTION: Final = "transaction"
"""The call of an operation whose argument is a list of steps, and whose result has an entry for each step."""
_SHOWN_HEAD: Final = 2
_SHOWN_TAIL: Final = 5


Time = Annotated[Any, Real]
"""A number from a clock that all clients share, in any unit. Times are only compared."""


class Operation(CheckedStruct, frozen=True, kw_only=True):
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
        """Return the client and its call: `x: put(k1, 7) -> ok`."""
        return f"{client_text(self)}: {call_text(self)}"


def client_text(operation: Operation) -> str:
    """Return the client, with the member that it asked if that is known."""
    return str(operation.client) if operation.member is None else f"{operation.client} at {operation.member}"


def call_text(operation: Operation) -> str:
    """Return the call with its outcome, as in `put(k1, 7) -> ok`."""
    outcome = "unknown" if operation.end is None else format_value(operation.result)
    ending = f" -> {'refused' if operation.is_refused else outcome}"
    if _has_steps(operation):
        return f"{operation.call}({_format_steps(operation)}){'' if operation.is_ok else ending}"
    given = ", ".join(format_value(value) or "''" for value in (operation.key, operation.argument) if value is not None)
    return f"{operation.call}({given}){ending}"


def is_step(step: object) -> bool:
    """Tell whether a value has the shape of a transaction's step: `("append", key, value)` or `("read", key, None)`."""
    match step:
        case ("append", _, _) | ("read", _, None):
            return True
        case _:
            return False


def _has_steps(operation: Operation) -> bool:
    """Tell whether an operation is a well-formed transaction. A user's model may give that call another meaning."""
    steps = operation.argument
    if operation.call != TRANSACTION or not isinstance(steps, list | tuple) or not all(map(is_step, steps)):
        return False
    return not operation.is_ok or (isinstance(operation.result, list | tuple) and len(operation.result) == len(steps))


def _format_steps(operation: Operation) -> str:
    texts = []
    for position, (call, key, element) in enumerate(operation.argument):
        if call == "append":
            texts.append(f"append({key}, {format_value(element)})")
        elif operation.is_ok:
            result = operation.result[position]
            texts.append(f"read({key}) -> {format_elements(() if result is None else result)}")
        else:
            texts.append(f"read({key})")
    return ", ".join(texts)


def format_value(value: object) -> str:
    """Return `str(value)`, but show a tuple as the list that it was before `frozen`."""
    return str(_with_lists(value))


def _with_lists(value: Any) -> Any:
    return [_with_lists(item) for item in value] if type(value) in (list, tuple) else value


def format_elements(elements: object) -> str:
    """Return the result of a transaction's read, without the middle of a long list."""
    if not isinstance(elements, list | tuple) or len(elements) <= _SHOWN_HEAD + _SHOWN_TAIL + 1:
        return format_value(elements)
    head = format_value(elements[:_SHOWN_HEAD]).removesuffix("]")
    tail = format_value(elements[-_SHOWN_TAIL:]).removeprefix("[")
    return f"{head}, ..., {tail}"


def normalize_history(history: Iterable[Operation]) -> list[Operation]:
    """Validate a user's history, and return a copy in which all values are hashable.

    Raises:
        TypeError: If an item is not an `Operation`, or a value is unhashable.
        ValueError: If an operation ends before it starts.
    """
    operations = []
    item: object
    for index, item in enumerate(history):
        if not isinstance(item, Operation):
            raise TypeError(f"history[{index}] is {shown(item)}; write sim.checks.Operation(client=..., call=..., ...)")
        end = item.start if item.end is None else item.end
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
