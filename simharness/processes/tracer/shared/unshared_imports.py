"""Limits and explains the cost of an import that peers cannot share.

Such a module takes each module that imports it out of the template, and a package takes its submodules. Their other imports
are often most of the cost, and harmless. The template cannot find them by finishing the import, which may wait forever or
change real files. So they are read from the source.
"""

import os
import sys
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from simharness.processes.shared import module_search
from simharness.processes.tracer.shared.protocol import UnsharedImport
from simharness.support.project import installed_module, is_in_packages

MANY_MODULES: Final = 150
"""So many imports add about a third of a second to a start. A count, unlike a time, is the same on every machine."""


def remaining_imports(running: Sequence[str], loaded: Collection[str], path: list[str]) -> list[str] | None:
    """Return the installed modules that the `running` ones would go on to import. The innermost of those comes last.

    The list ends at a module with code that can change what later imports see. It is None if one does so on import.
    """
    packages = [name.partition(".")[0] for name in running]
    pending, visited, found = list(running), set[str](), list[str]()
    while pending:
        name = pending.pop()
        if name in visited or not (file := module_search.file_of(name, path)):
            continue
        visited.add(name)
        is_finished = name in loaded and name not in running
        if is_in_packages(name, packages) and module_search.may_affect_imports(file):
            return found if is_finished or not module_search.changes_environment_on_import(file) else None
        if is_finished:
            continue
        if is_in_packages(name, running):
            pending += reversed(module_search.unconditional_imports(name, file))
        elif installed_module(file) or name.partition(".")[0] in sys.stdlib_module_names:
            found.append(name)
    return found


class StartCost:
    """Counts the installed modules that one start imports itself, for each reason why its template lacks some."""

    def __init__(self, unshared: Iterable[UnsharedImport] = ()) -> None:
        self._modules = {cause: set[str]() for cause in unshared}

    def add(self, opened: Iterable[bytes]) -> UnsharedImport | None:
        """Count the modules among these real files. Return the first cause that has cost `MANY_MODULES`, if any."""
        files = [os.fsdecode(file).replace("/__pycache__", "") for file in opened if file.endswith(b".pyc")]
        names = list(filter(None, map(installed_module, files)))
        for cause, modules in self._modules.items():
            modules.update(name for name in names if cause.packages is None or is_in_packages(name, cause.packages))
        return next((cause for cause, modules in self._modules.items() if len(modules) >= MANY_MODULES), None)
