"""The contract between a workload and the user's client class.

A *call* is a method of the client class, and an *operation* is one use of a call. As in Jepsen, an operation that returns
has happened, and one that raises `Refused` has not. After any other error, or a timeout, the outcome is unknown.
"""

import inspect
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeVar

from simharness.support.checked import checked
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown

_Method = TypeVar("_Method", bound=Callable[..., Any])


class Refused(Exception):  # noqa: N818  # it is an answer of the server, not an error of the test
    """A client raises this if its operation has certainly had no effect, such as an aborted transaction.

    The checker then knows that no read may see the operation. If in doubt, let the original error propagate.

    Example:
        >>> def write(self, key, value):
        ...     if self.store.put(key, value) == "not the leader":
        ...         raise sim.workloads.Refused("not the leader")
    """


@checked
class Call(NamedTuple):
    """A method that a workload expects of the client class.

    Example:
        >>> read = sim.workloads.Call("read", ("key",), returns=int | None)
        >>> str(read)
        'read(self, key)'
    """

    name: str
    parameters: tuple[str, ...] = ()
    """If the first is named `key`, it becomes `Operation.key`. The others become `Operation.argument`, several as a tuple."""
    returns: Any = None
    """The type of the result, such as `list[int]`. A result of another type is an error. With None, the result is ignored."""
    is_optional: bool = False
    """Whether a client class may lack the method. The workload then asks with `hasattr`."""
    undo: str | None = None
    """The method to call if this one returns after its timeout, with a result other than None or False. It is not recorded."""

    def __str__(self) -> str:
        """Return the method's signature."""
        return f"{self.name}({', '.join(['self', *self.parameters])})"


ACTION_MARK: Final = "is_simharness_action"


def action(method: _Method) -> _Method:
    """Declare a method of a client as an operator action, such as a compaction or a switchover.

    The search calls it during the faults, at any member, and aims faults just after it. The system must keep its guarantees.
    Raise `Refused` if the action does not apply now. The method takes no arguments, and its result is ignored.

    Example:
        >>> class Client:
        ...     @sim.workloads.action
        ...     def snapshot(self):
        ...         self.redis.bgsave()
    """
    if not inspect.isfunction(method):
        raise ArgumentError("sim.workloads.action", f"must decorate a method, not {shown(method)}")
    setattr(method, ACTION_MARK, True)
    return method
