"""A host kind for protocols whose messages are JSON: it needs a class for the hosts, and nothing else."""

import json
from collections.abc import Callable, Sequence
from typing import Any, NoReturn

from simharness.model.host import Action, Host, HostContext, Kind, Wire


class JsonKind(Kind):
    """A kind of host whose messages are values that JSON can express.

    `build` makes a host from a `HostContext`; a class with `__init__(context)` will do. The host needs the method
    `recv(message, now_ns)`. It may have `tick(now_ns)`, and `snapshot()`, which returns its state as a JSON object in bytes.
    Without `snapshot` the state is those attributes that JSON can express, without floats.

    If a message is an object with the field `kind`, that is its type in bundles, and in the faults that hit one type of message.

    Args:
        kind_tag: The name in scenario files: `module:attribute` of this object, or the name that an entry point gives it.
        build: The function or class that makes a host.
        event_kinds: The kinds of events that the hosts record. If they are given, misspelt names in assertions are reported.
    """

    def __init__(
        self, kind_tag: str, build: Callable[[HostContext], Any], *, event_kinds: Sequence[str] | None = None
    ) -> None:
        self.kind_tag, self._build = kind_tag, build
        self.codec = self
        self.event_kinds = None if event_kinds is None else tuple(event_kinds)

    def encode(self, message: Any) -> Wire:
        """Encode a message.

        Raises:
            TypeError: If JSON cannot express it.
            ValueError: If it contains itself, or text that is no Unicode.
        """
        tag = message.get("kind") if isinstance(message, dict) else None
        return Wire(
            tag if isinstance(tag, str) else "message",
            json.dumps(message, ensure_ascii=False, separators=(",", ":")).encode(),
        )

    def decode(self, wire: Wire) -> Any:
        """Decode a message.

        Raises:
            ValueError: If it is no JSON.
        """
        return json.loads(wire.payload)

    def frame_overhead(self, tag: str) -> int:
        """Return what a transport adds to each message: nothing."""
        del tag
        return 0

    def new(self, context: HostContext) -> Host:
        """Build a host, and add the methods that it does not have."""
        host = self._build(context)
        if getattr(host, "id", context.host_id) != context.host_id:
            raise ValueError("the attribute `id` of a host is the name of its peer; call yours otherwise")
        host.id, host.kind_tag = context.host_id, self.kind_tag
        if not hasattr(host, "tick"):
            host.tick = _no_tick
        if not hasattr(host, "snapshot"):
            host.snapshot = lambda: _state(host)
        made: Host = host
        return made


def _no_tick(_now_ns: int) -> Sequence[Action]:
    return ()


def _state(host: object) -> bytes:
    """Return the attributes of a host that JSON can express without floats."""
    state = {}
    for name, value in vars(host).items():
        try:
            state[name] = json.loads(json.dumps(value), parse_float=_refuse, parse_constant=_refuse)
        except (TypeError, ValueError):
            continue
    return json.dumps(state).encode()


def _refuse(text: str) -> NoReturn:
    raise ValueError(text)
