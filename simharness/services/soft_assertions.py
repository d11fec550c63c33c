"""Refuse a service test that uses soft assertions, such as pytest-check's.

A soft assertion stores its failure, and a pytest hook fails the test later. Hooks do not run in the
test peer, so the test would pass wrongly. Before a search, we therefore follow the names in the
test function and refuse it if they lead to a plugin whose hooks can change a verdict. A
module-level import alone is fine, because other tests in the module may need it.

For example, in a test that calls `check.equal(a, b)`, the global `check` leads to code in the package
`pytest_check`. That package registers a plugin with the hook `pytest_runtest_makereport`.
"""

import inspect
import re
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import partial
from importlib.metadata import entry_points
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from simharness.processes.shared.frames import SourceLine, set_project
from simharness.support.errors import ArgumentError
from simharness.support.project import VERDICT_HOOKS, project_packages

_REQUIRES_PYTEST: Final = re.compile(r"pytest(?![\w.-])(?!.*extra)")
"""Matches a mandatory dependency on pytest. Libraries that merely include a plugin, like anyio, have none."""


def refuse_soft_assertions(*functions: Any) -> None:
    """Raise `ArgumentError` if a function or its helpers use such a plugin. None is ignored."""
    set_project(project_packages())  # tells `SourceLine.is_own` which code is the user's
    for function in filter(None, functions):
        if plugin := verdict_plugin_among(list(_modules_used_by(function))):
            rule = f"uses {plugin}, whose hooks do not run in the peer of the test, so a failure would be lost. Use `assert`"
            raise ArgumentError(getattr(function, "__name__", "prepare"), rule)


def verdict_plugin_among(modules: Collection[str]) -> str:
    """Return the name of a verdict-changing plugin that owns one of `modules`, or an empty string."""
    packages = {module.partition(".")[0] for module in modules} - {"simharness"}
    for entry in entry_points(group="pytest11"):
        if entry.module.partition(".")[0] in packages and entry.dist is not None:
            needs_pytest = any(map(_REQUIRES_PYTEST.match, entry.dist.requires or ()))
            if needs_pytest and any(hasattr(entry.load(), hook) for hook in VERDICT_HOOKS):
                return entry.dist.name
    return ""


def project_functions_used_by(function: object) -> list[FunctionType]:
    """Return the functions of the project that a function may call, and the function itself if it is one."""
    return [value for value in _used_by(function) if isinstance(value, FunctionType) and _is_project_function(value)]


def _modules_used_by(function: object) -> Iterator[str]:
    """Yield the names of the modules that a function may use, directly or through the project's code.

    Bytecode keeps imported modules in the same table as other names, so some results are not
    modules.
    """
    for value in _used_by(function):
        if isinstance(value, type):
            yield str(value.__module__)
        else:
            yield _module_of(value)
            if _is_project_function(value) or value is function:
                yield from _names_in(value.__code__)  # including the names that it imports


def _used_by(function: object) -> Iterator[type | FunctionType]:
    """Yield the classes and functions that a function may use.

    This is a graph search over live objects. A wrapper leads to its function, an instance to its
    class, a class to its bases and members, and a project function to everything that it names.
    """
    pending: list[Any] = [function]
    seen: set[object] = set()
    while pending:
        value = pending.pop()
        if type(value) is partial:
            pending += [value.func, *value.args]
        elif type(value) in (MethodType, staticmethod, classmethod):
            pending.append(value.__func__)
        elif not issubclass(type(value), type | FunctionType):  # `isinstance` would evaluate a lazy proxy
            pending.append(type(value))
        elif value not in seen:
            seen.add(value)
            yield value
            if isinstance(value, type):
                pending += [*value.__bases__, *vars(value).values()]
            else:
                pending.append(inspect.unwrap(value))
                # Of a library's function, only the module counts. We do not read its body.
                if _is_project_function(value) or value is function:
                    names = _names_in(value.__code__)
                    pending += [*(value.__defaults__ or ()), *_values_of(names, value)]


def _module_of(function: FunctionType) -> str:
    """Return the module that defines a function. `functools.wraps` would overwrite `__module__`."""
    name: str = function.__globals__.get("__name__", "")
    return name


def _is_project_function(function: FunctionType) -> bool:
    is_in_project = SourceLine(function.__code__.co_filename, 0, "").is_own
    return is_in_project and not _module_of(function).startswith("simharness.")


def _names_in(code: CodeType) -> list[str]:
    """Return the globals, attributes and imports that a code object and its nested functions name."""
    inner = [name for constant in code.co_consts if isinstance(constant, CodeType) for name in _names_in(constant)]
    return [*code.co_names, *inner]


def _values_of(names: list[str], function: FunctionType) -> list[object]:
    """Return what the names may stand for: variables, modules, and attributes of those modules."""
    values = [scope[name] for scope in (function.__globals__, sys.modules) for name in names if name in scope]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable has no value yet
            values.append(cell.cell_contents)
    expanded_modules: set[ModuleType] = set()
    for value in values:  # the list grows during the loop, which resolves `package.module.name`
        if type(value) is ModuleType and value not in expanded_modules:
            expanded_modules.add(value)
            values += [vars(value)[name] for name in names if name in vars(value)]
    return values
