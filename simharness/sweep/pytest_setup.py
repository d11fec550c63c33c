"""Detects set-up code that pytest would run implicitly around a test.

That means autouse fixtures, `usefixtures` marks, xunit-style functions such as `setup_module`, and hooks that can change a verdict.
`simharness sweep` runs a test without pytest, so it skips this code and may test something other than
what pytest would. `scenario_targets.py` therefore does not let such a sweep count as a Pass.
"""

from collections.abc import Mapping
from inspect import getattr_static, getmembers_static
from typing import Any, Final
from unittest import TestCase

from simharness.support.code_reference import load_reference
from simharness.support.project import VERDICT_HOOKS

_SETUP_FUNCTIONS: Final = (
    *(f"{step}_{scope}" for step in ("setup", "teardown") for scope in ("module", "function", "class", "method")),
    *(f"{step}{scope}" for step in ("setUp", "tearDown") for scope in ("", "Module", "Class")),
    *VERDICT_HOOKS,
)
_FIXTURE_MARKERS: Final = ("_fixture_function_marker", "_pytestfixturefunction")
"""Where pytest stores the arguments of `fixture`, from version 8.4 on and before it. It has no public way to read them."""


def has_setup(module: Mapping[str, Any]) -> bool:
    """Return whether a module, one of its classes, or one of its `pytest_plugins` declares set-up code.

    `module` is the dictionary of the module's globals.
    """
    if _declares_setup(module):
        return True
    # `isinstance` would read `__class__`, which evaluates lazy objects.
    classes = [value for value in module.values() if issubclass(type(value), type)]
    if any(_declares_setup(_members(cls)) for cls in classes):
        return True
    plugins = module.get("pytest_plugins", ())
    if isinstance(plugins, str):
        plugins = plugins.split(",")
    # `pytester` is built into pytest, and cannot be imported under that name.
    return any(has_setup(load_reference(f"{name}:__dict__")) for name in plugins if name != "pytester")


def _members(cls: type) -> dict[str, Any]:
    """Return the members of a class, without the empty methods that it inherits from `TestCase`."""
    return {name: value for name, value in getmembers_static(cls) if value is not getattr_static(TestCase, name, None)}


def _declares_setup(names: Mapping[str, Any]) -> bool:
    # `getattr` would run the code of lazy objects, such as the settings of Django.
    fixtures = [getattr_static(value, marker, None) for value in names.values() for marker in _FIXTURE_MARKERS]
    marks = [names.get("pytestmark"), *[getattr_static(value, "pytestmark", None) for value in names.values()]]
    return (
        any(name in names for name in _SETUP_FUNCTIONS)
        or any(getattr(fixture, "autouse", False) for fixture in fixtures)
        or any(map(_uses_fixtures, marks))
    )


def _uses_fixtures(mark: object) -> bool:
    if isinstance(mark, list | tuple):
        return any(map(_uses_fixtures, mark))
    return getattr(mark, "name", None) == "usefixtures"
