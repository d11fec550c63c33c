"""Tell an installed service's own errors from those of the application that it runs.

Patroni and uvicorn are both installed packages that a command starts, and both catch and log errors.
Patroni's errors come from clients that it imports, so its author has expected them. uvicorn's come from
an application that it was handed, which we call a *callback*. Its author knows nothing about those.
"""

import sys
from collections.abc import Sequence
from types import FunctionType, ModuleType

from simharness.processes.shared.frames import SCRIPTS_DIRECTORY, CodeOrigin, SourceLine
from simharness.support.project import installed_module


def is_in_console_script_package(line: SourceLine) -> bool:
    """Tell whether the process runs a console script, and the line belongs to the package of its main function."""
    main = sys.modules.get("__main__")
    if main is None or not str(vars(main).get("__file__")).startswith(SCRIPTS_DIRECTORY):
        return False
    functions = [value for value in vars(main).values() if callable(value)]
    return _package_of(line) in [str(getattr(function, "__module__", None)).partition(".")[0] for function in functions]


def enters_callback(stack: Sequence[SourceLine]) -> bool:
    """Tell whether a traceback enters an installed package that none of the packages before it imports."""
    first, *others = dict.fromkeys(
        [_package_of(line) for line in stack if line.origin < CodeOrigin.STANDARD_LIBRARY] or [""]
    )
    known = _imported_by(first) if others else set()
    for package in filter(None, others):
        if package not in known:
            return True
        known |= _imported_by(package)
    return False


def _package_of(line: SourceLine) -> str:
    """Return the installed package of a line, or an empty string."""
    return (installed_module(line.file) or "").partition(".")[0]


def _imported_by(package: str) -> set[str]:
    """Return the packages whose modules, classes or functions are globals of a package's loaded modules."""
    names = set()
    for module_name, module in list(sys.modules.items()):
        if module_name.partition(".")[0] != package or type(module) is not ModuleType:
            continue
        for value in list(vars(module).values()):
            # `isinstance` would wake a lazy proxy.
            if type(value) is ModuleType:
                names.add(value.__name__)
            elif type(value) is FunctionType or issubclass(type(value), type):
                names.add(str(value.__module__))
    return {name.partition(".")[0] for name in names}
