"""Finds the set-up that pytest would run around a test, and that a sweep cannot run."""

from collections.abc import Mapping
from inspect import getattr_static, getmembers_static
from typing import Any, Final
from unittest import TestCase

from simharness.support.code_reference import load_reference

_SETUP_FUNCTIONS: Final = (
    *(f"{step}_{scope}" for step in ("setup", "teardown") for scope in ("module", "function", "class", "method")),
    *(f"{step}{scope}" for step in ("setUp", "tearDown") for scope in ("", "Module", "Class")),
)
_FIXTURE_MARKERS: Final = ("_fixture_function_marker", "_pytestfixturefunction")
"""Where pytest stores the arguments of `fixture`, from version 8.4 on and before it. It has no public way to read them."""


def has_setup(module: Mapping[str, Any]) -> bool:
    """Tell whether the globals of a module declare set-up: themselves, in a test or a class, or in their `pytest_plugins`."""
    plugins = module.get("pytest_plugins", ())
    plugins = plugins.split(",") if isinstance(plugins, str) else plugins
    classes = [value for value in module.values() if issubclass(type(value), type)]
    return (
        _declares_setup(module)
        or any(_declares_setup(_members(kind)) for kind in classes)
        or any(has_setup(load_reference(f"{name}:__dict__")) for name in plugins if name != "pytester")
    )


def _members(kind: type) -> dict[str, Any]:
    """Return the members of a class, without the empty methods that it inherits from `TestCase`."""
    return {name: value for name, value in getmembers_static(kind) if value is not getattr_static(TestCase, name, None)}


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
