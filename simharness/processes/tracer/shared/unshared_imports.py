"""Limit and report the cost of an import that peers cannot share.

Peers are forked from a template process that preloads modules (`guest/template.py`). If a module
cannot be preloaded, then neither can its submodules or the modules that import it. But their other
dependencies are often harmless, and most of the cost. The template cannot find those by finishing
the import, which might hang or change real files. So `remaining_imports` reads them from the source
code. `StartCost` finds out whether the rest is expensive enough to report.
"""

import os
import sys
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from simharness.processes.shared import module_search
from simharness.processes.tracer.shared.protocol import UnsharedImport
from simharness.support.project import installed_module, is_in_packages

MANY_MODULES: Final = 150
"""This many imports add about a third of a second to a start. Unlike a time, a count is repeatable."""


def remaining_imports(running: Sequence[str], loaded: Collection[str], path: list[str]) -> list[str] | None:
    """Return the installed modules that an abandoned import would have gone on to load.

    The search stops at a module whose code could affect later imports. Return None if that module
    has not finished loading and makes an import change (see `source_steps.py`).

    Args:
        running: The modules that were being imported, outermost first.
        loaded: The names in the template's `sys.modules`.
        path: The template's `sys.path`.
    """
    packages = [name.partition(".")[0] for name in running]
    pending = list(running)
    visited = set[str]()
    shareable = list[str]()
    while pending:
        name = pending.pop()
        if name in visited or not (file := module_search.file_of(name, path)):
            continue
        visited.add(name)
        is_finished = name in loaded and name not in running
        if is_in_packages(name, packages) and module_search.may_affect_imports(file):
            if not is_finished and module_search.makes_import_change(file):
                return None
            return shareable
        if is_finished:
            continue
        if is_in_packages(name, running):
            pending += reversed(module_search.unconditional_imports(name, file))
        elif installed_module(file) or name.partition(".")[0] in sys.stdlib_module_names:
            shareable.append(name)
    return shareable


class StartCost:
    """Counts, for each unshared import, the installed modules that one start of a peer has to load."""

    def __init__(self, unshared: Iterable[UnsharedImport] = ()) -> None:
        self._modules = {cause: set[str]() for cause in unshared}

    def add(self, opened: Iterable[bytes]) -> UnsharedImport | None:
        """Count the modules among these real files.

        Return the first cause that has cost `MANY_MODULES`, if any.
        """
        files = [os.fsdecode(file).replace("/__pycache__", "") for file in opened if file.endswith(b".pyc")]
        names = list(filter(None, map(installed_module, files)))
        for cause, modules in self._modules.items():
            modules.update(name for name in names if cause.packages is None or is_in_packages(name, cause.packages))
        return next((cause for cause, modules in self._modules.items() if len(modules) >= MANY_MODULES), None)
