"""A request and its reply, as places in the two byte streams of a connection."""

from collections.abc import Callable
from typing import NamedTuple

from simharness.model.call_trace import Effect
from simharness.processes.protocols.payloads import PayloadFrame

Describe = Callable[[bytes], str]
"""Returns the text of a value inside a message, such as a body."""


class Exchange(NamedTuple):
    """A request and its reply. Either may be missing: the server can push a message, and may never reply."""

    request: PayloadFrame | None
    reply: PayloadFrame | None
    effect: Effect = "routine"
    is_error: bool = False
    transaction: int = 0
    """The number of its transaction in this connection, from 1 on; 0 outside of one."""
    expects_reply: bool = True
