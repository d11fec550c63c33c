"""Hooks: the points at which a plugin refines what the core does.

Each hook is a `Hook`, whose type and docstring are the contract. It is defined beside the code that it refines. A plugin names
its function in `Plugin.hooks`, and that function is imported on first use. docs/internals/architecture.md lists all hooks.

A plugin *takes part* in a scenario if it provides one of its host kinds, or a driver of its table `[test]`.
Only such plugins are asked, except by a caller that has no scenario.
"""

from collections.abc import Iterable
from functools import cache
from typing import Generic, TypeVar, cast

from simharness.simulator.plugins.plugin import HookName, Plugin
from simharness.simulator.plugins.registry import driver_plugins, plugin_of_kind, plugins
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.code_reference import load_reference

_Function = TypeVar("_Function")


class Hook(Generic[_Function]):
    """Finds the functions that plugins have registered under one name."""

    def __init__(self, name: HookName) -> None:
        self._name: HookName = name

    def of_scenario(self, scenario: Scenario) -> list[_Function]:
        """Return the functions of the plugins that take part in a scenario. Those of `driver_plugins` come last."""
        owners = [plugin_of_kind(tag) for tag in dict.fromkeys(peer.kind for peer in scenario.peers)]
        if scenario.test is not None:
            owners += driver_plugins()
        return self._functions(owners)

    def of_kind(self, tag: str) -> list[_Function]:
        """Return the function of the plugin that provides a host kind, if it has one."""
        return self._functions([plugin_of_kind(tag)])

    def of_all_plugins(self) -> list[_Function]:
        """Return the functions of all plugins, for a caller that has no scenario."""
        return self._functions(plugins().values())

    def _functions(self, owners: Iterable[Plugin | None]) -> list[_Function]:
        references = [owner.hooks[self._name] for owner in owners if owner and self._name in owner.hooks]
        return [cast("_Function", _load(reference)) for reference in dict.fromkeys(references)]


@cache
def _load(reference: str) -> object:
    return load_reference(reference, field="hook", installed_only=True)
