"""Check the user's client class against the calls of a workload, before any client exists."""

import inspect
from collections.abc import Callable, Sequence
from difflib import get_close_matches
from functools import partial
from typing import Any, Final

from simharness.services.guest.workloads.calls import ACTION_MARK, Call
from simharness.services.shared.operator_faults import REPLACE_MEMBER
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import shown

WHERE: Final = "world.check_workload"
CONNECT: Final = Call("connect", is_optional=True)
CLOSE: Final = Call("close", is_optional=True)
IS_LEADER: Final = Call("is_leader", returns=Any, is_optional=True)
STATUS: Final = Call("status", returns=Any, is_optional=True)
REMOVE_MEMBER: Final = Call("remove_member", ("member",), is_optional=True)
ADD_MEMBER: Final = Call("add_member", ("member",), is_optional=True)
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

        class_methods = dict(inspect.getmembers(self._class, callable))
        self.actions = [name for name, method in class_methods.items() if getattr(method, ACTION_MARK, None) is True]
        """The names of its operator actions."""
        self._workload_names = [call.name for call in calls]
        self._extras = [call for call in (STATUS, REMOVE_MEMBER, ADD_MEMBER) if call.name not in self._workload_names]
        """The optional methods of all workloads, unless this one has a call of the same name."""
        expected = [*calls, CONNECT, CLOSE, IS_LEADER, *self._extras]
        self._check_names_of_actions([*[call.name for call in expected], REPLACE_MEMBER])
        expected += map(Call, self.actions)
        expected_names = [call.name for call in expected]
        self._unused_methods = [name for name in class_methods if name not in expected_names and name[0] != "_"]
        for call in expected:
            self._check(call)
        if self.has(REMOVE_MEMBER) != self.has(ADD_MEMBER):
            raise ArgumentError(WHERE, f"{self.name} needs both `{REMOVE_MEMBER}` and `{ADD_MEMBER}`, or neither")
        self.calls = {call.name: call for call in calls if self.has(call)}
        """The calls of the workload that the class has, by name."""
        self._absent_calls = [call for call in calls if not self.has(call)]
        methods = [getattr(self._class, call.name) for call in expected if self.has(call)]
        self.is_async = any(_is_async(method) for method in methods)
        requests = [*self.calls, *self.actions, *[call.name for call in self._extras if self.has(call)]]
        plain_calls = [name for name in requests if not _is_async(getattr(self._class, name))]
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
        if call in (STATUS, REMOVE_MEMBER, ADD_MEMBER):
            return call in self._extras and callable(getattr(self._class, call.name, None))
        return getattr(self._class, call.name, None) is not None

    def mentions(self, name: str) -> bool:
        """Return whether the class replaces a method of a preset, or turns it off with None."""
        is_own = name in self.actions or any(call.name == name and self.has(call) for call in self._extras)
        return is_own or getattr(self._class, name, True) is None

    def _check_names_of_actions(self, reserved: Sequence[str]) -> None:
        for name in self.actions:
            if name in reserved:
                raise ArgumentError(
                    WHERE, f"{self.name}.{name} cannot be an action. Remove its decorator, or rename it"
                )

    def _check(self, call: Call) -> None:
        if call is STATUS and isinstance(getattr(self._class, call.name, None), property):
            rule = f"must be a method `{call}`, not a property. If it is a helper, rename it to `_{call.name}`"
            raise ArgumentError(WHERE, f"{self.name}.{call.name} {rule}")
        if self.has(call):
            method = getattr(self._class, call.name)
            # The signature of any other descriptor may or may not have `self`, so its first call has to tell.
            is_plain = inspect.isfunction(inspect.getattr_static(self._class, call.name))
            has_wrong_parameters = is_plain and not _accepts(method, ["self", *call.parameters])
            if has_wrong_parameters or inspect.isgeneratorfunction(method) or inspect.isasyncgenfunction(method):
                advice = f". If it is a helper, rename it to `_{call.name}`" if call.is_optional else ""
                rule = f"{self.name}.{call.name} must be a method `{call}`, without `yield`{advice}"
                raise ArgumentError(WHERE, rule)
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
        swapped = [method for method in candidates if sorted(method) == sorted(name)]
        return swapped or get_close_matches(name, candidates, 1, _TYPO_SIMILARITY)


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
