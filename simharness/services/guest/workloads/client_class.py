"""Check the user's client class against the calls of a workload, before any client exists."""

import inspect
from collections.abc import Callable, Sequence
from difflib import get_close_matches
from functools import partial
from typing import Any, Final

from simharness.services.guest.workloads.calls import Call
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown

WHERE: Final = "world.check_workload"
CONNECT: Final = Call("connect", is_optional=True)
CLOSE: Final = Call("close", is_optional=True)
IS_LEADER: Final = Call("is_leader", returns=Any, is_optional=True)
_TYPO_SIMILARITY: Final = 0.85
"""`is_leeder` counts as a typo of `is_leader`, but `leader` does not."""


class ClientClass:
    """A client class that has the methods of a workload.

    Args:
        create: The class, or a `functools.partial` of it. It takes the name of a member.
        calls: The calls of the workload.

    Raises:
        ArgumentError: If a method is missing or misspelt, or does not take the arguments of its call.
    """

    def __init__(self, create: Callable[[str], Any], calls: Sequence[Call]) -> None:
        self.create = create
        self._class = create.func if isinstance(create, partial) else create
        if not inspect.isclass(self._class):
            rule = f"must be a class, or a `functools.partial` of one, not {shown(create)}"
            raise ArgumentError(f"{WHERE}(client)", rule)
        self.name: str = self._class.__name__
        if not _accepts(create, ["member"]):
            raise ArgumentError(WHERE, f"{self.name} needs `def __init__(self, member)`, which gets a host name")

        expected = [*calls, CONNECT, CLOSE, IS_LEADER]
        expected_names = [call.name for call in expected]
        public_methods = [name for name, _ in inspect.getmembers(self._class, callable) if not name.startswith("_")]
        self._unused_methods = [name for name in public_methods if name not in expected_names]
        for call in expected:
            self._check(call)
        self.calls = {call.name: call for call in calls if self.has(call)}
        """The calls of the workload that the class has, by name."""
        self._absent_calls = [call for call in calls if not self.has(call)]
        methods = [getattr(self._class, call.name) for call in expected if self.has(call)]
        self.is_async = any(_is_async(method) for method in methods)
        plain_calls = [name for name in self.calls if not _is_async(getattr(self._class, name))]
        if self.is_async and plain_calls:
            rule = f"{self.name} has async methods, so write `async def {plain_calls[0]}`. It would block the other clients"
            raise ArgumentError(WHERE, rule)

    def check_instance(self, instance: object) -> None:
        """Raise `TypeError` if only the instance has an optional method of the workload, which would never be called."""
        for call in self._absent_calls:
            if call.name in getattr(instance, "__dict__", ()):
                raise TypeError(f"define `{call}` in the class {self.name}, instead of assigning it")

    def has(self, call: Call) -> bool:
        """Return whether the class has a method for a call."""
        return hasattr(self._class, call.name)

    def _check(self, call: Call) -> None:
        if self.has(call):
            method = getattr(self._class, call.name)
            # The signature of any other descriptor may or may not have `self`, so its first call has to tell.
            is_plain = inspect.isfunction(inspect.getattr_static(self._class, call.name))
            has_wrong_parameters = is_plain and not _accepts(method, ["self", *call.parameters])
            if has_wrong_parameters or inspect.isgeneratorfunction(method) or inspect.isasyncgenfunction(method):
                raise ArgumentError(WHERE, f"{self.name}.{call.name} must be a method `{call}`, without `yield`")
        elif not call.is_optional:
            hint = "".join(
                f". Did you mean `{name}`?" for name in get_close_matches(call.name, self._unused_methods, 1)
            )
            raise ArgumentError(WHERE, f"{self.name} lacks the method `{call}`, which the workload calls{hint}")
        elif typos := self._typos_of(call.name):
            rule = f"Rename it to `{call.name}`, or to `_{typos[0]}` if it is a helper"
            raise ArgumentError(WHERE, f"{self.name}.{typos[0]} looks like a typo, and would never be called. {rule}")

    def _typos_of(self, name: str) -> list[str]:
        """Return the closest misspelling of a name, if any. `reconnect` is a word of its own, not a typo of `connect`."""
        candidates = [method for method in self._unused_methods if name not in method]
        return get_close_matches(name, candidates, 1, _TYPO_SIMILARITY)


def _is_async(method: Any) -> bool:
    """Return whether a method is async, also if a decorator hides that."""
    return inspect.iscoroutinefunction(inspect.unwrap(method, stop=inspect.iscoroutinefunction))


def _accepts(function: Any, arguments: Sequence[str]) -> bool:
    try:
        inspect.signature(function).bind(*arguments)
    except TypeError:
        return False
    except ValueError:  # a function of C has no signature, so its first call has to tell
        return True
    return True
